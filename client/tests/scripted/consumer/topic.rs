//! Topics that get more partitions, go away, or are made again.

use std::collections::BTreeMap;

use futures::StreamExt;
use qute_client::{Consumer, Error, ErrorKind, Event, Position, ReadError, TopicId, Topics};

use qute_proto::batch::BatchHeader;

use super::fake::{Fake, Partition, TOPIC};
use super::{event, fill, next, position, until, value, write};

/// Lets the topic have that many partitions; `prepare` sees the new ones first.
fn grow(fake: &Fake, partitions: usize, mut prepare: impl FnMut(&mut Partition)) {
    fake.change(|state| {
        state.cluster_index += 1;
        let topic = &mut state.topics.get_mut(TOPIC).unwrap().1;
        while topic.len() < partitions {
            let mut partition = Partition {
                leader: (1, 5),
                ..Partition::default()
            };
            prepare(&mut partition);
            topic.push(partition);
        }
    });
}

#[tokio::test(start_paused = true)]
async fn added_partitions_are_read_from_their_start_and_reported() {
    let fake = Fake::start(1, 4).await;
    let client = fake.client().await;
    fill(&client, 0..100).await;
    // From the end, which does not concern partitions that come later.
    let consumer = client.consumer(TOPIC).start(Position::End);
    let mut consumer = consumer.open().await.unwrap();
    assert!(matches!(event(&mut consumer).await, Event::Assigned(all) if all.len() == 4));
    until(&fake, "started", |_| {
        consumer.control().partitions().len() == 4
    })
    .await;
    // Their first records are there before the consumer hears of them.
    let batch = fake.state.lock().partition(0).batches[0].1.clone();
    let records: u64 = BatchHeader::verify(&batch).unwrap().record_count.into();
    grow(&fake, 8, |partition| partition.push(batch.clone()));
    let Event::Assigned(added) = event(&mut consumer).await else {
        panic!("no new partitions");
    };
    assert!(added.iter().map(|one| one.partition).eq(4..8));
    let mut read: BTreeMap<u32, u64> = BTreeMap::new();
    while read.values().sum::<u64>() < 4 * records {
        let record = next(&mut consumer).await.unwrap();
        let next = read.entry(record.partition).or_default();
        assert_eq!(record.offset, *next);
        *next += 1;
    }
    assert!(read.keys().eq(&[4, 5, 6, 7]));
    // The old ones go on.
    write(&client, 2, 7).await;
    let record = next(&mut consumer).await.unwrap();
    assert_eq!((record.partition, value(&record)), (2, 7));
}

#[tokio::test(start_paused = true)]
async fn partitions_added_by_another_client_are_read_beside_the_old_ones() {
    const EACH: u64 = 20;
    let fake = Fake::start(1, 4).await;
    let client = fake.client().await;
    let other = fake.client().await;
    write(&other, 0, "skipped").await;
    let consumer = client.consumer(TOPIC).start(Position::End);
    let mut consumer = consumer.open().await.unwrap();
    other.add_partitions(TOPIC, 8).await.unwrap();
    let mut expected: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for partition in 0..8 {
        let first = u64::from(partition == 0);
        for offset in first..first + EACH {
            write(&other, partition, offset).await;
            expected.entry(partition).or_default().push(offset);
        }
    }
    let mut read: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    let mut assigned: Vec<u32> = Vec::new();
    while read.values().flatten().count() < 8 * EACH as usize {
        match event(&mut consumer).await {
            Event::Batch(batch) => {
                for record in batch.iter() {
                    read.entry(record.partition)
                        .or_default()
                        .push(record.offset);
                }
            }
            Event::Assigned(added) => assigned.extend(added.iter().map(|one| one.partition)),
            unexpected => panic!("{unexpected:?}"),
        }
    }
    assert_eq!(read, expected);
    assigned.sort_unstable();
    assert_eq!(assigned, [0, 1, 2, 3, 4, 5, 6, 7]);
}

#[tokio::test(start_paused = true)]
async fn start_of_an_added_partition_is_its_log_start_and_no_reset() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 0..600).await;
    let consumer = client.consumer(TOPIC).start(Position::End);
    let mut consumer = consumer.open().await.unwrap();
    let old = fake.state.lock().partition(0).clone();
    // Retention was faster than the consumer.
    grow(&fake, 2, |partition| {
        partition.batches = old.batches[1..].to_vec();
        partition.log_start = old.batches[1].0;
        partition.next_offset = old.next_offset;
    });
    for _ in 0..2 {
        assert!(matches!(event(&mut consumer).await, Event::Assigned(_)));
    }
    let Event::Batch(first) = event(&mut consumer).await else {
        panic!("no batch");
    };
    assert_eq!((first[0].partition, first[0].offset), (1, old.batches[1].0));
}

#[tokio::test(start_paused = true)]
async fn added_partitions_concern_neither_chosen_ones_nor_an_end_seen_before() {
    let fake = Fake::start(1, 2).await;
    let client = fake.client().await;
    fill(&client, 0..100).await;
    let first = Position::Offset(1);
    let chosen = client.consumer(Topics::partitions([(TOPIC, 0), (TOPIC, 1)]));
    let chosen = chosen.until(first).open().await.unwrap();
    let ending = client.consumer(TOPIC).until(Position::End);
    let ending = ending.open().await.unwrap();
    let all = client.consumer(TOPIC).until(first).open().await.unwrap();
    let control = all.control();
    control.pause((TOPIC, 0));
    let batch = fake.state.lock().partition(0).batches[0].1.clone();
    until(&fake, "the end is known", |_| {
        ending.control().partitions().len() == 2
    })
    .await;
    grow(&fake, 4, |partition| partition.push(batch.clone()));
    until(&fake, "added", |_| control.partitions().len() >= 3).await;
    assert_eq!(chosen.count().await, 2);
    assert_eq!(ending.count().await, 100);
    control.resume((TOPIC, 0));
    assert_eq!(all.count().await, 4);
}

#[tokio::test(start_paused = true)]
async fn topic_that_a_function_accepts_is_read_once_it_exists_and_until_it_is_deleted() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    write(&client, 0, 1).await;
    let batch = fake.state.lock().partition(0).batches[0].1.clone();
    let new = Topics::matching(|name| name.starts_with("new"));
    let mut consumer = client.consumer(new).open().await.unwrap();
    for _ in 0..2 {
        fake.add_topic("new", 1);
        fake.change(|state| state.topics.get_mut("new").unwrap().1[0].push(batch.clone()));
        assert!(matches!(event(&mut consumer).await, Event::Assigned(all) if all.len() == 1));
        assert!(matches!(event(&mut consumer).await, Event::Batch(batch) if batch.len() == 1));
        client.delete_topic("new").await.unwrap();
        assert!(matches!(event(&mut consumer).await, Event::Lost(all) if all.len() == 1));
    }
}

/// Why the consumer has stopped.
async fn fatal(consumer: &mut Consumer) -> Error {
    let Err(ReadError::Fatal(error)) = next(consumer).await else {
        panic!("it continues");
    };
    assert!(consumer.next().await.is_none());
    error
}

#[tokio::test(start_paused = true)]
async fn deleted_topic_stops_its_consumer() {
    let fake = Fake::start(1, 2).await;
    let client = fake.client().await;
    fill(&client, 0..100).await;
    let mut consumer = client.consumer(TOPIC).open().await.unwrap();
    for _ in 0..100 {
        next(&mut consumer).await.unwrap();
    }
    client.delete_topic(TOPIC).await.unwrap();
    let error = fatal(&mut consumer).await;
    assert_eq!(
        (error.kind(), error.topic()),
        (ErrorKind::NotFound, Some(TOPIC))
    );
}

#[tokio::test(start_paused = true)]
async fn topic_deleted_for_certain_while_no_controller_answers_stops_all_the_same() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    write(&client, 0, 0).await;
    let mut consumer = client.consumer(TOPIC).open().await.unwrap();
    next(&mut consumer).await.unwrap();
    fake.change(|state| {
        state.controller = 9;
        state.fetch.topic_gone = true;
    });
    assert_eq!(fatal(&mut consumer).await.kind(), ErrorKind::NotFound);
}

#[tokio::test(start_paused = true)]
async fn s28_recreated_topic_stops_with_its_own_error_and_is_never_mixed_in() {
    let fake = Fake::start(1, 2).await;
    let client = fake.client().await;
    fill(&client, 0..100).await;
    let mut consumer = client.consumer(TOPIC).open().await.unwrap();
    for _ in 0..100 {
        next(&mut consumer).await.unwrap();
    }
    // In one view: deleted, made again, and longer than before.
    fake.change(|state| {
        state.cluster_index += 2;
        let topic = state.topics.get_mut(TOPIC).unwrap();
        topic.0 = TopicId::random();
        let batches = topic.1[0].batches.clone();
        for (_, batch) in batches.iter().chain(&batches).chain(&batches) {
            topic.1[0].push(batch.clone());
        }
    });
    assert_eq!(fatal(&mut consumer).await.kind(), ErrorKind::Recreated);
    assert_eq!(position(&consumer.control(), 0), None);
}

#[tokio::test(start_paused = true)]
async fn topic_that_only_a_broker_cut_off_does_not_know_is_read_on() {
    let fake = Fake::start(2, 1).await;
    let client = fake.client().await;
    write(&client, 0, 0).await;
    let mut consumer = client.consumer(TOPIC).open().await.unwrap();
    next(&mut consumer).await.unwrap();
    // A newer view without the topic; the leader of `__cluster` knows better.
    fake.change(|state| {
        let (id, partitions) = state.topics.remove(TOPIC).unwrap();
        let mut view = state.view_of(2);
        view.cluster_index += 1;
        state.old_views.insert(2, view);
        state.topics.insert(TOPIC.to_owned(), (id, partitions));
        state.cluster_index += 2;
    });
    write(&client, 0, 1).await;
    assert_eq!(next(&mut consumer).await.unwrap().offset, 1);
}

#[tokio::test(start_paused = true)]
async fn denial_of_a_topic_is_reported_and_reading_goes_on_when_it_ends() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    write(&client, 0, 1).await;
    let mut consumer = client.consumer(TOPIC).open().await.unwrap();
    assert_eq!(value(&next(&mut consumer).await.unwrap()), 1);
    fake.change(|state| {
        state.denied.push(TOPIC.to_owned());
        state.cluster_index += 1;
        state.fetch_cuts += 1;
    });
    let Event::Failed(_, error) = event(&mut consumer).await else {
        panic!("no failure");
    };
    assert_eq!(error.kind(), ErrorKind::Denied);
    fake.change(|state| {
        state.denied.clear();
        state.cluster_index += 1;
    });
    write(&client, 0, 2).await;
    assert_eq!(value(&next(&mut consumer).await.unwrap()), 2);
}
