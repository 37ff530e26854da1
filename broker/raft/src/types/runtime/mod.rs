//! openraft's runtime: the timers and channels of tokio, with the tasks and random numbers of `qute-env`.

use std::io;
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{
    TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime, TokioWatch,
};
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Sleep, Timeout};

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

    type Mpsc = TokioMpsc;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;
    type Oneshot = TokioOneshot;
    type Watch = TokioWatch;

    fn spawn<F>(future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: OptionalSend + 'static> + OptionalSend + 'static,
    {
        qute_env::task::spawn(future)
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
        error.is_panic()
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
