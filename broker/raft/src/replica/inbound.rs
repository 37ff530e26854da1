//! One replica's queue of appends from its leader.
//!
//! Appends are handed to openraft in the order in which they came, without waiting for one to be
//! synced before the next is handed over. No task runs while there is nothing to do: the first
//! append starts it, and it ends when the queue is empty and everything is answered.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesOrdered;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use qute_env::Threshold;
use qute_log::{EntryKind, Log, LogEntry, NoRoom, Reservation};
use tokio::sync::Notify;
use tokio_util::sync::DropGuard;

use super::state::Agreement;
use crate::codec::{AppendAnswer, AppendOutcome};
use crate::peer::Reply;
use crate::storage::Raft;
use crate::types::{Entry, LogId, TypeConfig, log_id};

/// Bytes that may wait in front of one replica: twice what its leader may have unanswered.
const QUEUED_BYTES_MAX: usize = 16 << 20;

/// Appends handed to openraft and not yet synced.
const HANDED_OVER_MAX: Threshold<usize> = Threshold::new("raft.unsynced_appends_max", 64, &[2, 8]);

struct QueuedAppend {
    request: AppendEntriesRequest<TypeConfig>,
    prev_checksum: Option<u32>,
    bytes: usize,
    reply: Reply,
}

#[derive(Default)]
struct InboundQueue {
    jobs: VecDeque<QueuedAppend>,
    bytes: usize,
    running: bool,
}

/// See the module header.
pub(crate) struct Inbound {
    raft: Raft,
    log: Arc<Log>,
    agreement: Arc<Agreement>,
    // Short: push and pop. Never held across an await.
    queue: Mutex<InboundQueue>,
    pushed: Notify,
    _closed: Option<Arc<DropGuard>>,
}

impl Inbound {
    pub(super) fn new(
        raft: Raft,
        log: Arc<Log>,
        agreement: Arc<Agreement>,
        closed: Option<Arc<DropGuard>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            raft,
            log,
            agreement,
            queue: Mutex::default(),
            pushed: Notify::new(),
            _closed: closed,
        })
    }

    /// Queues an append; it is answered through `reply`.
    pub(crate) fn push(
        self: &Arc<Self>,
        request: AppendEntriesRequest<TypeConfig>,
        prev_checksum: Option<u32>,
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
            bytes,
            reply,
        });
        let start = !queue.running;
        queue.running = true;
        drop(queue);
        if start {
            // Unconstrained: an append that is told to wait for the next turn of the scheduler
            // could be overtaken. The loop waits by itself at each step.
            qute_env::task::spawn(tokio::task::unconstrained(Arc::clone(self).run()));
        } else {
            self.pushed.notify_one();
        }
    }

    async fn run(self: Arc<Self>) {
        let mut handed_over = FuturesOrdered::new();
        loop {
            let mut handed = false;
            while handed_over.len() < HANDED_OVER_MAX.get() {
                let Some(job) = self.pop() else { break };
                handed = true;
                // S35: openraft takes entries with the same term and index as equal.
                let agreed = match self.last_shared(&job) {
                    Some((id, checksum)) => self.agreement.check_content(id, checksum).await,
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
                handed_over.push_back(async {
                    let result = self.raft.append_entries(job.request).await;
                    drop(space);
                    (result, job.reply)
                });
            }
            if handed_over.is_empty() {
                if handed {
                    continue;
                }
                if self.stop() {
                    return;
                }
                continue;
            }
            let has_room = handed_over.len() < HANDED_OVER_MAX.get();
            let done = tokio::select! {
                // First: this is also what hands the newest appends over, in order.
                biased;
                done = handed_over.next() => done,
                () = self.pushed.notified(), if has_room => None,
            };
            if let Some((result, reply)) = done {
                match result {
                    Ok(response) => {
                        reply.append(&AppendAnswer::Handled(AppendOutcome::of(&response)))
                    }
                    Err(error) => reply.fail(&error),
                }
            }
        }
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

    fn pop(&self) -> Option<QueuedAppend> {
        let mut queue = self.queue.lock();
        let job = queue.jobs.pop_front()?;
        queue.bytes -= job.bytes;
        Some(job)
    }

    /// True if there is nothing to do: the task ends.
    fn stop(&self) -> bool {
        let mut queue = self.queue.lock();
        let stop = queue.jobs.is_empty();
        queue.running = !stop;
        stop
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
