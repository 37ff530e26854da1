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
