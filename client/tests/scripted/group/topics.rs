//! Topics appear, grow, are deleted and made again; offsets do not exist.

use super::*;
use fake::Partition;
use qute_client::{OutOfRange, Topics};
use qute_proto::ids::TopicId;

fn make_topic(fake: &Fake, name: &str, partitions: usize) {
    let partition = Partition {
        leader: (1, 5),
        ..Partition::default()
    };
    fake.change(|state| {
        state.cluster_index += 1;
        let topic = (TopicId::random(), vec![partition; partitions]);
        state.topics.insert(name.to_owned(), topic);
    });
}

#[tokio::test(start_paused = true)]
async fn topic_made_again_is_read_from_its_start_and_no_old_offset_counts() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 1, 0..10).await;
    let builder = group(&client).start(Position::End);
    let mut member = builder.open().await.unwrap();
    next(&mut member).await;
    until("it has begun at the end", || {
        fake.committed(GROUP, 0) == Some(10)
    })
    .await;
    write(&client, 0, 10).await;
    next_batch(&mut member).await.ack();
    read_until(&mut member, "committed", || {
        fake.committed(GROUP, 0) == Some(11)
    })
    .await;
    make_topic(&fake, TOPIC, 1);
    write(&fake.client().await, 0, 77).await;
    let mut events = Vec::new();
    let record = loop {
        match next(&mut member).await {
            Event::Batch(batch) => break batch,
            Event::Assigned(partitions) => events.push(("assigned", partitions)),
            Event::Revoking(partitions, _) => events.push(("revoking", partitions)),
            Event::Lost(partitions) => events.push(("lost", partitions)),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!((record[0].offset, values(&record)), (0, vec![77]));
    assert_eq!(events.last(), Some(&("assigned", partitions([0]))));
}

#[tokio::test(start_paused = true)]
async fn deleted_topic_is_given_up_and_the_others_go_on() {
    let fake = Fake::start(1, 2).await;
    make_topic(&fake, "other", 3);
    let client = fake.client().await;
    let builder = client.consumer([TOPIC, "other"]).group(GROUP);
    let mut member = builder.open().await.unwrap();
    assert_eq!(assigned(next(&mut member).await).len(), 5);
    fake.change(|state| {
        state.cluster_index += 1;
        state.topics.remove("other");
    });
    until("the group has given it up", || {
        fake.group(GROUP).describe(GROUP, 0, 0).claims.len() == 2
    })
    .await;
    write(&client, 0, 1).await;
    let batch = next_batch(&mut member).await;
    assert_eq!(&*batch[0].topic, TOPIC);
    assert!(batch.ack());
}

#[tokio::test(start_paused = true)]
async fn topics_that_a_function_selects_are_joined_as_they_appear_and_read_from_their_start() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let topics = Topics::matching(|name| name.starts_with("t-"));
    let builder = client.consumer(topics).group(GROUP);
    let mut member = builder.start(Position::End).open().await.unwrap();
    make_topic(&fake, "t-1", 1);
    make_topic(&fake, "u-1", 1);
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for topic in ["t-1", "u-1"] {
        producer.send(Record::to(topic).value("5")).await.unwrap();
    }
    let batch = next_batch(&mut member).await;
    assert_eq!((&*batch[0].topic, batch[0].offset), ("t-1", 0));
}

#[tokio::test(start_paused = true)]
async fn topic_that_does_not_exist_yet_is_waited_for() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let builder = client.consumer("later").group(GROUP);
    let mut member = builder.open().await.unwrap();
    make_topic(&fake, "later", 1);
    let producer = client.producer(ProducerConfig::default()).unwrap();
    producer.send(Record::to("later").value("5")).await.unwrap();
    assert_eq!(values(&next_batch(&mut member).await), [5]);
}

#[tokio::test(start_paused = true)]
async fn added_partitions_are_read_from_their_start() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    let builder = group(&client).start(Position::End);
    let mut member = builder.open().await.unwrap();
    next(&mut member).await;
    fake.change(|state| {
        state.cluster_index += 1;
        let partition = Partition {
            leader: (1, 5),
            ..Partition::default()
        };
        state.topics.get_mut(TOPIC).unwrap().1.push(partition);
    });
    let writer = fake.client().await;
    write(&writer, 1, 9).await;
    let batch = next_batch(&mut member).await;
    assert_eq!((batch[0].partition, batch[0].offset), (1, 0));
}

/// An offset that no broker has confirmed is never committed, and a lower one replaces it.
#[tokio::test(start_paused = true)]
async fn offset_beyond_the_end_is_never_committed() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 1, 0..20).await;
    let builder = group(&client).start(Position::Offset(1000));
    let mut member = builder.open().await.unwrap();
    next(&mut member).await;
    match next(&mut member).await {
        Event::OffsetReset { from, to, .. } => assert_eq!((from, to), (1000, 20)),
        other => panic!("{other:?}"),
    }
    until("the end is committed", || {
        fake.committed(GROUP, 0) == Some(20)
    })
    .await;
    let commits = fake.state.lock().groups.commits.clone();
    assert!(
        commits.iter().all(|(_, offset)| *offset <= 20),
        "{commits:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn committed_offset_that_is_deleted_is_an_event_or_by_policy_an_error() {
    let fake = Fake::start(1, 1).await;
    let client = fake.client().await;
    fill(&client, 1, 0..100).await;
    let mut first = join(&client).await;
    next_batch(&mut first).await.ack();
    first.close(LIMIT).await.unwrap();
    let committed = fake.committed(GROUP, 0).unwrap();
    fake.change(|state| state.partition(0).log_start = 90);
    let strict = group(&client).out_of_range(OutOfRange::Fail);
    let mut strict = strict.open().await.unwrap();
    match strict.next().await.unwrap() {
        Err(ReadError::Fatal(error)) => assert_eq!(
            (error.code(), error.offset(), error.partition()),
            ("offset_out_of_range", Some(committed), Some(0))
        ),
        other => panic!("{other:?}"),
    }
    strict.close(LIMIT).await.unwrap();
    let mut member = join(&client).await;
    next(&mut member).await;
    match next(&mut member).await {
        Event::OffsetReset { from, to, .. } => assert_eq!((from, to), (committed, 90)),
        other => panic!("{other:?}"),
    }
    read_until(&mut member, "the rest is committed", || {
        fake.committed(GROUP, 0) == Some(100)
    })
    .await;
}

/// A task of the consumer that panics, here because of the program's own function, must not stop its topics silently.
#[tokio::test(start_paused = true)]
async fn fetcher_that_panics_ends_the_stream() {
    for in_group in [false, true] {
        let fake = Fake::start(1, 1).await;
        let client = fake.client().await;
        let selected = Topics::matching(|name| {
            assert_ne!(name, "poison");
            name == TOPIC
        });
        let mut consumer = client.consumer(selected);
        if in_group {
            consumer = consumer.group(GROUP);
        }
        let mut consumer = consumer.open().await.unwrap();
        write(&client, 0, 7).await;
        assert!(consumer.next().await.unwrap().unwrap().ack());
        make_topic(&fake, "poison", 1);
        let end = tokio::time::timeout(LIMIT, consumer.next()).await;
        let end = end.expect("the stream ends").expect("it says why");
        assert!(matches!(end, Err(ReadError::Fatal(_))), "{end:?}");
        assert!(consumer.next().await.is_none());
    }
}
