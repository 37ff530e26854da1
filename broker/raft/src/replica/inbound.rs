//! One replica's queue of appends from its leader.
//!
//! Appends are handed to openraft in the order in which they came, without waiting for one to be
//! synced before the next is handed over. No task runs while there is nothing to do: the first
//! append starts it, and it ends when the queue is empty and everything is answered.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use qute_env::Threshold;
use qute_log::{EntryKind, Log, LogEntry, NoRoom, Reservation};
use tokio_util::sync::DropGuard;

use super::state::Agreement;
use crate::codec::{AppendAnswer, AppendOutcome};
use crate::peer::Reply;
use crate::storage::Raft;
use crate::types::{Entry, LogId, Shard, TypeConfig, log_id};

/// Bytes that may wait in front of one replica: twice what its leader may have unanswered.
const QUEUED_BYTES_MAX: usize = 16 << 20;

/// Appends handed to openraft and not yet synced.
const HANDED_OVER_MAX: Threshold<usize> = Threshold::new("raft.unsynced_appends_max", 64, &[2, 8]);

struct QueuedAppend {
    request: AppendEntriesRequest<TypeConfig>,
    prev_checksum: Option<u32>,
    commit_may_wait: bool,
    bytes: usize,
    reply: Reply,
}

#[derive(Default)]
struct InboundQueue {
    jobs: VecDeque<QueuedAppend>,
    bytes: usize,
    running: bool,
    /// The task, if it waits for the next append.
    task: Option<Waker>,
}

/// See the module header.
pub(crate) struct Inbound {
    raft: Raft,
    log: Arc<Log>,
    agreement: Arc<Agreement>,
    // Short: push and pop. Never held across an await.
    queue: Mutex<InboundQueue>,
    shard: Option<Shard>,
    _closed: Option<Arc<DropGuard>>,
}

impl Inbound {
    pub(super) fn new(
        raft: Raft,
        log: Arc<Log>,
        agreement: Arc<Agreement>,
        shard: Option<Shard>,
        closed: Option<Arc<DropGuard>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            raft,
            log,
            agreement,
            queue: Mutex::default(),
            shard,
            _closed: closed,
        })
    }

    /// Queues an append; it is answered through `reply`.
    pub(crate) fn push(
        self: &Arc<Self>,
        request: AppendEntriesRequest<TypeConfig>,
        prev_checksum: Option<u32>,
        commit_may_wait: bool,
        reply: Reply,
    ) {
        let payload_bytes = |entry: &Entry| entry.0.payload.len();
        let bytes = request.entries.iter().map(payload_bytes).sum();
        let mut queue = self.queue.lock();
        if queue.bytes + bytes > QUEUED_BYTES_MAX {
            drop(queue);
            reply.append(&AppendAnswer::Refused("too many bytes queued".to_owned()));
            return;
        }
        queue.bytes += bytes;
        queue.jobs.push_back(QueuedAppend {
            request,
            prev_checksum,
            commit_may_wait,
            bytes,
            reply,
        });
        let (is_running, task) = (
            std::mem::replace(&mut queue.running, true),
            queue.task.take(),
        );
        drop(queue);
        if let Some(task) = task {
            task.wake();
        }
        if !is_running {
            // Unconstrained: an append that is told to wait for the next turn of the scheduler
            // could be overtaken. The loop waits by itself at each step.
            let task = tokio::task::unconstrained(Arc::clone(self).run());
            match &self.shard {
                Some(shard) => shard.spawn(task.boxed()),
                None => drop(qute_env::task::spawn(task)),
            }
        }
    }

    async fn run(self: Arc<Self>) {
        let mut handed_over = VecDeque::new();
        while let Some(job) = poll_fn(|context| self.poll_next(&mut handed_over, context)).await {
            // S35: openraft takes entries with the same term and index as equal.
            let agreed = match self.last_shared(&job) {
                // Boxed: few appends repeat an entry.
                Some((id, checksum)) => Box::pin(self.agreement.check_content(id, checksum)).await,
                None => self.agreement.check(),
            };
            if let Err(difference) = agreed {
                job.reply.fail(&difference);
                continue;
            }
            // S4: before openraft sees the entries. The leader sends refused ones again.
            let space = match self.reserve(&job.request.entries) {
                Ok(space) => space,
                Err(full) => {
                    qute_env::reached("raft.follower_full");
                    job.reply.append(&AppendAnswer::Refused(full.to_string()));
                    continue;
                }
            };
            let mut answered = self.append(job, space).boxed();
            // The first poll hands it over, so the order is that of the queue.
            if futures::poll!(&mut answered).is_pending() {
                handed_over.push_back(answered);
            }
        }
    }

    async fn append(&self, job: QueuedAppend, space: Option<Reservation>) {
        let result = self.raft.append_entries(job.request).await;
        drop(space);
        match result {
            Ok(response) => {
                let outcome = AppendOutcome::of(&response, job.commit_may_wait);
                job.reply.append(&AppendAnswer::Handled(outcome));
            }
            Err(error) => job.reply.fail(&error),
        }
    }

    /// Answers the oldest appends, and takes the next one once there is room. `None`: there is nothing to do, and the task ends.
    fn poll_next(
        &self,
        handed_over: &mut VecDeque<BoxFuture<'_, ()>>,
        context: &mut Context<'_>,
    ) -> Poll<Option<QueuedAppend>> {
        while handed_over
            .pop_front_if(|oldest| oldest.poll_unpin(context).is_ready())
            .is_some()
        {}
        if handed_over.len() >= HANDED_OVER_MAX.get() {
            return Poll::Pending;
        }
        let mut queue = self.queue.lock();
        if let Some(job) = queue.jobs.pop_front() {
            queue.bytes -= job.bytes;
            return Poll::Ready(Some(job));
        }
        if handed_over.is_empty() {
            (queue.running, queue.task) = (false, None);
            return Poll::Ready(None);
        }
        queue.task = Some(context.waker().clone());
        Poll::Pending
    }

    /// The last entry of an append that the log has already, with the leader's checksum.
    fn last_shared(&self, job: &QueuedAppend) -> Option<(LogId, u32)> {
        let prev = job.request.prev_log_id.zip(job.prev_checksum);
        let entries = job.request.entries.iter();
        let entries = entries.map(|Entry(it)| (log_id(it.term, it.index), it.checksum));
        let next_index = self.log.next_index();
        prev.into_iter().chain(entries).rfind(|(id, _)| {
            id.index < next_index && self.log.term_at(id.index) == Some(id.leader_id)
        })
    }

    /// S4: reserves space for what of an append is not in the log yet.
    ///
    /// Blanks, memberships and commands live on the disk reserve. A new leader looks for where
    /// this log ends by sending entries that are in it: those need no space. If they were refused on
    /// a full disk, the leader would never commit in its own term and nobody could read.
    fn reserve(&self, entries: &[Entry]) -> Result<Option<Reservation>, NoRoom> {
        let next_index = self.log.next_index();
        let is_new = |entry: &LogEntry| {
            entry.index >= next_index
                || entry.index >= self.log.first_index()
                    && self.log.term_at(entry.index) != Some(entry.term)
        };
        let (mut batches, mut bytes) = (0, 0);
        for Entry(entry) in entries {
            if entry.kind == EntryKind::Batch && is_new(entry) {
                batches += 1;
                bytes += entry.payload.len() as u64;
            }
        }
        if batches == 0 {
            return Ok(None);
        }
        self.log.reserve_admitted(batches, bytes).map(Some)
    }
}
