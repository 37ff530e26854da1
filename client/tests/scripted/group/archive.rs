//! Readers and members cross from an archive into the log, and skip nothing that exists.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use parking_lot::Mutex;
use qute_client::archive::{ArchiveFuture, ArchiveReader, ArchivedBatch};
use qute_client::{OutOfRange, TopicId};

use super::growth::{NOTHING, assert_ended, drain, grow};
use super::*;

/// Its batches are given with their ends, by partition.
#[derive(Default)]
struct Shelf {
    batches: BTreeMap<u32, Vec<(u64, ArchivedBatch)>>,
    batches_per_read: usize,
    /// Reads from this offset on fail, and so do lookups if it is 0.
    denied_from: Option<u64>,
    reads: usize,
}

#[derive(Clone)]
struct Archive(Arc<Mutex<Shelf>>);

impl Archive {
    /// Has all that the topic has now.
    fn of(fake: &Fake) -> Self {
        let mut shelf = Shelf {
            batches_per_read: 2,
            ..Shelf::default()
        };
        for (number, log) in (0..).zip(&fake.state.lock().topics[TOPIC].1) {
            let ends = log
                .batches
                .iter()
                .skip(1)
                .map(|it| it.0)
                .chain([log.next_offset]);
            let batches = log
                .batches
                .iter()
                .cloned()
                .map(|(base_offset, bytes)| ArchivedBatch {
                    base_offset,
                    broker_time_ms: log.time_of(base_offset),
                    bytes,
                });
            shelf.batches.insert(number, ends.zip(batches).collect());
        }
        Self(Arc::new(Mutex::new(shelf)))
    }

    fn edit<T>(&self, edit: impl FnOnce(&mut Vec<(u64, ArchivedBatch)>) -> T) -> T {
        edit(self.0.lock().batches.get_mut(&0).unwrap())
    }

    fn answer<T: Send + 'static>(
        &self,
        offset: u64,
        answer: impl FnOnce(&mut Shelf) -> T,
    ) -> ArchiveFuture<'_, T> {
        let mut shelf = self.0.lock();
        Box::pin(std::future::ready(match shelf.denied_from {
            Some(first) if offset >= first => Err(format!("object {offset} is denied").into()),
            _ => Ok(answer(&mut shelf)),
        }))
    }
}

impl ArchiveReader for Archive {
    fn read<'a>(
        &'a self,
        _: &'a str,
        _: TopicId,
        partition: u32,
        offset: u64,
    ) -> ArchiveFuture<'a, Vec<ArchivedBatch>> {
        self.answer(offset, |shelf| {
            shelf.reads += 1;
            let rest = shelf.batches[&partition].iter().filter(|it| it.0 > offset);
            rest.take(shelf.batches_per_read)
                .map(|it| it.1.clone())
                .collect()
        })
    }

    fn offset_at<'a>(
        &'a self,
        _: &'a str,
        _: TopicId,
        partition: u32,
        time_ms: u64,
    ) -> ArchiveFuture<'a, Option<u64>> {
        self.answer(0, |shelf| {
            let first = shelf.batches[&partition]
                .iter()
                .find(|it| it.1.broker_time_ms >= time_ms);
            first.map(|it| it.1.base_offset)
        })
    }
}

fn trim(fake: &Fake, before: u64) {
    fake.change(|state| state.partition(0).log_start = before);
}

/// The values 0..20 in batches of two, of the times 100, 120 and so on. The log begins at 15, within a batch.
async fn archived() -> (Fake, Archive, ConsumerBuilder) {
    let (fake, client) = filled(0).await;
    let producer = client
        .producer(ProducerConfig::default().linger(SECOND))
        .unwrap();
    for first in (0..20_u64).step_by(2) {
        fake.change(|state| state.clock_ms = Some(100 + 10 * first));
        let record = |value: u64| Record::to(TOPIC).value(value.to_string());
        let ticket = producer.enqueue(record(first)).await.unwrap();
        producer.send(record(first + 1)).await.unwrap();
        ticket.await.unwrap();
    }
    let archive = Archive::of(&fake);
    assert_eq!(archive.edit(|it| it.len()), 10);
    trim(&fake, 15);
    (
        fake,
        archive.clone(),
        client.consumer(TOPIC).archive(archive),
    )
}

fn at(time_ms: u64) -> Position {
    Position::Time(UNIX_EPOCH + Duration::from_millis(time_ms))
}

#[tokio::test(start_paused = true)]
async fn starts_ends_and_seeks_mean_the_same_wherever_the_log_begins() {
    let (fake, _, builder) = archived().await;
    let positions = [
        (Position::Start, 0),
        (Position::Offset(3), 3),
        (at(140), 4),
        (at(141), 6),
        (at(240), 14),
        (at(241), 16),
    ];
    for log_start in [0, 15, 20] {
        trim(&fake, log_start);
        let mut seeker = builder.clone().open().await.unwrap();
        for (position, offset) in positions {
            let mut from = builder
                .clone()
                .start(position)
                .until(Position::End)
                .open()
                .await
                .unwrap();
            assert_eq!(drain(&mut from).await, Vec::from_iter(offset..20));
            assert_ended(&mut from).await;
            let mut up_to = builder.clone().until(position).open().await.unwrap();
            assert_eq!(drain(&mut up_to).await, Vec::from_iter(0..offset));
            assert_ended(&mut up_to).await;
            seeker.control().seek(TOPIC, position).await.unwrap();
            assert_eq!(drain(&mut seeker).await, Vec::from_iter(offset..20));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn group_resumes_in_the_archive_and_follows_a_log_start_that_moves() {
    let (fake, archive, builder) = archived().await;
    let builder = builder.group(GROUP).out_of_range(OutOfRange::Fail);
    archive.0.lock().denied_from = Some(8);
    let mut member = builder.clone().open().await.unwrap();
    timeout(LIMIT, acknowledge(&mut member, 5)).await.unwrap();
    member.close(LIMIT).await.unwrap();
    assert_eq!(fake.committed(GROUP, 0), Some(5));
    let mut member = builder.open().await.unwrap();
    assert_eq!(drain(&mut member).await, [5, 6, 7]);
    trim(&fake, 19);
    write(&fake.client().await, 0, 20).await;
    archive.0.lock().denied_from = None;
    sleep(10 * SECOND).await;
    assert_eq!(drain(&mut member).await, Vec::from_iter(8..21));
    assert_eq!(fake.committed(GROUP, 0), Some(21));
}

#[tokio::test(start_paused = true)]
async fn denial_and_damage_are_reported_and_skip_nothing() {
    for (denied_from, cause, readable) in [
        (Some(0), "object 0 is denied", 0),
        (Some(4), "object 4 is denied", 4),
        (None, "offset 6", 6),
    ] {
        let (_fake, archive, builder) = archived().await;
        let intact = archive.edit(|it| it[3].1.bytes.clone());
        let mut damaged = intact.to_vec();
        *damaged.last_mut().unwrap() ^= 1;
        archive.edit(|it| it[3].1.bytes = Bytes::from(damaged));
        archive.0.lock().denied_from = denied_from;
        let mut reader = builder.open().await.unwrap();
        sleep(SECOND).await;
        assigned(next(&mut reader).await);
        let mut values = Vec::new();
        while values.len() < readable as usize {
            for record in next_batch(&mut reader).await {
                values.push(value(&record));
                record.ack();
            }
        }
        assert_eq!(values, Vec::from_iter(0..readable));
        let Event::Failed(_, error) = next(&mut reader).await else {
            panic!("no failure")
        };
        assert_eq!(error.code(), "archive");
        assert!(error.to_string().contains(cause), "{error}");
        archive.edit(|it| it[3].1.bytes = intact);
        archive.0.lock().denied_from = None;
        sleep(10 * SECOND).await;
        assert_eq!(drain(&mut reader).await, Vec::from_iter(readable..20));
    }
}

#[tokio::test(start_paused = true)]
async fn offsets_that_the_archive_lacks_are_out_of_range() {
    let (_fake, archive, builder) = archived().await;
    archive.edit(|it| it.retain(|it| [2, 4, 8].contains(&it.1.base_offset)));
    let mut reader = builder.clone().until(Position::End).open().await.unwrap();
    let refusal = reader
        .control()
        .seek(TOPIC, Position::Offset(1))
        .await
        .unwrap_err();
    assert_eq!(refusal.bounds().unwrap().log_start_offset, 2);
    let (mut read, mut resets) = (Vec::new(), Vec::new());
    while let Some(event) = timeout(LIMIT, reader.next_event()).await.unwrap() {
        match event.unwrap() {
            Event::Batch(batch) => read.extend(values(&batch)),
            Event::OffsetReset { from, to, .. } => resets.push((from, to)),
            _ => {}
        }
    }
    assert_eq!(read, [2, 3, 4, 5, 8, 9, 15, 16, 17, 18, 19]);
    assert_eq!(resets, [(6, 8), (10, 15)]);
    let mut strict = builder
        .start(Position::Offset(6))
        .out_of_range(OutOfRange::Fail)
        .open()
        .await
        .unwrap();
    let Some(Err(ReadError::Fatal(error))) = timeout(LIMIT, strict.next()).await.unwrap() else {
        panic!("no failure")
    };
    assert_eq!(
        (error.kind(), error.offset()),
        (ErrorKind::OutOfRange, Some(6))
    );
}

#[tokio::test(start_paused = true)]
async fn idle_program_holds_three_objects_which_paused_partitions_give_up() {
    let fake = Fake::start(1, 6).await;
    let client = fake.client().await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for value in 0..48 {
        let record = Record::to(TOPIC)
            .partition(value / 8)
            .key(vec![0_u8; 256 * 1024]);
        producer
            .send(record.value(value.to_string()))
            .await
            .unwrap();
    }
    let archive = Archive::of(&fake);
    archive.0.lock().batches_per_read = 8;
    fake.change(|state| (0..6).for_each(|it| state.partition(it).log_start = 8));
    let builder = client.consumer(TOPIC).archive(archive.clone());
    let mut reader = builder.buffer_bytes(1024 * 1024).open().await.unwrap();
    let control = reader.control();
    sleep(60 * SECOND).await;
    assert_eq!(archive.0.lock().reads, 3);
    for partition in (0..6).rev() {
        control.pause(TOPIC);
        control.resume((TOPIC, partition));
        assert_eq!(
            drain(&mut reader).await,
            Vec::from_iter(8 * partition..8 * partition + 8)
        );
    }
    control.seek((TOPIC, 0), Position::Start).await.unwrap();
    archive.0.lock().reads = 0;
    for _ in 0..4 {
        timeout(LIMIT, acknowledge(&mut reader, 1)).await.unwrap();
        control.pause(TOPIC);
        sleep(10 * SECOND).await;
        control.resume(TOPIC);
    }
    assert_eq!(drain(&mut reader).await, [4, 5, 6, 7]);
    assert_eq!(archive.0.lock().reads, 1, "a pause keeps the object");
}

#[tokio::test(start_paused = true)]
async fn added_partition_waits_for_the_archived_records_of_its_source() {
    let (fake, archive, builder) = archived().await;
    grow(&fake, 2, 20..22).await;
    trim(&fake, 20);
    archive.0.lock().denied_from = Some(0);
    let mut member = builder.group(GROUP).open().await.unwrap();
    sleep(60 * SECOND).await;
    assert_eq!(drain(&mut member).await, NOTHING);
    archive.0.lock().denied_from = None;
    assert_eq!(drain(&mut member).await, Vec::from_iter(0..22));
}

#[tokio::test(start_paused = true)]
async fn queue_with_an_archive_is_refused() {
    let (_fake, _, builder) = archived().await;
    assert_eq!(
        builder.queue("q").open().await.unwrap_err().kind(),
        ErrorKind::Invalid
    );
}

#[tokio::test(start_paused = true)]
async fn timestamps_are_refused_because_they_would_pass_archived_records() {
    let (_fake, _, builder) = archived().await;
    let position = Position::Timestamp(UNIX_EPOCH);
    let seeker = builder.clone().open().await.unwrap();
    let errors = [
        seeker.control().seek(TOPIC, position).await.unwrap_err(),
        builder.clone().start(position).open().await.unwrap_err(),
        builder.until(position).open().await.unwrap_err(),
    ];
    for error in errors {
        assert!(error.to_string().contains("by timestamps"), "{error}");
    }
}
