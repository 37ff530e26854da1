//! S39.

use qute_proto::ids::Offset;

use super::append;
use crate::records::error::Error;
use crate::records::replica::Replica;
use crate::records::testing::{START_MS, TestBroker, batch, copy};

/// The offsets and broker times of all batches.
async fn places(replica: &Replica) -> Vec<(u64, u64)> {
    let mut places = Vec::new();
    for offset in (0..replica.bounds().high_watermark.0).step_by(10) {
        let found = replica.fingerprint_before(Offset(offset + 1)).await;
        places.push((offset, found.unwrap().unwrap().broker_time_ms));
    }
    places
}

#[tokio::test]
async fn s39_times_are_kept_through_commands_a_restart_and_repeats() {
    let all = Vec::from_iter((0..100u64).map(|it| (it * 10, 1000 + it / 2)));
    let broker = TestBroker::start().await;
    let replica = broker.open(0).await;
    let term = replica.serving().unwrap();
    replica.set_fence(term, 2).await.unwrap();
    replica.begin_copy().await.unwrap();
    copy(&replica, &all[..30]).await.unwrap();
    replica.trim(Offset(5), None).await.unwrap();
    replica.set_fence(term, 3).await.unwrap();
    drop(replica);

    let broker = broker.restart().await;
    let replica = broker.open(0).await;
    assert_eq!(append(&replica, batch(8, 0, 1)).await, Err(Error::Copying));
    replica.begin_copy().await.unwrap();
    let both = tokio::join!(copy(&replica, &all[20..70]), copy(&replica, &all));
    assert_eq!(both, (Ok(()), Ok(())));
    replica.end_copy(1000).await.unwrap();
    assert_eq!(places(&replica).await, all);
    // The producer table has not learnt the copied sequences.
    let appended = append(&replica, batch(7, 0, 10)).await.unwrap();
    assert_eq!(appended.base_offset, Offset(1000));
    broker.stop().await;
}

#[tokio::test]
async fn s39_gaps_and_falling_times_are_refused_and_future_ones_become_the_present() {
    let broker = TestBroker::start().await;
    let replica = broker.open(0).await;
    replica.begin_copy().await.unwrap();
    for wrong in [[(0, 50), (11, 50)], [(0, 50), (10, 49)]] {
        let copied = copy(&replica, &wrong).await;
        assert!(matches!(copied, Err(Error::InvalidCopy(_))), "{copied:?}");
    }
    let conflict = Err(Error::Conflict { actual: 10 });
    for offset in [5, 11] {
        assert_eq!(copy(&replica, &[(offset, 50)]).await, conflict);
    }
    assert_eq!(replica.end_copy(11).await, conflict);
    copy(&replica, &[(10, u64::MAX)]).await.unwrap();
    assert_eq!(places(&replica).await, [(0, 50), (10, START_MS)]);
    broker.stop().await;
}

#[tokio::test]
async fn s39_partition_that_has_had_a_record_takes_no_copy() {
    let broker = TestBroker::start().await;
    let replica = broker.open(0).await;
    append(&replica, batch(8, 0, 10)).await.unwrap();
    replica.trim(Offset(10), None).await.unwrap();
    let conflict = Err(Error::Conflict { actual: 10 });
    assert_eq!(replica.begin_copy().await, conflict);
    assert_eq!(copy(&replica, &[(10, START_MS)]).await, conflict);
    append(&replica, batch(8, 10, 1)).await.unwrap();
    broker.stop().await;
}
