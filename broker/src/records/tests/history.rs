//! S38. A restart stands for the recovery, and a made-up fingerprint for what the log has lost in it.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use qute_proto::ids::Offset;
use qute_proto::v1::{Fingerprint, HistoryCheck};

use super::append;
use crate::records::history::History;
use crate::records::replica::Replica;
use crate::records::testing::{START_MS, TestBroker, WAIT_MAX, batch};

/// Ten records at 10 ms and at 20 ms, an election, and ten each at 110 ms and 120 ms.
async fn recovered() -> (TestBroker, Arc<Replica>) {
    async fn write(broker: &TestBroker, producer: u64) -> Arc<Replica> {
        let replica = broker.open(0).await;
        for sequence in [0, 10] {
            broker.clock.advance(Duration::from_millis(10));
            append(&replica, batch(producer, sequence, 10))
                .await
                .unwrap();
        }
        replica
    }
    let broker = TestBroker::start().await;
    drop(write(&broker, 7).await);
    let broker = broker.restart().await;
    broker.clock.advance(Duration::from_millis(100));
    let replica = write(&broker, 8).await;
    (broker, replica)
}

async fn fork(replica: &Replica, seen: Fingerprint) -> u64 {
    let History::Forked(fork) = replica.check_history(Some(seen), WAIT_MAX).await.unwrap() else {
        panic!("{seen} has passed");
    };
    // Otherwise the reader would go back for ever.
    assert!(replica.compare(fork.previous).await.unwrap().is_some());
    fork.offset
}

#[tokio::test]
async fn s38_what_the_log_has_passes_after_an_election_and_a_trim() {
    let (broker, replica) = recovered().await;
    replica.trim(Offset(20), None).await.unwrap();
    assert_eq!(replica.fingerprint_before(Offset(0)).await, Ok(None));
    for next in [1, 10, 20, 25, 40] {
        let seen = replica.fingerprint_before(Offset(next)).await.unwrap();
        let history = replica.check_history(seen, WAIT_MAX).await;
        assert_eq!(
            history,
            Ok(History::Continues(HistoryCheck::Passed)),
            "{next}"
        );
    }
    broker.stop().await;
}

#[tokio::test]
async fn repeated_check_does_not_wait_for_the_disk() {
    let (broker, replica) = recovered().await;
    let seen = replica.fingerprint_before(Offset(20)).await.unwrap();
    replica.fingerprint_before(Offset(10)).await.unwrap();
    let checked = replica.compare(seen).now_or_never();
    assert_eq!(checked, Some(Ok(Some(HistoryCheck::Passed))));
    broker.stop().await;
}

#[tokio::test]
async fn s38_the_fork_is_where_the_histories_part_or_before() {
    let (broker, replica) = recovered().await;
    for (case, offset, time_ms, expected) in [
        ("the offset is used again", 35, 50, 20),
        ("the log is still shorter", 99, 50, 20),
        ("a surviving batch is as new", 25, 20, 10),
        ("only the checksum differs", 25, 110, 20),
        ("an older record has its offset", 25, 115, 0),
        ("one leader wrote before and after it", 35, 115, 0),
        ("the clock is still behind it", 99, 500, 0),
    ] {
        let seen = Fingerprint::new(offset, START_MS + time_ms, Some(1));
        assert_eq!(fork(&replica, seen).await, expected, "{case}");
    }
    let deleted = Fingerprint::upper_bound(35, START_MS + 50);
    assert_eq!(fork(&replica, deleted).await, 20);
    replica.trim(Offset(36), None).await.unwrap();
    assert_eq!(fork(&replica, deleted).await, 36);
    broker.stop().await;
}

#[tokio::test]
async fn s38_trim_deletes_nothing_if_the_log_has_lost_what_its_caller_has_written() {
    let (broker, replica) = recovered().await;
    let last = replica.fingerprint_before(Offset(40)).await.unwrap();
    let crc = last.unwrap().crc.unwrap();
    for (offset, crc, start) in [(40, crc, 0), (39, !crc, 0), (39, crc, 30)] {
        let seen = Fingerprint::of_written(offset, crc);
        let trimmed = replica.trim(Offset(30), Some(seen)).await;
        assert_eq!(trimmed.is_ok(), start > 0, "{seen:?}");
        assert_eq!(replica.bounds().log_start, Offset(start));
    }
    broker.stop().await;
}
