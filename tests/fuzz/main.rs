//! Feeds the fuzz target that `TEST_QUTE_FUZZ` names. Each target has a folder in `corpus`.

#![no_main]

use std::sync::LazyLock;

static TARGET: LazyLock<fn(&[u8])> =
    LazyLock::new(|| match std::env::var("TEST_QUTE_FUZZ").as_deref() {
        Ok("batch") => qute_proto::fuzz::batch,
        Ok("datagrams") => qute_broker::fuzz::datagrams,
        Ok("files") => qute_log::fuzz::files,
        Ok("kafka_records") => qute_kafka::fuzz::kafka_records,
        Ok("kafka_requests") => qute_kafka::fuzz::kafka_requests,
        Ok("objects") => qute_archive::fuzz::objects,
        Ok("raft_messages") => qute_raft::fuzz::raft_messages,
        Ok("requests") => qute_broker::fuzz::requests,
        Ok("segment") => qute_log::fuzz::segment,
        Ok("states") => qute_broker::fuzz::states,
        Ok("texts") => qute_client::fuzz::texts,
        other => panic!("TEST_QUTE_FUZZ names no target: {other:?}"),
    });

libfuzzer_sys::fuzz_target!(|data: &[u8]| TARGET(data));
