//! Refusals and answers that clients build on, over raw gRPC: duplicates, credit, offsets.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use qute_e2e::cluster::Cluster;
use qute_e2e::wait;
use qute_proto::batch::ProducerStamp;
use qute_proto::ids::ProducerId;
use qute_proto::v1::fetch_response::Response;
use qute_proto::v1::offset_query::Position;
use qute_proto::v1::{Batches, ErrorCode, ProduceAck};

use crate::bins;
use crate::shared::ONE_BROKER;
use crate::wire::{self, Raw};

/// Within this time a healthy broker answers.
const SOON: Duration = Duration::from_secs(20);
/// Within this time nothing must come.
const SILENCE: Duration = Duration::from_millis(300);

fn with_topic(cluster: &Cluster, name: &str) -> Result<(Raw, Bytes)> {
    let raw = Raw::connect(&cluster.nodes[0].address())?;
    let topic = raw.create_topic(name, 1)?.ok().context("refused")?;
    raw.wait_leader(&topic)?;
    Ok((raw, topic))
}

fn stamp(epoch: u32, base_sequence: u64) -> ProducerStamp {
    ProducerStamp {
        producer_id: ProducerId(77),
        epoch,
        base_sequence,
    }
}

#[test]
fn batch_sent_twice_is_stored_once_across_a_restart() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 1)?;
    let (raw, topic) = with_topic(&cluster, "t")?;
    let send = |raw: &Raw, epoch, sequence, values: &[&[u8]]| -> Result<_> {
        let batch = wire::stamped(values, stamp(epoch, sequence))?;
        let answers = raw.produce_in_full(topic.clone(), 0, vec![batch])?;
        answers.into_iter().next().context("no answer")
    };
    let offset = |ack: std::result::Result<ProduceAck, _>| match ack {
        Ok(ack) => Ok((ack.base_offset, ack.duplicate)),
        Err(error) => bail!("{error:?}"),
    };
    ensure!(offset(send(&raw, 0, 0, &[b"a", b"b"])?)? == (0, false));
    ensure!(offset(send(&raw, 0, 2, &[b"c"])?)? == (2, false));
    ensure!(offset(send(&raw, 0, 0, &[b"a", b"b"])?)? == (0, true));
    ensure!(offset(send(&raw, 0, 2, &[b"c"])?)? == (2, true));
    let ahead = send(&raw, 0, 9, &[b"z"])?;
    ensure!(ahead.is_err_and(|error| error.code() == ErrorCode::OutOfOrderSequence));

    // What is known of the producer survives (S12).
    cluster.node(0)?.kill()?;
    cluster.start_all()?;
    let raw = Raw::connect(&cluster.nodes[0].address())?;
    raw.wait_leader(&topic)?;
    ensure!(offset(send(&raw, 0, 2, &[b"c"])?)? == (2, true));
    ensure!(offset(send(&raw, 0, 3, &[b"d"])?)? == (3, false));
    ensure!(offset(send(&raw, 1, 0, &[b"e"])?)? == (4, false));
    let old = send(&raw, 0, 4, &[b"f"])?;
    ensure!(old.is_err_and(|error| error.code() == ErrorCode::ProducerFenced));
    let end = raw.list_offset(&topic, Position::End(true))?;
    ensure!(end.offset == 5, "{end:?}");
    cluster.stop()
}

#[test]
fn unknown_producer_with_a_sequence_is_told_so() -> Result<()> {
    let cluster = ONE_BROKER.acquire()?;
    let (raw, topic) = with_topic(&cluster, "sequence")?;
    let batch = wire::stamped(&[b"x"], stamp(3, 12))?;
    let answers = raw.produce(&topic, vec![batch])?;
    ensure!(answers == [Err(ErrorCode::UnknownProducer)], "{answers:?}");
    cluster.release()
}

/// Waits for batches, past confirmations of the subscription.
fn batches(fetch: &mut wire::Fetch<'_>) -> Result<Batches> {
    wait::until("batches", SOON, || match fetch.next(SOON)? {
        Some(Response::Batches(batches)) => Ok(Some(batches)),
        Some(Response::Error(error)) => bail!("{error:?}"),
        Some(Response::Fork(fork)) => bail!("{fork:?}"),
        Some(Response::Subscribed(_)) | None => Ok(None),
    })
}

#[test]
fn fetch_sends_what_its_credit_allows_and_no_more() -> Result<()> {
    let cluster = ONE_BROKER.acquire()?;
    let (raw, topic) = with_topic(&cluster, "credit")?;
    let batch = wire::batch(&[&[b'x'; 1000]])?;
    raw.produce(&topic, vec![batch.clone(); 50])?;
    let mut fetch = raw.fetch(&topic, 0)?;
    ensure!(
        matches!(fetch.next(SOON)?, Some(Response::Subscribed(it)) if it.high_watermark == 50),
        "no confirmation"
    );
    ensure!(fetch.next(SILENCE)?.is_none(), "batches without credit");

    // One byte buys one batch, which comes as its producer made it; the debt is paid first.
    fetch.credit(1)?;
    let first = batches(&mut fetch)?;
    ensure!(
        first.batches.len() == 1,
        "{} batches for one byte",
        first.batches.len()
    );
    ensure!(first.batches[0].base_offset == 0 && first.batches[0].batch == batch);
    ensure!(fetch.next(SILENCE)?.is_none(), "batches on debt");
    fetch.credit(1 << 20)?;
    let mut next = 1;
    while next < 50 {
        for batch in batches(&mut fetch)?.batches {
            ensure!(
                batch.base_offset == next,
                "{} instead of {next}",
                batch.base_offset
            );
            next += 1;
        }
    }

    // At the end it waits, and is served when a record commits (S18).
    ensure!(fetch.next(SILENCE)?.is_none(), "batches behind the end");
    raw.produce(&topic, vec![batch])?;
    ensure!(batches(&mut fetch)?.batches[0].base_offset == 50);
    cluster.release()
}

#[test]
fn fetch_at_the_end_waits_and_far_beyond_is_out_of_range() -> Result<()> {
    let cluster = ONE_BROKER.acquire()?;
    let (raw, topic) = with_topic(&cluster, "bounds")?;
    raw.produce(&topic, vec![wire::batch(&[b"a", b"b"])?])?;
    let mut fetch = raw.fetch(&topic, 2)?;
    fetch.credit(1 << 20)?;
    ensure!(matches!(fetch.next(SOON)?, Some(Response::Subscribed(_))));
    ensure!(fetch.next(SILENCE)?.is_none());

    let mut fetch = raw.fetch(&topic, 1_000_000)?;
    fetch.credit(1 << 20)?;
    let error = wait::until("a refusal", SOON, || match fetch.next(SOON)? {
        Some(Response::Error(error)) => Ok(Some(error)),
        other => bail!("{other:?}"),
    })?;
    ensure!(error.code() == ErrorCode::OffsetOutOfRange, "{error:?}");
    let bounds = error.bounds.context("no bounds")?;
    ensure!(
        (bounds.log_start_offset, bounds.high_watermark) == (0, 2),
        "{bounds:?}"
    );
    cluster.release()
}

#[test]
fn offsets_are_listed_by_position_and_by_time() -> Result<()> {
    let cluster = ONE_BROKER.acquire()?;
    let (raw, topic) = with_topic(&cluster, "offsets")?;
    let now = || -> Result<u64> {
        Ok(u64::try_from(
            SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis(),
        )?)
    };
    let list = |position| -> Result<u64> {
        let answer = raw.list_offset(&topic, position)?;
        ensure!(answer.error.is_none(), "{answer:?}");
        Ok(answer.offset)
    };
    // Broker time adds two numbers that are rounded down, so it can be a millisecond behind.
    let before = now()? - 1;
    raw.produce(&topic, vec![wire::batch(&[b"a", b"b"])?])?;
    let stored = now()?;
    let between = wait::until("the clock to go on", SOON, || {
        let now = now()?;
        Ok((now > stored + 50).then_some(now - 1))
    })?;
    raw.produce(&topic, vec![wire::batch(&[b"c"])?])?;
    ensure!(list(Position::Start(true))? == 0);
    ensure!(list(Position::End(true))? == 3);
    ensure!(list(Position::TimeMs(before))? == 0);
    ensure!(list(Position::TimeMs(between))? == 2);
    ensure!(list(Position::TimeMs(between + 3_600_000))? == 3);
    cluster.release()
}
