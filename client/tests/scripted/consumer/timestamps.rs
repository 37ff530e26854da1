//! Positions by the records' own timestamps.

use qute_client::group::{ResetPlan, ResetTo};
use qute_proto::batch::{BatchBuilder, Codec, ProducerStamp, RecordRef};

use super::*;

const BATCHES: [[i64; 3]; 4] = [[-50, -1, -7], [2, 0, 4], [90, 5, 6], [3, 8, 10]];

/// Two equal partitions. The value of a record is its offset.
async fn backfilled() -> (Fake, Client) {
    let fake = Fake::start(1, 2).await;
    let mut builder = BatchBuilder::for_body(0);
    for (offset, &timestamp_ms) in BATCHES.as_flattened().iter().enumerate() {
        let value = format!("{offset:0100}");
        let record = RecordRef {
            timestamp_ms,
            key: None,
            value: Some(value.as_bytes()),
            headers: &[],
        };
        let _ = builder.push(&record).unwrap();
        if builder.record_count() == 3 {
            let batch = builder
                .finish(Codec::Lz4)
                .unwrap()
                .seal(ProducerStamp::NONE);
            fake.change(|state| state.partition(0).push(batch.clone()));
            fake.change(|state| state.partition(1).push(batch));
        }
    }
    let client = fake.client().await;
    (fake, client)
}

fn at(timestamp_ms: i64) -> Position {
    let distance = Duration::from_millis(timestamp_ms.unsigned_abs());
    Position::Timestamp(match timestamp_ms < 0 {
        true => UNIX_EPOCH - distance,
        false => UNIX_EPOCH + distance,
    })
}

#[tokio::test(start_paused = true)]
async fn lookup_equals_a_linear_scan_wherever_the_log_begins() {
    let (fake, client) = backfilled().await;
    let scan = |log_start: usize, wanted: i64| {
        let stored = BATCHES.as_flattened()[log_start..].iter();
        (log_start + stored.take_while(|it| **it < wanted).count()) as u64
    };
    for log_start in [0, 2, 7, 12] {
        fake.change(|state| state.partition(0).log_start = log_start as u64);
        for wanted in [i64::MIN, -7, -1, 0, 3, 6, 7, 10, 11, 91, i64::MAX] {
            let queries = [(0, wanted), (1, wanted)];
            let listed = client.offsets_at_timestamps(TOPIC, &queries).await.unwrap();
            assert_eq!(
                [listed[0].offset, listed[1].offset],
                [scan(log_start, wanted), scan(0, wanted)],
                "{wanted} from {log_start}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn starts_ends_seeks_and_resets_find_the_same_record() {
    let (_fake, client) = backfilled().await;
    let builder = client.consumer(Topics::partitions([(TOPIC, 0)]));
    let seeker = builder.clone().open().await.unwrap();
    for (wanted, offset) in [(-50, 0_u32), (-1, 1), (3, 5), (10, 6), (1 << 50, 12)] {
        let from = builder.clone().start(at(wanted)).until(Position::End);
        let read = read_all(from.open().await.unwrap()).await;
        assert_eq!(all(&read), Vec::from_iter(offset..12));
        let read = read_all(builder.clone().until(at(wanted)).open().await.unwrap()).await;
        assert_eq!(all(&read), Vec::from_iter(0..offset));

        seeker.control().seek(TOPIC, at(wanted)).await.unwrap();
        assert_eq!(position(&seeker.control(), 0), Some(u64::from(offset)));
        let plan = ResetPlan::new(ResetTo::TimestampMs(wanted)).topic(TOPIC);
        let planned = client.groups().reset("g", plan).await.unwrap();
        assert_eq!(planned.moves()[0].to, Some(u64::from(offset)));
    }
    let between = builder.start(at(-1)).until(at(3)).open().await.unwrap();
    assert_eq!(all(&read_all(between).await), [1, 2, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn broker_of_an_earlier_release_is_named_and_a_consumer_outlasts_it() {
    let (fake, client) = backfilled().await;
    fake.change(|state| state.fetch.ignores_history = true);
    let listed = client.offsets_at_timestamps(TOPIC, &[(0, 3), (1, 3)]).await;
    let error = listed.unwrap_err().to_string();
    assert!(error.contains("upgrade the brokers"), "{error}");

    let mut consumer = client.consumer(TOPIC).start(at(3)).open().await.unwrap();
    fake.change(|state| state.fetch.ignores_history = false);
    assert_eq!(next(&mut consumer).await.unwrap().offset, 5);
}
