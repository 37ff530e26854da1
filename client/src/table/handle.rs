//! What a program holds: the builder, the table, and the stream of its changes.

use std::fmt;
use std::ops::Bound;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use parking_lot::RwLock;
use tokio::time::timeout_at;
use tokio_util::task::AbortOnDropHandle;

use super::changes::Change;
use super::entries::BYTES_MAX_DEFAULT;
use super::follow::Follower;
use super::source::Source;
use super::state::{Partition, State, Watcher, is_temporary};
#[cfg(doc)]
use crate::ErrorKind;
use crate::client::Client;
use crate::env;
use crate::error::{Error, Result};
use crate::record::{ConsumedRecord, Name};

/// Prepares a [`Table`].
#[derive(Debug, Clone)]
#[must_use = "a table loads nothing until it is opened"]
pub struct TableBuilder {
    client: Client,
    topic: Arc<str>,
    bytes_max: usize,
    allows_stale: bool,
}

impl Client {
    /// Prepares a table of the latest record of each key. The topic needs the setting `cleanup=compact`.
    #[doc(alias = "kv", alias = "ktable", alias = "table_view")]
    pub fn table(&self, topic: impl Name) -> TableBuilder {
        TableBuilder {
            client: self.clone(),
            topic: topic.into_name(),
            bytes_max: BYTES_MAX_DEFAULT,
            allows_stale: false,
        }
    }
}

impl TableBuilder {
    /// Limits the size of the table: keys, values and headers, with 300 bytes for each key and 100 for each header. The default
    /// is 1 GiB. While a partition is loaded, up to two more copies of it are in memory.
    pub fn bytes_max(mut self, bytes: usize) -> Self {
        self.bytes_max = bytes;
        self
    }

    /// Lets reads succeed with the last known records while the table cannot follow its topic, for as long as it keeps trying.
    /// [`Table::error`] still tells.
    pub fn allow_stale(mut self, allow: bool) -> Self {
        self.allows_stale = allow;
        self
    }

    /// Loads the table. It then has everything that was acknowledged before this call.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`]; [`ErrorKind::Invalid`] if the topic is not compacted; [`ErrorKind::Denied`] without the right
    /// to read it and its snapshot topic; [`ErrorKind::TooLarge`]; [`ErrorKind::OutOfRange`] if records are lost;
    /// [`ErrorKind::Corrupt`] for a snapshot of another topic or a newer release; or the cause if a leader does not answer
    /// within the call timeout.
    ///
    /// # Cancel safety
    /// Nothing is left behind.
    pub async fn open(self) -> Result<Table> {
        self.load_and_follow().await
    }

    fn load_and_follow(self) -> BoxFuture<'static, Result<Table>> {
        Box::pin(async move {
            let source = Source::find(&self.client, &self.topic).await?;
            let partitions = vec![Partition::default(); source.topic.partitions() as usize];
            let follower = Arc::new(Follower {
                source,
                bytes_max: self.bytes_max,
                state: RwLock::new(State {
                    partitions,
                    ..State::default()
                }),
                changed: Arc::default(),
            });
            Box::pin(follower.load()).await?;
            let task = self
                .client
                .shared
                .runtime
                .spawn(Arc::clone(&follower).task());
            Ok(Table {
                follower,
                allows_stale: self.allows_stale,
                _task: Arc::new(AbortOnDropHandle::new(task)),
            })
        })
    }
}

/// The latest record of each key of a topic, in memory. A record without a value deletes its key.
///
/// A task follows the topic until the last clone of the table is dropped. Reads do not wait for the network. They fail while
/// the table cannot follow: see [`Self::error`]. The client's interceptors see its records, and a record that they skip deletes
/// its key.
///
/// If retention deletes records that the table has not read yet, or the log has lost the last batch that it has read, the table
/// loads that partition again, and serves the old contents meanwhile. It notices a loss when it reconnects, by the broker time
/// and the checksum of that batch, and [`Self::caught_up`] waits for this check.
#[derive(Clone)]
pub struct Table {
    follower: Arc<Follower>,
    allows_stale: bool,
    _task: Arc<AbortOnDropHandle<()>>,
}

impl Table {
    /// Returns the latest record of a key.
    ///
    /// # Errors
    /// That of [`Self::error`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Arc<ConsumedRecord>>> {
        self.read(|state| state.records.get(key.as_ref()).cloned())
    }

    /// Returns the records of this moment, in the order of their keys. The iterator holds no lock.
    ///
    /// # Errors
    /// That of [`Self::error`].
    pub fn iter(&self) -> Result<std::vec::IntoIter<Arc<ConsumedRecord>>> {
        self.with_prefix("")
    }

    /// As [`Self::iter`], for the keys that begin with a prefix.
    ///
    /// # Errors
    /// That of [`Self::error`].
    #[doc(alias = "range", alias = "scan")]
    pub fn with_prefix(
        &self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<std::vec::IntoIter<Arc<ConsumedRecord>>> {
        let prefix = prefix.as_ref();
        self.read(|state| {
            let from = state
                .records
                .range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
            let matching = from.take_while(|(key, _)| key.starts_with(prefix));
            Vec::from_iter(matching.map(|(_, record)| Arc::clone(record))).into_iter()
        })
    }

    /// Returns the number of keys.
    ///
    /// # Errors
    /// That of [`Self::error`].
    pub fn len(&self) -> Result<usize> {
        self.read(|state| state.records.len())
    }

    /// Whether there is no key.
    ///
    /// # Errors
    /// That of [`Self::error`].
    pub fn is_empty(&self) -> Result<bool> {
        self.read(|state| state.records.is_empty())
    }

    /// Waits until the table has everything that was acknowledged before this call, such as the program's own writes.
    ///
    /// # Errors
    /// That of [`Self::error`] if the table has stopped, or does not recover within the call timeout; or the cause if a leader
    /// does not answer by then.
    ///
    /// # Cancel safety
    /// It changes nothing.
    #[doc(alias = "sync", alias = "refresh")]
    pub async fn caught_up(&self) -> Result<()> {
        let follower = &self.follower;
        let deadline = follower.source.deadline();
        let mut ends = follower.source.ends().await?;
        let mut recheck_at = deadline;
        loop {
            let changed = follower.changed.notified();
            match self.error() {
                Some(error) if !is_temporary(&error) || env::now() >= deadline => {
                    return Err(error);
                }
                None if follower.state.read().has_reached(&ends) => return Ok(()),
                _ => {}
            }
            if timeout_at(recheck_at, changed).await.is_err() && self.error().is_none() {
                follower.source.lower_ends(&mut ends).await?;
                recheck_at = follower.source.deadline();
            }
        }
    }

    /// Returns a stream that gives each present key as a change, and then the later changes.
    ///
    /// Changes of a key that the program has not taken yet are merged, so a slow watcher never holds up the table. Use a consumer
    /// to see every record.
    #[doc(alias = "changes", alias = "subscribe", alias = "listen")]
    pub fn watch(&self) -> Watch {
        let (mut state, mut watcher) = (self.follower.state.write(), Watcher::default());
        for (key, record) in &state.records {
            watcher.pending.push(Change {
                key: key.clone(),
                old: None,
                new: Some(Arc::clone(record)),
            });
        }
        let id = state.watchers.last_key_value().map_or(0, |(id, _)| id + 1);
        state.watchers.insert(id, watcher);
        Watch {
            table: self.clone(),
            id,
        }
    }

    /// Says why the table does not follow its topic. An outage counts once it has lasted for the call timeout.
    ///
    /// After a [retriable](Error::is_retriable) error or a revoked right, the table keeps trying, and the error ends when it has
    /// caught up. Any other error is permanent: open the table again.
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        self.follower.state.read().problem.clone()
    }

    /// Returns how many records the table has skipped because they have no key.
    #[must_use]
    pub fn keyless_records(&self) -> u64 {
        self.follower.state.read().keyless
    }

    /// Returns the keys that have a value in several partitions, because their writers disagree about the partition. The record
    /// with the latest broker time counts, and a deletion affects only its own partition.
    #[must_use]
    pub fn conflicting_keys(&self) -> Vec<Bytes> {
        self.follower
            .state
            .read()
            .shadowed
            .keys()
            .cloned()
            .collect()
    }

    /// The problem, if it makes reads fail.
    fn refusal(&self, state: &State) -> Option<Error> {
        state
            .problem
            .clone()
            .filter(|it| !(self.allows_stale && is_temporary(it)))
    }

    fn read<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T> {
        let state = self.follower.state.read();
        self.refusal(&state).map_or_else(|| Ok(read(&state)), Err)
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table")
            .field("topic", &self.follower.source.topic.name)
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}

/// The changes of a table: see [`Table::watch`]. It keeps the table open.
#[derive(Debug)]
#[must_use = "a stream does nothing unless it is polled"]
pub struct Watch {
    table: Table,
    id: u64,
}

impl Watch {
    /// Returns the next change, or `None` after a permanent error.
    ///
    /// # Errors
    /// That of [`Table::error`], once for each outage. The stream continues when the table recovers.
    ///
    /// # Cancel safety
    /// Dropping the future loses no change.
    pub async fn next(&mut self) -> Option<Result<Change>> {
        StreamExt::next(self).await
    }
}

impl Stream for Watch {
    type Item = Result<Change>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut state = self.table.follower.state.write();
        let refusal = self.table.refusal(&state);
        let Some(watcher) = state.watchers.get_mut(&self.id) else {
            return Poll::Ready(None);
        };
        if let Some(error) = refusal {
            if !std::mem::replace(&mut watcher.knows_problem, true) {
                return Poll::Ready(Some(Err(error)));
            }
            if !is_temporary(&error) {
                return Poll::Ready(None);
            }
        }
        if let Some(change) = watcher.pending.pop() {
            return Poll::Ready(Some(Ok(change)));
        }
        watcher.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.table.follower.state.write().watchers.remove(&self.id);
    }
}
