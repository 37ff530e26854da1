//! Handlers that a transform calls in its own task.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use qute_client::RunPolicy;
use qute_client::testing::Cluster;
use tokio::sync::Notify;

use super::*;

async fn with_inputs(inputs: usize) -> (Cluster, Consumer) {
    let cluster = Cluster::new().topic(TOPIC, 1);
    let client = cluster.client();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let mut tickets = Vec::new();
    for _ in 0..inputs {
        let record = Record::to(TOPIC).value("x");
        tickets.push(producer.enqueue(record).await.unwrap());
    }
    futures::future::try_join_all(tickets).await.unwrap();
    let member = join(&client).await;
    (cluster, member)
}

#[tokio::test(start_paused = true)]
async fn quick_handlers_let_other_tasks_run() {
    let (cluster, member) = with_inputs(10_000).await;
    let (unseen, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let seen = Arc::clone(&most);
    let handle = move |_| {
        if unseen.fetch_add(1, SeqCst) == 0 {
            let (unseen, most) = (Arc::clone(&unseen), Arc::clone(&most));
            tokio::spawn(async move { most.fetch_max(unseen.swap(0, SeqCst), SeqCst) });
        }
        async { Ok::<Option<Record>, HandlerError>(None) }
    };
    let policy = RunPolicy::default().concurrency(1024);
    let run = member.transform(policy, handle, cluster.until_read_by(GROUP));
    assert_eq!(run.await.unwrap().handled, 10_000);
    assert!((1..=2048).contains(&seen.load(SeqCst)), "{seen:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handler_that_has_begun_runs_to_its_end_after_a_loss() {
    let (cluster, member) = with_inputs(1).await;
    let (cluster, control) = (Arc::new(cluster), member.control());
    let (calls, ended) = (Arc::new(AtomicUsize::new(0)), Arc::new(Notify::new()));
    let stop = Arc::clone(&ended);
    let handle = move |_| {
        let is_first = calls.fetch_add(1, SeqCst) == 0;
        let (cluster, control, ended) = (cluster.clone(), control.clone(), ended.clone());
        async move {
            if is_first {
                let epoch = || {
                    control
                        .partitions()
                        .into_values()
                        .next()
                        .map(|it| it.claim_epoch)
                };
                let before = epoch();
                cluster.expire_members(GROUP);
                while epoch() == before {
                    std::thread::sleep(Duration::from_millis(1));
                }
                tokio::task::yield_now().await;
                ended.notify_one();
            }
            Ok::<Option<Record>, HandlerError>(None)
        }
    };
    let run = member.transform(RunPolicy::default(), handle, stop.notified());
    let _ = timeout(LIMIT, run).await.expect("the first call ends");
}

#[tokio::test(start_paused = true)]
async fn s24_loss_of_an_input_that_waits_for_its_retry_ends_the_run() {
    let fake = Fake::start(2, 1).await;
    fake.add_topic("out", 1);
    fake.set_leader(0, 1, 2);
    let client = fake.client().await;
    fill(&client, 1, 0..2).await;
    let handle = async |input: ConsumedRecord| match input.offset {
        0 => Err(qute_client::Failure::retry_after(5 * SECOND, "later")),
        _ => Ok(Some(Record::to("out").value("x"))),
    };
    let lose = async {
        sleep(SECOND).await;
        fake.change(|state| {
            *state.partition(0) = fake::Partition {
                leader: (2, 3),
                ..Default::default()
            }
        });
        sleep(LIMIT).await;
    };
    let run = join(&client)
        .await
        .transform(RunPolicy::default(), handle, lose);
    assert_eq!(run.await.unwrap_err().kind(), ErrorKind::OutOfRange);
}
