//! What a table's task and its handles share: the records of all partitions, how current they are, and the watchers.
//!
//! A record replaces or deletes only the one of its own partition. A snapshot forgets deletions, so with any other rule a table
//! would depend on when it was opened.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use tracing::warn;

use super::changes::{Change, Pending};
use super::entries::{Records, memory_bytes};
use crate::error::{Code, Error};
use crate::fetch::{Proof, Tail};
use crate::record::ConsumedRecord;
use crate::trace::{self, WarningLimit};

/// Whether a table keeps trying after this error. As for a consumer, a right may return.
pub(super) fn is_temporary(error: &Error) -> bool {
    error.is_retriable() || error.exact() == Code::Denied
}

#[derive(Default)]
pub(super) struct Watcher {
    pub(super) pending: Pending,
    /// It has been told of the present problem.
    pub(super) knows_problem: bool,
    pub(super) waker: Option<Waker>,
}

impl Watcher {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Partition {
    /// What was applied last; `None` while the partition has to be loaded.
    pub(super) position: Option<Tail>,
    pub(super) bytes: usize,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) records: Records,
    /// Of keys with a value in several partitions: all records but the latest.
    pub(super) shadowed: BTreeMap<Bytes, Vec<Arc<ConsumedRecord>>>,
    pub(super) partitions: Vec<Partition>,
    /// That of the present consumer.
    pub(super) proof: Arc<Proof>,
    pub(super) bytes: usize,
    pub(super) keyless: u64,
    /// Why the table does not follow its topic.
    pub(super) problem: Option<Error>,
    pub(super) watchers: BTreeMap<u64, Watcher>,
    pub(super) warnings: WarningLimit,
}

impl State {
    /// A position says nothing while the log may have other records below it.
    pub(super) fn has_reached(&self, ends: &[u64]) -> bool {
        self.partitions
            .iter()
            .zip(ends)
            .all(|(partition, end)| partition.position.is_some_and(|it| it.end() >= *end))
            && self.proof.is_complete()
    }

    /// Sets or deletes a key in one partition.
    pub(super) fn set(&mut self, partition: u32, key: Bytes, record: Option<Arc<ConsumedRecord>>) {
        let old = self.records.remove(&key);
        let mut all = self.shadowed.remove(&key).unwrap_or_default();
        all.extend(old.clone());
        let replaced = all.extract_if(.., |it| it.partition == partition).next();
        if let Some(other) = all.last()
            && self.warnings.is_due()
        {
            warn!(target: trace::TABLE, topic = &*other.topic, partition, other_partition = other.partition, other_offset = other.offset, "a key is written to several partitions: its latest value counts, and a deletion affects only its own partition");
        }
        let [added, removed] = [&record, &replaced].map(|it| it.as_deref().map_or(0, memory_bytes));
        for bytes in [
            &mut self.bytes,
            &mut self.partitions[partition as usize].bytes,
        ] {
            *bytes = *bytes + added - removed;
        }
        all.extend(record);
        all.sort_by_key(|it| (it.broker_time_ms, it.partition));
        let new = all.pop();
        if !all.is_empty() {
            self.shadowed.insert(key.clone(), all);
        }
        if let Some(new) = &new {
            self.records.insert(key.clone(), Arc::clone(new));
        }
        let change = Change { key, old, new };
        for watcher in self.watchers.values_mut() {
            watcher.pending.push(change.clone());
            watcher.wake();
        }
    }

    /// Replaces all records of a partition. Watchers get the differences.
    pub(super) fn replace(&mut self, partition: u32, records: Records, position: Tail) {
        if self.partitions[partition as usize].bytes > 0 {
            let all = self
                .records
                .values()
                .chain(self.shadowed.values().flatten());
            let own = all
                .filter(|it| it.partition == partition)
                .filter_map(|it| it.key.clone());
            for key in Vec::from_iter(own.filter(|key| !records.contains_key(key))) {
                self.set(partition, key, None);
            }
        }
        for (key, record) in records {
            self.set(partition, key, Some(record));
        }
        self.partitions[partition as usize].position = Some(position);
    }

    /// Notes a problem, unless the table has stopped already. Returns false if it only continues an outage.
    pub(super) fn fail(&mut self, error: Error) -> bool {
        let is_news = match &self.problem {
            Some(known) if !is_temporary(known) => return false,
            Some(_) => !is_temporary(&error),
            None => true,
        };
        self.problem = Some(error);
        for watcher in self.watchers.values_mut().filter(|_| is_news) {
            watcher.knows_problem = false;
            watcher.wake();
        }
        is_news
    }
}
