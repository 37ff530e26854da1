//! [`Appender`], on which restores rely.

use qute_client::Append;
use qute_client::raw::{Appender, Code, Topic, code};
use qute_client::testing::fake::{Produce, error};
use qute_proto::ids::ProducerId;
use qute_proto::v1::ErrorCode;

use super::*;

async fn open(world: &World) -> Appender {
    let topic = Topic::open(&world.client, TOPIC).await.unwrap();
    Appender::open(topic.partition(0), ProducerId(7))
        .await
        .unwrap()
}

/// Appends three batches. The script gets the sequence of each pipelined one.
async fn append_with(
    world: &World,
    mut script: impl FnMut(u64) -> Produce + Send + 'static,
) -> qute_client::Result<Append> {
    world
        .fake
        .on_produce(move |_, header| match header.producer.base_sequence {
            0 => Produce::Serve,
            sequence => script(sequence),
        });
    let batches = Vec::from_iter((0..3).map(|it| batch([it])));
    open(world).await.append(&batches).await
}

#[tokio::test(start_paused = true)]
async fn duplicates_without_an_offset_count_as_stored() {
    let script = |_| Produce::Refuse(error(ErrorCode::DuplicateSequence));
    let appended = append_with(&World::new(1).await, script).await;
    assert_eq!(appended.unwrap(), Append::Stored { end: 3 });
}

#[tokio::test(start_paused = true)]
async fn frozen_stream_is_replaced() {
    let mut first = Some(Produce::Freeze);
    let script = move |_| first.take().unwrap_or(Produce::Serve);
    let appended = append_with(&World::new(1).await, script).await;
    assert_eq!(appended.unwrap(), Append::Stored { end: 3 });
}

#[tokio::test(start_paused = true)]
async fn full_disk_silence_and_another_offset_end_the_append() {
    for expected in [Code::StorageFull, Code::Timeout, Code::InvalidArgument] {
        let script = move |sequence: u64| match expected {
            _ if sequence == 1 => Produce::Serve,
            Code::StorageFull => Produce::Refuse(error(ErrorCode::StorageFull)),
            Code::Timeout => Produce::Swallow,
            _ => Produce::Duplicate,
        };
        let appended = append_with(&World::new(1).await, script).await;
        assert_eq!(code(&appended.unwrap_err()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn batches_are_stored_once_through_cuts_refusals_a_rival_and_a_trim() {
    let (world, mut requests) = (World::new(1).await, 0);
    world.fake.on_produce(move |_, _| {
        requests += 1;
        match requests {
            1 | 5 => Produce::ServeThenCut,
            9 => Produce::Cut,
            14 => Produce::Refuse(error(ErrorCode::Overloaded)),
            _ => Produce::Serve,
        }
    });
    let batches = Vec::from_iter((0..30).map(|it| batch([it])));
    let (mut appender, mut rival) = (open(&world).await, open(&world).await);
    assert_eq!(
        appender.append(&batches[..15]).await.unwrap(),
        Append::Stored { end: 15 }
    );
    assert_eq!(
        appender.append(&batches[15..]).await.unwrap(),
        Append::Stored { end: 30 }
    );
    assert_eq!(
        rival.append(&batches).await.unwrap(),
        Append::Conflict { end: 30 }
    );
    assert_eq!(
        world.fake.values(0),
        Vec::from_iter((0..30).map(|it| it.to_string()))
    );
    assert_eq!(open(&world).await.last().unwrap().base_offset, 29);
    world.trim(30).await;
    assert_eq!(
        open(&world).await.append(&batches).await.unwrap(),
        Append::Stored { end: 60 }
    );
    assert_eq!(open(&world).await.bounds(), 30..60);
}
