//! The jobs of a queue from outside, while a partition is offline.

use std::time::Duration;

use qute_client::group::{JobFilter, JobState};
use qute_client::{ErrorKind, ProducerConfig, Record};

use crate::fake::{Fake, TOPIC};

#[tokio::test(start_paused = true)]
async fn offline_partition_holds_up_no_job_of_another() {
    let fake = Fake::start(1, 2).await;
    let client = fake.client().await;
    let mut worker = client.consumer(TOPIC).queue("q").open().await.unwrap();
    assert!(
        tokio::time::timeout(Duration::from_secs(5), worker.next())
            .await
            .is_err()
    );
    worker.close(Duration::from_secs(5)).await.unwrap();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for partition in [0, 0, 0, 1] {
        producer
            .send(Record::to(TOPIC).partition(partition))
            .await
            .unwrap();
    }
    let groups = client.groups().leader_timeout(Duration::from_secs(1));
    assert_eq!(groups.queue_status("q").await.unwrap().ready, 4);
    let first = groups.list_jobs("q", None, None, 1).await.unwrap();
    let rest = groups.list_jobs("q", None, first.last(), 9).await.unwrap();
    assert_eq!(
        Vec::from_iter(first.into_iter().chain(rest).map(|it| it.offsets)),
        [0..3, 0..1]
    );

    fake.set_leader(1, 0, 9);
    let status = groups.queue_status("q").await.unwrap();
    assert_eq!((status.ready, status.offline.len()), (3, 1));
    let unknown = groups.cancel_jobs("q", JobFilter::job((TOPIC, 1), 0)).await;
    assert_eq!(unknown.unwrap_err().kind(), ErrorKind::Timeout);
    let cancelled = groups
        .cancel_jobs("q", JobFilter::state(JobState::Ready))
        .await;
    assert_eq!(cancelled.unwrap().changed, 3);
}
