//! openraft's runtime: the timers of tokio, the random numbers of `qute-env`, and tasks and channels that suit many replicas.

mod join;
mod mpsc;
mod shard;
mod watch;

use std::io;
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioInstant, TokioMutex, TokioOneshot, TokioRuntime};
use tokio::time::{Sleep, Timeout};

pub(crate) use join::spawn;
pub use join::{JoinError, JoinHandle};
pub(crate) use shard::{Shard, Shards, wake_after_round};
pub(crate) use watch::Receiver as MetricsReceiver;

/// Only openraft's test suites make a value of it. Replicas run on the runtime of their caller.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type ThreadLocalRng = qute_env::random::Rng;

    type Instant = TokioInstant;
    type Sleep = Sleep;
    type Timeout<R, F: Future<Output = R> + OptionalSend> = Timeout<F>;
    type TimeoutError = tokio::time::error::Elapsed;

    type Mpsc = mpsc::Mpsc;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;
    type Oneshot = TokioOneshot;
    type Watch = watch::Watch;

    fn spawn<F>(future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: OptionalSend + 'static> + OptionalSend + 'static,
    {
        spawn(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = io::Result<T>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        let task = qute_env::task::spawn_blocking(work);
        async { Ok(task.await?) }
    }

    fn is_panic(error: &JoinError) -> bool {
        *error == JoinError::Panicked
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        qute_env::random::rng()
    }

    fn sleep(duration: Duration) -> Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: TokioInstant) -> Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(after: Duration, future: F) -> Timeout<F> {
        TokioRuntime::timeout(after, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: TokioInstant,
        future: F,
    ) -> Timeout<F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use openraft::async_runtime::{Mpsc as _, Watch as _, WatchSender as _};
    use openraft::async_runtime::{MpscReceiver as _, MpscSender as _, WatchReceiver as _};

    use super::*;

    #[test]
    fn runtime_passes_the_suite_of_openraft() {
        openraft::rt::testing::Suite::<Runtime>::test_all();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn full_channel_loses_no_message_and_no_wake_up() {
        let (sender, mut receiver) = mpsc::Mpsc::channel(2);
        for number in 0..4 {
            let sender = sender.clone();
            tokio::spawn(async move {
                for count in 0..5000 {
                    sender.send((number, count)).await.unwrap();
                }
            });
        }
        drop(sender);
        let mut counts = [0; 4];
        while let Some((number, count)) = receiver.recv().await {
            assert_eq!(counts[number], count);
            counts[number] += 1;
        }
        assert_eq!(counts, [5000; 4]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn watch_loses_no_wake_up_and_shows_the_last_value_before_its_end() {
        let (ping, mut pinged) = watch::Watch::channel(0);
        let (pong, mut ponged) = watch::Watch::channel(0);
        tokio::spawn(async move {
            for count in 1..=10_000 {
                pinged.wait_until_ge(&count).await.unwrap();
                pong.send(count).unwrap();
            }
        });
        for count in 1..=10_000 {
            ping.send(count).unwrap();
            ponged.changed().await.unwrap();
            assert_eq!(*ponged.borrow_watched(), count);
        }
        assert!(ponged.changed().await.is_err());
    }
}
