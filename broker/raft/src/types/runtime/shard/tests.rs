//! The order of a round, and tasks that panic, spin or outlive their runtime.

use std::time::Duration;

use futures::future::join_all;
use tokio::sync::{mpsc, oneshot};

use super::super::{JoinError, JoinHandle, spawn};
use super::*;

fn spawn_in<T: Send + 'static>(
    shard: &Shard,
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    shard.enter(|| spawn(future))
}

#[derive(Default)]
struct Events(Mutex<Vec<&'static str>>);

impl Wake for Events {
    fn wake(self: Arc<Self>) {
        self.0.lock().push("flusher");
    }
}

#[tokio::test]
async fn tasks_take_each_step_together_and_the_flusher_is_woken_once_after_the_connections() {
    let (shard, events) = (Shard::default(), Arc::<Events>::default());
    let (frames, mut sent) = mpsc::unbounded_channel();
    let connection = Arc::clone(&events);
    tokio::spawn(async move {
        sent.recv().await;
        connection.0.lock().push("connection");
    });
    let flusher = Waker::from(Arc::clone(&events));
    let replicas = (0..2).map(|_| {
        let (events, flusher, frames) = (Arc::clone(&events), flusher.clone(), frames.clone());
        spawn_in(&shard, async move {
            events.0.lock().push("append");
            wake_after_round(&flusher);
            spawn(async move {
                events.0.lock().push("replicate");
                frames.send(()).unwrap();
            });
        })
    });
    join_all(replicas).await;
    while events.0.lock().len() < 6 {
        tokio::task::yield_now().await;
    }
    let expected = "append append replicate replicate connection flusher";
    assert_eq!(events.0.lock().join(" "), expected);
}

#[tokio::test]
async fn task_that_panics_ends_alone() {
    let shard = Shard::default();
    let (sender, receiver) = oneshot::channel();
    let other = spawn_in(&shard, receiver);
    let panicked = spawn_in(&shard, async { panic!("on purpose") });
    assert_eq!(panicked.await, Err::<(), _>(JoinError::Panicked));
    sender.send(7).unwrap();
    assert_eq!(other.await, Ok(Ok(7)));
}

#[tokio::test]
async fn task_that_is_always_ready_starves_neither_its_shard_nor_the_runtime_nor_the_flusher() {
    let (shard, events) = (Shard::default(), Arc::<Events>::default());
    let flusher = Waker::from(Arc::clone(&events));
    let spinning = std::future::poll_fn(move |context| {
        wake_after_round(&flusher);
        context.waker().wake_by_ref();
        Poll::<()>::Pending
    });
    spawn_in(&shard, spinning);
    spawn_in::<()>(&shard, async {
        loop {
            tokio::task::consume_budget().await;
        }
    });
    let sleeper = spawn_in(&shard, tokio::time::sleep(Duration::from_millis(1)));
    assert_eq!(sleeper.await, Ok(()));
    assert!(!events.0.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn shard_that_comes_and_goes_loses_no_task_and_no_wake_up() {
    let shard = Shard::default();
    let callers = (0..3).map(|_| {
        let shard = shard.clone();
        tokio::spawn(async move {
            for number in 0..3000 {
                let (sender, receiver) = oneshot::channel();
                let task = spawn_in(&shard, receiver);
                sender.send(number).unwrap();
                assert_eq!(task.await, Ok(Ok(number)));
            }
        })
    });
    for caller in join_all(callers).await {
        caller.unwrap();
    }
}

#[test]
fn tasks_end_with_their_runtime() {
    let shard = Shard::default();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let waiting = runtime.block_on(async {
        let waiting = spawn_in(&shard, std::future::pending::<()>());
        spawn_in(&shard, async {}).await.unwrap();
        [waiting, spawn_in(&shard, async {})]
    });
    drop(runtime);
    for task in waiting.into_iter().chain([spawn_in(&shard, async {})]) {
        let ended = futures::FutureExt::now_or_never(task);
        assert_eq!(ended, Some(Err(JoinError::Cancelled)));
    }
}
