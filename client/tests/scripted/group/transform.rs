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
async fn s24_loss_of_an_input_that_waits_for_its_retry_holds_up_no_new_input() {
    let fake = Fake::start(2, 1).await;
    fake.add_topic("out", 1);
    fake.set_leader(0, 1, 2);
    let client = fake.client().await;
    fill(&client, 1, 0..2).await;
    let handle = async |input: ConsumedRecord| match value(&input) {
        0 => Err(qute_client::Failure::retry_after(5 * SECOND, "later")),
        _ => Ok(Some(input.copy_to("out"))),
    };
    let lose = async {
        sleep(SECOND).await;
        fake.change(|state| {
            *state.partition(0) = fake::Partition {
                leader: (2, 3),
                ..Default::default()
            }
        });
        fill(&client, 1, 7..10).await;
        sleep(LIMIT).await;
    };
    let run = join(&client)
        .await
        .transform(RunPolicy::default(), handle, lose);
    run.await.unwrap();
    assert_eq!(fake.values_of("out", 0), ["7", "8", "9"]);
}

async fn copy(input: ConsumedRecord) -> Result<[Record; 1], HandlerError> {
    Ok([input.copy_to("out")])
}

#[tokio::test(start_paused = true)]
async fn results_behind_failing_inputs_leave_room_for_other_partitions() {
    const BLOCKED: u32 = 24;
    let cluster = Cluster::new().topic(TOPIC, BLOCKED + 1).topic("out", 1);
    let client = cluster.client();
    fill(&client, BLOCKED, 0..BLOCKED * 40).await;
    let (large, waiting) = (
        bytes::Bytes::from(vec![0; 200_000]),
        Arc::new(AtomicUsize::new(0)),
    );
    let counted = Arc::clone(&waiting);
    let handle = move |input: ConsumedRecord| {
        std::future::ready(match (input.partition, input.offset) {
            (BLOCKED, _) => Ok([input.copy_to("out")]),
            (_, 0) => Err(HandlerError::from("down")),
            _ => {
                counted.fetch_add(large.len(), SeqCst);
                Ok([Record::to("out").value(large.clone())])
            }
        })
    };
    let stop = async {
        sleep(5 * SECOND).await;
        for value in 0..10 {
            write(&client, BLOCKED, value).await;
        }
        until("the healthy partition's results", || {
            cluster.records("out").len() == 10
        })
        .await;
    };
    let policy = RunPolicy::default().concurrency(4);
    join(&client)
        .await
        .transform(policy, handle, stop)
        .await
        .unwrap();
    // Their share, and the handlers that each partition had started.
    assert!(
        waiting.load(SeqCst) <= (8 << 20) + 24 * 4 * 200_000,
        "{waiting:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn ordinary_member_and_worker_are_refused_in_the_group_of_a_transform() {
    let cluster = Cluster::new().topic(TOPIC, 2).topic("out", 1);
    let client = cluster.client();
    let transform = async || {
        let member = group(&client).until(Position::End).open().await.unwrap();
        let run = member.transform(RunPolicy::default(), copy, sleep(LIMIT));
        run.await.unwrap().handled
    };
    write(&client, 0, "first").await;
    assert_eq!(transform().await, 1);
    fill(&client, 2, 0..4).await;
    // One of the two gets only the partition that has no plan.
    let mut members = [join(&client).await, join(&client).await];
    sleep(SECOND).await;
    for member in &mut members {
        let Some(Err(ReadError::Fatal(error))) = timeout(LIMIT, member.next()).await.unwrap()
        else {
            panic!("an ordinary member reads");
        };
        assert!(error.to_string().contains("qute group reset g"), "{error}");
    }
    drop(members);
    sleep(SECOND).await;
    let worker = client.consumer(TOPIC).queue(GROUP).open().await;
    assert!(
        worker
            .unwrap_err()
            .to_string()
            .contains("belongs to a transform")
    );
    assert_eq!(transform().await, 4);
    assert_eq!(cluster.records("out").len(), 5);
}

#[tokio::test(start_paused = true)]
async fn repeats_are_counted_and_other_partitions_for_an_input_are_noticed() {
    for (shift, repeated, rerouted) in [(0, 6, 0), (1, 5, 2)] {
        let (cluster, first) = with_inputs(6).await;
        first.close(LIMIT).await.unwrap();
        let cluster = cluster.topic("out", 2);
        let (client, calls) = (cluster.client(), AtomicUsize::new(0));
        let handle = move |input: ConsumedRecord| {
            let shift = if calls.fetch_add(1, SeqCst) < 6 {
                0
            } else {
                shift
            };
            let partition = u32::try_from((input.offset + shift) % 2).unwrap();
            async move { Ok::<_, HandlerError>([input.copy_to("out").partition(partition)]) }
        };
        let stop = async {
            until("all results", || cluster.records("out").len() == 6).await;
            cluster.expire_members(GROUP);
            sleep(LIMIT).await;
        };
        let member = group(&client).commit_interval(HOUR).open().await.unwrap();
        member
            .transform(RunPolicy::default(), handle, stop)
            .await
            .unwrap();
        let stats = client.stats();
        assert_eq!(
            (stats.results_repeated, stats.inputs_rerouted),
            (repeated, rerouted)
        );
    }
}
