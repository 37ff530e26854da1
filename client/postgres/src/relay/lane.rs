//! One lane while a relay is active: its waiting rows, and the life of its batch. Pure.
//!
//! ```text
//!              open, and written to the store          its own mark: the rows are deleted
//!  no batch ---------------------------------> batch ------------------------------------> no batch
//!                                              ^   |   outdated: the rows are routed again
//!                                              '---'
//!                    a failure; some rows are refused; a foreign mark, and so a new writer
//! ```
//!
//! S41: a batch counts as stored only if the partition has exactly its mark, which is random. A higher mark proves nothing,
//! since a restored or copied database shares the writer.

use std::time::Duration;

use qute_client::Record;
use qute_client::raw::MarkChange;
use qute_env::random::random;
use qute_proto::ids::ProducerId;
use qute_proto::partition::Partitioner;
use tokio::time::Instant;

use super::send::{Attempt, Outcome};
use super::store::{self, Batch, Changes, Row};

/// A first attempt is short, so that partitions without a leader soon give their memory back.
const FIRST_ATTEMPT: Duration = Duration::from_secs(5);
const LATER_ATTEMPT: Duration = Duration::from_secs(35);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// After a batch was outdated, the client's view may need a moment.
const OUTDATED_PAUSE: Duration = Duration::from_millis(20);
/// A writer whose mark has passed this is replaced, long before the mark could overflow.
const MARK_MAX: u64 = 1 << 62;

/// Rows that are ready to be sent.
#[derive(Debug, Default)]
struct Loaded {
    rows: Vec<(i64, Record)>,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct Lane {
    pub(super) stored: store::Lane,
    /// No row outside of the batch has a lower id. `None`: there is no such row.
    pub(super) waiting_from: Option<i64>,
    /// The next batch, or the present one for its next attempt. It is empty between rounds.
    loaded: Loaded,
    is_sending: bool,
    /// An attempt of the present batch has no answer.
    may_be_stored: bool,
    /// Why the last attempt has failed.
    pub(super) failure: Option<String>,
    /// All attempts have been denied since then.
    denied_since: Option<Instant>,
    /// It does nothing before. Of the lanes that are due, the earliest is served first.
    pub(super) due_at: Instant,
}

impl Lane {
    /// A lane that a relay has found, and that may have rows.
    pub(super) fn found(stored: store::Lane) -> Self {
        Self {
            waiting_from: Some(i64::MIN),
            may_be_stored: stored.batch.is_some(),
            ..Self::new(stored)
        }
    }

    pub(super) fn new(stored: store::Lane) -> Self {
        Self {
            stored,
            waiting_from: None,
            loaded: Loaded::default(),
            is_sending: false,
            may_be_stored: false,
            failure: None,
            denied_since: None,
            due_at: Instant::now(),
        }
    }

    pub(super) fn has_rows(&self) -> bool {
        self.waiting_from.is_some() || self.stored.batch.is_some()
    }

    pub(super) fn is_due(&self) -> bool {
        !self.is_sending && self.due_at <= Instant::now()
    }

    pub(super) fn keep_waiting(&mut self, id: i64) {
        self.waiting_from = Some(self.waiting_from.map_or(id, |from| from.min(id)));
    }

    /// Puts the row into the next batch if that has room, and if no earlier row waits. Otherwise the row waits.
    pub(super) fn offer(&mut self, row: &Row, record: Record, batch_bytes: usize) {
        let has_room = self.loaded.rows.is_empty() || self.loaded.bytes + row.bytes <= batch_bytes;
        match has_room && !self.has_rows() && self.is_due() {
            true => self.load(row, record),
            false => self.keep_waiting(row.id),
        }
    }

    fn load(&mut self, row: &Row, record: Record) {
        self.loaded.rows.push((row.id, record));
        self.loaded.bytes += row.bytes;
    }

    /// Takes the rows of the present batch for another attempt. An operator may have changed or deleted some.
    pub(super) fn reload(&mut self, rows: Vec<Row>, changes: &mut Changes) {
        for row in rows {
            match row.to_record(&self.stored.topic) {
                Ok(record) => self.load(&row, record),
                Err(cause) => changes.refuse(row.lane, row.id, cause),
            }
        }
        let found = Vec::from_iter(self.loaded.rows.iter().map(|(id, _)| *id));
        if let Some(batch) = self.stored.batch.as_mut().filter(|it| it.ids != found) {
            let first = std::mem::replace(&mut batch.ids, found).into_iter().min();
            self.keep_waiting(first.unwrap_or(i64::MIN));
            self.end_empty_batch();
            self.save(changes);
        }
    }

    /// The attempt for the loaded rows. It may begin only once the changes are written.
    pub(super) fn begin_attempt(&mut self, changes: &mut Changes) -> Option<Attempt> {
        let Loaded { mut rows, bytes } = std::mem::take(&mut self.loaded);
        if rows.is_empty() && !self.has_rows() {
            self.denied_since = None;
        }
        let route = self.stored.route.filter(|_| !rows.is_empty())?;
        rows.sort_by_key(|(id, _)| *id);
        let (ids, records): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
        let mark = match &self.stored.batch {
            Some(batch) => batch.mark,
            None => self.open_batch(ids.clone(), changes),
        };
        self.is_sending = true;
        Some(Attempt {
            topic: self.stored.topic.clone(),
            lane: self.stored.id,
            route,
            change: MarkChange {
                writer: self.stored.writer,
                from: self.stored.mark,
                to: mark,
                routed_by: match route.layout.partitioner {
                    Partitioner::Ranges => route.layout.partitions,
                    _ => 0,
                },
            },
            ids,
            records,
            bytes,
            limit: match self.failure {
                None => FIRST_ATTEMPT,
                Some(_) => LATER_ATTEMPT,
            },
        })
    }

    fn open_batch(&mut self, ids: Vec<i64>, changes: &mut Changes) -> u64 {
        if self.stored.mark > MARK_MAX {
            self.replace_writer();
        }
        let mark = self.stored.mark + 1 + u64::from(random::<u32>());
        self.stored.batch = Some(Batch { mark, ids });
        self.may_be_stored = false;
        self.save(changes);
        mark
    }

    /// Takes the outcome of an attempt. Returns a warning, which is true only if this relay still has the lease.
    pub(super) fn end_attempt(
        &mut self,
        outcome: Outcome,
        may_be_stored: bool,
        grace: Duration,
        changes: &mut Changes,
    ) -> Option<&'static str> {
        self.is_sending = false;
        self.may_be_stored |= may_be_stored;
        self.failure = None;
        let mut batch = self.stored.batch.take()?;
        let mut warning = None;
        let denied_since = self.denied_since.take();
        let outcome = match outcome {
            Outcome::Denied(cause) => {
                let since = self
                    .denied_since
                    .insert(denied_since.unwrap_or_else(Instant::now));
                match since.elapsed() < grace {
                    true => Outcome::Denied(cause),
                    false => {
                        Outcome::Refused(batch.ids.iter().map(|id| (*id, cause.clone())).collect())
                    }
                }
            }
            outcome => outcome,
        };
        match outcome {
            Outcome::Mark(mark) if mark == batch.mark => {
                let sent = changes.sent.entry(self.stored.id).or_default();
                sent.extend(batch.ids);
                self.stored.mark = mark;
            }
            Outcome::Mark(mark) => {
                qute_env::reached("relay.foreign_mark");
                warning = Some(match mark < self.stored.mark {
                    true => {
                        "the partition has lost records that the outbox has sent and deleted, as after a restore of Qute; no waiting row is lost"
                    }
                    false => {
                        "the partition is ahead of the outbox, as after a restore, a failover or a copy of the database: rows that were in flight may be stored twice"
                    }
                });
                self.replace_writer();
                self.open_batch(batch.ids, changes);
            }
            Outcome::Outdated => {
                qute_env::reached("relay.batch_outdated");
                self.keep_waiting(batch.ids.into_iter().min().unwrap_or(i64::MIN));
                self.due_at = Instant::now() + OUTDATED_PAUSE;
            }
            Outcome::Refused(causes) => {
                batch
                    .ids
                    .retain(|id| causes.binary_search_by_key(id, |it| it.0).is_err());
                for (id, mut cause) in causes {
                    if self.may_be_stored {
                        cause += "; an earlier attempt may have stored the record";
                    }
                    changes.refuse(self.stored.id, id, cause);
                }
                // The other rows keep the mark, so they are stored once even if the whole batch is stored.
                self.stored.batch = Some(batch);
                self.end_empty_batch();
                if !self.has_rows() {
                    self.denied_since = None;
                }
            }
            Outcome::Denied(cause) | Outcome::Failed(cause) => {
                self.stored.batch = Some(batch);
                self.failure = Some(cause);
                self.due_at = Instant::now() + RETRY_PAUSE;
                return None;
            }
        }
        self.save(changes);
        warning
    }

    fn end_empty_batch(&mut self) {
        let ended = self.stored.batch.take_if(|it| it.ids.is_empty());
        if ended.is_some() {
            self.failure = None;
            // Nobody knows the writer's mark.
            if self.may_be_stored {
                self.replace_writer();
            }
        }
    }

    fn replace_writer(&mut self) {
        self.stored.writer = ProducerId(random::<u64>().max(1));
        self.stored.mark = 0;
    }

    pub(super) fn save(&self, changes: &mut Changes) {
        let stored = Some(self.stored.clone());
        changes.lanes.insert(self.stored.id, stored);
    }
}
