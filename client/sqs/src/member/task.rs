//! The task of a member.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use qute_client::raw::{LeaseChange, Lessee, Loan, Topic};
use qute_client::{Client, ConsumedRecord, Producer};
use tokio::time::{Instant, interval, sleep, timeout, timeout_at};

use super::fate::Fate;
use super::{Member, Received, Standing, Wish, left};
use crate::error::{self, Result};
use crate::metrics::Event;
use crate::queue::Queue;
use crate::shared::{Reserved, Shared};

/// It leaves after so long without a call, so that a queue without consumers has no worker.
const IDLE_MAX: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const GATHER_MAX: Duration = Duration::from_millis(50);
const LEAVE_LIMIT: Duration = Duration::from_secs(5);
/// It borrows so many jobs at once, and none while those in hand take so much memory.
const LOANS_MAX: usize = 512;
const BUSY_BYTES_MAX: usize = 8 << 20;
/// Dead letters beyond this wait for the pause. They take half of the member's slots at most.
const FATES_BYTES_MAX: usize = 2 << 20;
const CROWDED_PAUSE: Duration = Duration::from_secs(1);
/// What a job takes besides its value and headers, including its part of an answer.
const JOB_BYTES: usize = 1024;
/// The limit of connections bounds such answers, so that they never wait for clients that have stopped reading large ones.
const SMALL_ANSWER_BYTES: usize = 32 << 10;
/// Then the jobs go back, so that other gateways can get them.
const MEMORY_PATIENCE: Duration = Duration::from_secs(5);

pub(super) struct Task {
    pub(super) shared: Arc<Shared>,
    pub(super) member: Arc<Member>,
    pub(super) client: Client,
    pub(super) producer: Producer,
    pub(super) name: String,
}

/// The jobs in hand. A dead-letter queue that is down must not keep the calls from theirs.
#[derive(Default)]
struct Busy {
    calls: Work,
    fates: Work,
}

/// Each future returns the bytes of its jobs.
#[derive(Default)]
struct Work {
    futures: FuturesUnordered<BoxFuture<'static, usize>>,
    bytes: usize,
}

impl Work {
    fn push(&mut self, bytes: usize, work: impl Future<Output = ()> + Send + 'static) {
        self.bytes += bytes;
        self.futures.push(Box::pin(work.map(move |()| bytes)));
    }
}

fn bytes_of(record: &ConsumedRecord) -> usize {
    let headers = record.headers.iter().flat_map(|it| &it.value);
    JOB_BYTES
        + headers
            .chain(&record.value)
            .map(|it| it.len())
            .sum::<usize>()
}

impl Task {
    pub(super) async fn run(self) {
        let opening = Lessee::open(&self.client, &self.name);
        let opened = tokio::select! {
            biased;
            () = self.member.leaving.cancelled() => Err(left()),
            opened = opening => opened.map_err(Into::into),
            error = self.until_unneeded() => Err(error),
        };
        let mut lessee = match opened {
            Ok(lessee) => lessee,
            Err(error) => return self.end(error),
        };
        self.member.standing.send_replace(Standing::Joined);
        let mut busy = Busy::default();
        let error = tokio::select! {
            biased;
            () = self.member.leaving.cancelled() => left(),
            error = self.serve(&mut lessee, &mut busy) => error,
            error = self.until_unneeded() => error,
        };
        self.end(error);
        lessee.want(0);
        let _ = timeout(
            LEAVE_LIMIT,
            join(busy.calls.futures.count(), busy.fates.futures.count()),
        )
        .await;
        // Otherwise its session expires, which counts for nothing either.
        let _ = lessee.close(LEAVE_LIMIT).await;
    }

    fn end(&self, error: error::Error) {
        self.member.standing.send_replace(Standing::Ended(error));
        self.member.leave();
    }

    /// Returns once the member is idle, or its queue is deleted.
    async fn until_unneeded(&self) -> error::Error {
        let mut checks = interval(CHECK_INTERVAL);
        checks.reset();
        loop {
            checks.tick().await;
            {
                let wishes = self.member.wishes.lock();
                if wishes.waiting.is_empty() && wishes.used_at.elapsed() >= IDLE_MAX {
                    // Under the lock, so that no call takes the member meanwhile.
                    self.member.leave();
                    return left();
                }
            }
            if let Err(error) = Queue::cached(&self.client, &self.name).await
                && error.kind == error::NO_QUEUE
            {
                return error;
            }
        }
    }

    /// Returns only if the membership fails.
    async fn serve(&self, lessee: &mut Lessee, busy: &mut Busy) -> error::Error {
        loop {
            let wanted = self.member.wishes.lock().messages.min(LOANS_MAX);
            lessee.want(if busy.calls.bytes < BUSY_BYTES_MAX {
                wanted
            } else {
                0
            });
            tokio::select! {
                biased;
                Some(bytes) = busy.calls.futures.next() => busy.calls.bytes -= bytes,
                Some(bytes) = busy.fates.futures.next() => busy.fates.bytes -= bytes,
                first = lessee.next() => match self.gather(lessee, first).await {
                    Ok(loans) => self.distribute(loans, lessee.now_ms(), busy),
                    Err(error) => return error,
                },
                () = self.member.changed.notified() => {}
            }
        }
    }

    /// The first loan, and those that are fetched already. One loan can take several reads, so it waits a moment for those that
    /// the oldest call has room for.
    async fn gather(
        &self,
        lessee: &mut Lessee,
        first: qute_client::Result<Loan>,
    ) -> Result<Vec<Loan>> {
        let oldest =
            (self.member.wishes.lock().waiting.values().next()).map_or(0, |it| it.messages);
        let (mut loans, until) = (vec![first?], Instant::now() + GATHER_MAX);
        loop {
            let waits = loans.len() < oldest && lessee.is_fetching();
            let next = match waits {
                true => timeout_at(until, lessee.next()).await.ok(),
                // A used-up budget would look like the end.
                false => tokio::task::unconstrained(lessee.next()).now_or_never(),
            };
            match next {
                Some(loan) => loans.push(loan?),
                None => return Ok(loans),
            }
        }
    }

    /// Gives the loans to the oldest calls. The rest goes back untouched.
    fn distribute(&self, loans: Vec<Loan>, now_ms: u64, busy: &mut Busy) {
        let mut wishes = self.member.wishes.lock();
        if let Some(topic) = Topic::try_cached(&self.client, &self.name) {
            wishes.keep_those_for(Queue::of(topic).map(|it| it.topic.id()));
        }
        let Some(newest) = wishes.waiting.values().next_back() else {
            return;
        };
        let queue = newest.queue.clone();
        let mut messages = VecDeque::new();
        let fates = Fate::judge(&queue, now_ms);
        for loan in loans {
            match fates(&loan) {
                None => messages.push_back(loan),
                Some(Fate::DeadLetter(_)) if busy.fates.bytes >= FATES_BYTES_MAX => {
                    loan.fail(CROWDED_PAUSE)
                }
                Some(fate) => busy.fates.push(bytes_of(&loan), fate.meet(self, loan)),
            }
        }
        while !messages.is_empty()
            && let Some(wish) = wishes.pop_oldest()
        {
            let loans = Vec::from_iter(messages.drain(..wish.messages.min(messages.len())));
            let bytes = loans.iter().map(|it| bytes_of(it)).sum();
            busy.calls
                .push(bytes, answer(Arc::clone(&self.shared), wish, loans, bytes));
        }
    }
}

/// The memory comes first, because the leases would run while it is awaited.
async fn answer(shared: Arc<Shared>, mut wish: Wish, loans: Vec<Loan>, bytes: usize) {
    let memory = tokio::select! {
        biased;
        () = wish.reply.closed() => return,
        () = async {}, if bytes <= SMALL_ANSWER_BYTES => Reserved::default(),
        // The records, and their text in JSON.
        memory = shared.answers.reserve(3 * bytes) => memory,
        () = sleep(MEMORY_PATIENCE) => return drop(wish.reply.send(Err(error::Error::no_memory()))),
    };
    let leased = Loan::lease_all(loans, wish.visibility).await;
    let ended = LeaseChange::EndIn(Duration::ZERO);
    let returns = Vec::from_iter(leased.iter().map(|it| (it.lease, ended)));
    if wish.reply.send(Ok(Received { leased, memory })).is_ok() {
        shared
            .metrics
            .count_messages(Event::Received, returns.len());
    } else if !returns.is_empty() {
        qute_env::reached("sqs.caller_gone");
        // If this fails, the leases end by themselves.
        let _ = wish.queue.topic.change_leases(&returns).await;
    }
}
