//! Workers of queues.

use super::*;

#[tokio::test(start_paused = true)]
async fn worker_gets_on_although_every_read_is_slow() {
    let (fake, client) = filled(12).await;
    fake.change(|state| state.fetch.delay = 3 * SECOND);
    let worker = client.consumer(TOPIC).queue(GROUP).slots(3);
    let mut worker = worker.buffer_bytes(1).open().await.unwrap();
    for offset in 0..12 {
        let job = timeout(LIMIT, worker.next()).await.expect("a job in time");
        let job = job.unwrap().unwrap();
        assert_eq!(job.offset, offset);
        job.ack();
    }
}

#[tokio::test(start_paused = true)]
async fn delayed_records_do_not_take_an_exchange_each() {
    let fake = Fake::start(1, 1).await;
    fake.change(|state| state.clock_ms = None);
    let client = fake.client().await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let later = std::time::SystemTime::now() + HOUR;
    for _ in 0..3_000 {
        let record = Record::to(TOPIC).deliver_at(later);
        drop(producer.enqueue(record).await.unwrap());
    }
    producer.send(Record::to(TOPIC)).await.unwrap();
    fill(&client, 1, 0..5).await;
    let worker = || client.consumer(TOPIC).queue(GROUP).slots(1).open();
    let mut first = worker().await.unwrap();
    let job = first.next().await.unwrap().unwrap();
    assert_eq!(job.offset, 3_000);
    assert!(fake.state.lock().groups.calls.len() < 50);

    let mut second = worker().await.unwrap();
    let next = timeout(LIMIT, second.next()).await.expect("a job in time");
    assert_eq!(next.unwrap().unwrap().offset, 3_001);
}
