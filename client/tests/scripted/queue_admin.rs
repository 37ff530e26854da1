//! The jobs of a queue from outside.

use std::time::{Duration, SystemTime};

use qute_client::group::{JobFilter, JobState};
use qute_client::{
    Client, ConsumedRecord, ErrorKind, Failure, HandlerError, ProducerConfig, Record, RunPolicy,
};

use crate::fake::{Fake, TOPIC};

/// Runs a worker that parks every job that is due.
async fn reject_all(client: &Client) {
    async fn reject(job: ConsumedRecord) -> Result<(), HandlerError> {
        Err(Failure::never_retry(format!("no mailbox {}", job.offset)).into())
    }
    let worker = client.consumer(TOPIC).queue("q").open().await.unwrap();
    let policy = RunPolicy::default().concurrency(100).keep_going(true);
    let stop = tokio::time::sleep(Duration::from_secs(5));
    worker.run(policy, reject, stop).await.unwrap();
}

async fn send_delayed(client: &Client, days: &[u64]) {
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for days in days {
        let mut record = Record::to(TOPIC);
        if *days > 0 {
            record = record.deliver_at(SystemTime::now() + Duration::from_hours(24 * days));
        }
        drop(producer.enqueue(record).await.unwrap());
    }
    producer.flush().await.unwrap();
}

/// A queue without workers, and jobs with these delays that it has not seen.
async fn with_unseen(days: &[u64]) -> (Fake, Client) {
    let fake = Fake::start(1, 1).await;
    fake.change(|state| state.clock_ms = None);
    let client = fake.client().await;
    reject_all(&client).await;
    send_delayed(&client, days).await;
    (fake, client)
}

async fn offsets(client: &Client, state: JobState) -> Vec<u64> {
    let listed = client.groups().list_jobs("q", Some(state), None, 99).await;
    listed
        .unwrap()
        .into_iter()
        .flat_map(|it| it.offsets)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn controls_for_ready_jobs_leave_delayed_ones_that_no_worker_has_seen() {
    let (_fake, client) = with_unseen(&[0, 1, 0, 0, 1, 2, 0, 1]).await;
    let groups = client.groups();
    let ready = || JobFilter::state(JobState::Ready);
    assert_eq!(groups.run_jobs_now("q", ready()).await.unwrap().changed, 0);
    for expected in [(4, 4), (0, 4)] {
        let preview = groups.preview_cancel("q", JobState::Ready).await.unwrap();
        assert_eq!((preview.changed, preview.delayed), expected);
        assert_eq!(groups.cancel_jobs("q", ready()).await.unwrap(), preview);
    }
    reject_all(&client).await;
    assert_eq!(offsets(&client, JobState::Scheduled).await, [1, 4, 5, 7]);
}

#[tokio::test(start_paused = true)]
async fn scheduled_jobs_are_cancelled_whether_a_worker_has_seen_them_or_not() {
    let (_fake, client) = with_unseen(&[1, 30]).await;
    reject_all(&client).await;
    send_delayed(&client, &[0, 1, 0]).await;
    let groups = client.groups();
    let preview = groups.preview_cancel("q", JobState::Scheduled).await;
    let done = groups
        .cancel_jobs("q", JobFilter::state(JobState::Scheduled))
        .await;
    assert_eq!((preview.unwrap().changed, done.unwrap().changed), (2, 2));
    assert_eq!(offsets(&client, JobState::Ready).await, [2, 4]);
    assert_eq!(offsets(&client, JobState::Parked).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn ready_jobs_that_cannot_be_read_are_not_cancelled() {
    let (fake, client) = with_unseen(&[0, 1]).await;
    fake.change(|state| state.fetch.delay = Duration::from_hours(1));
    let groups = client.groups();
    let done = groups
        .cancel_jobs("q", JobFilter::state(JobState::Ready))
        .await;
    let error = done.unwrap_err();
    assert!(error.message().contains("2 left alone"), "{error}");
    assert_eq!(offsets(&client, JobState::Ready).await, [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn parked_job_that_is_not_due_is_scheduled_again_and_stays_parked_at_level_4() {
    let named = JobFilter::range((TOPIC, 0), 0..3);
    for filter in [JobFilter::state(JobState::Parked), named.clone()] {
        // The topic keeps its records for seven days.
        let (fake, client) = with_unseen(&[0, 30, 0]).await;
        reject_all(&client).await;
        let groups = client.groups();
        fake.change(|state| state.groups.has_histories = false);
        let error = groups.run_jobs_now("q", filter.clone()).await.unwrap_err();
        assert!(error.message().contains("feature level 5"), "{error}");
        assert_eq!(offsets(&client, JobState::Parked).await, [1]);

        fake.change(|state| state.groups.has_histories = true);
        assert_eq!(groups.run_jobs_now("q", filter).await.unwrap().delayed, 1);
        assert_eq!(offsets(&client, JobState::Scheduled).await, [1]);
        groups.run_jobs_now("q", named.clone()).await.unwrap();
        assert_eq!(offsets(&client, JobState::Ready).await, [0, 1, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn each_parked_job_names_its_cause_and_its_worker() {
    // They are more than one exchange takes.
    let (_fake, client) = with_unseen(&[0; 70]).await;
    send_delayed(&client, &[30]).await;
    reject_all(&client).await;
    let mut listed = client
        .groups()
        .list_jobs("q", None, None, 99)
        .await
        .unwrap();
    assert!(listed.pop().unwrap().cause.unwrap().contains("retention"));
    assert_eq!(listed.len(), 70);
    for (offset, job) in listed.into_iter().enumerate() {
        assert_eq!(job.cause, Some(format!("no mailbox {offset}")));
        assert!(job.parked_by.is_some());
    }
}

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
