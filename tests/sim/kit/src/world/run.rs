//! Runs a world on a thread of its own, and fails it on a panic, a hang, or a task outside of every process.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::{Result, bail};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use tokio::runtime::Builder;

use super::logs::Logs;
use super::task::PROGRESS;
use super::{Host, Options, Process, World, applications, system, unsupported};

/// The host of the process `main`.
pub const MAIN_HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 3, 0, 1));
/// Futures are large on the stack without optimization.
const STACK_BYTES: usize = 64 << 20;

/// How a world has ended.
pub struct Outcome<T> {
    /// What `main` has returned, or why the world was ended before.
    pub result: Result<T, String>,
    pub trace: u64,
    pub elapsed: Duration,
    /// How often each rare path was taken.
    pub reached: BTreeMap<&'static str, u64>,
}

/// Runs `main` in a process of a new world. Its host is never cut off.
///
/// # Errors
/// The world could not be set up, or its thread hangs.
pub fn run<F>(
    options: Options,
    main: impl FnOnce(Arc<World>) -> F + Send + 'static,
) -> Result<Outcome<F::Output>>
where
    F: Future<Output: Send> + 'static,
{
    run_boxed(options, Box::new(|world| Box::pin(main(world))))
}

type Main<T> = Box<dyn FnOnce(Arc<World>) -> LocalBoxFuture<'static, T> + Send>;

/// It is not generic over the future, or each test would compile a thread and a runtime of its own.
fn run_boxed<T: Send + 'static>(options: Options, main: Main<T>) -> Result<Outcome<T>> {
    fail_worlds_on_panics();
    let logs = Logs::new(options.clone())?;
    let poll_time_max = options.poll_time_max;
    let (done, outcome) = mpsc::channel();
    let simulate = move || {
        let _logs = tracing::subscriber::set_default(logs);
        system::take_over(options.seed);
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()?;
        let world = runtime.block_on(async { Arc::new(World::new(options)) });
        let process = Process::new(&Host::new(&world, MAIN_HOST), "main");
        let supervised = supervise(&process, main);
        let outcome = match world.options.has_applications {
            // What `main` starts with `tokio::spawn` belongs to its process.
            true => process.enter(|| applications::take_turns(&world, &runtime, supervised)),
            false => runtime.block_on(supervised),
        };
        // The destructors of a whole cluster would only cost time.
        std::mem::forget(runtime);
        Ok(outcome)
    };
    let thread = std::thread::Builder::new()
        .name("world".into())
        .stack_size(STACK_BYTES);
    thread.spawn(move || done.send(simulate()).is_ok())?;
    loop {
        let progress = PROGRESS.load(Relaxed);
        match outcome.recv_timeout(poll_time_max) {
            Ok(outcome) => return outcome,
            Err(RecvTimeoutError::Disconnected) => bail!("the main task has panicked"),
            Err(RecvTimeoutError::Timeout) if PROGRESS.load(Relaxed) == progress => {
                bail!(
                    "a task blocks its thread: it has not yielded for {poll_time_max:?}\n{}",
                    unsupported::BLOCKING
                )
            }
            Err(RecvTimeoutError::Timeout) => {}
        }
    }
}

async fn supervise<T>(process: &Arc<Process>, main: Main<T>) -> Outcome<T> {
    let world = process.world();
    let watched = Arc::clone(world);
    process.spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            // The main task is not one of tokio's.
            watched.check_tasks(1);
        }
    });
    let main = process.enter(|| qute_env::task::bind(main(Arc::clone(world))));
    // The hook has failed the world with the message of a panic.
    let main = AssertUnwindSafe(main).catch_unwind();
    let time_max = world.options.time_max;
    let ended = world
        .failed
        .run_until_cancelled(tokio::time::timeout(time_max, main))
        .await;
    world.check_tasks(0);
    let result = match (world.failure.lock().take(), ended) {
        (Some(failure), _) => Err(failure),
        (None, Some(Ok(Ok(output)))) => Ok(output),
        (None, _) => Err(format!("the run has not ended after {time_max:?}")),
    };
    Outcome {
        result,
        trace: world.trace.load(Relaxed),
        elapsed: world.elapsed(),
        reached: world.reached.lock().clone(),
    }
}

/// Tokio and the broker catch the panics of tasks, and a broker may even get over one.
fn fail_worlds_on_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            match Process::current() {
                // A real process runs no code after it is killed.
                Some(process) if !process.is_alive() => return,
                Some(process) => {
                    let mut failure = format!("{} {panic}", process.name);
                    if let Some(advice) = unsupported::advice(&failure) {
                        failure = format!("{failure}\n{advice}");
                    }
                    process.world().fail(failure);
                }
                None => {}
            }
            print(panic);
        }));
    });
}
