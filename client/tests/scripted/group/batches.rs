//! What happens to the records that `next_batch` has collected while it waits for more.

use super::*;

#[tokio::test(start_paused = true)]
async fn batch_has_no_records_from_before_a_seek() {
    for (in_group, target) in [(false, 0), (false, 8), (true, 0), (true, 8)] {
        let (_fake, client) = filled(10).await;
        let builder = if in_group {
            group(&client)
        } else {
            client.consumer(TOPIC)
        };
        let mut consumer = builder.start(Position::Offset(5)).open().await.unwrap();
        let control = consumer.control();
        let seek = async {
            sleep(SECOND).await;
            control
                .seek(TOPIC, Position::Offset(target.into()))
                .await
                .unwrap();
        };
        let (batch, ()) = tokio::join!(consumer.next_batch(100, 5 * SECOND), seek);
        let batch = batch.unwrap().unwrap();
        assert_eq!(values(&batch), Vec::from_iter(target..10));
        assert!(batch.ack());
        assert!(timeout(LIMIT, consumer.next()).await.is_err());
        assert_eq!(control.partitions()[&partitions([0])[0]].acknowledged, 10);
    }
}

#[tokio::test(start_paused = true)]
async fn batch_has_a_returned_record_that_a_seek_has_left_open() {
    let (_fake, client) = filled(3).await;
    let mut member = join(&client).await;
    member.next().await.unwrap().unwrap().retry_after(SECOND);
    member.control().seek(TOPIC, Position::End).await.unwrap();
    let batch = timeout(LIMIT, member.next_batch(100, SECOND))
        .await
        .unwrap();
    assert_eq!(values(&batch.unwrap().unwrap()), [0]);
}

#[tokio::test(start_paused = true)]
async fn s26_batch_has_no_records_of_a_lost_claim() {
    let (fake, client) = filled(3).await;
    let mut member = join(&client).await;
    let outage = async {
        sleep(SECOND).await;
        begin_outage(&fake);
        sleep(2 * LIMIT).await;
        end_outage(&fake);
    };
    let (batch, ()) = tokio::join!(member.next_batch(100, LIMIT), outage);
    let batch = batch.unwrap().unwrap();
    assert_eq!(values(&batch), [0, 1, 2]);
    assert!(batch.ack());
}

#[tokio::test(start_paused = true)]
async fn wait_for_more_records_continues_across_cancelled_calls() {
    let (_fake, client) = filled(0).await;
    let mut member = join(&client).await;
    for _ in 0..2 {
        fill(&client, 1, 0..3).await;
        for _ in 0..2 {
            assert!(
                timeout(2 * SECOND, member.next_batch(500, 5 * SECOND))
                    .await
                    .is_err()
            );
        }
        let batch = timeout(2 * SECOND, member.next_batch(500, 5 * SECOND)).await;
        assert!(batch.expect("the wait is over").unwrap().unwrap().ack());
    }
}

#[tokio::test(start_paused = true)]
async fn batches_are_a_stream_that_ends_with_the_consumer() {
    let (fake, client) = filled(5).await;
    let mut member = group(&client).until(Position::End).open().await.unwrap();
    let sizes = member.batches(2, HOUR).map(|batch| {
        let batch = batch.unwrap();
        assert_eq!(batch[0].topic_partition(), TopicPartition::new(TOPIC, 0));
        (batch.len(), batch.ack())
    });
    assert_eq!(
        sizes.collect::<Vec<_>>().await,
        [(2, true), (2, true), (1, true)]
    );
    member.close(LIMIT).await.unwrap();
    assert_eq!(fake.committed(GROUP, 0), Some(5));
}
