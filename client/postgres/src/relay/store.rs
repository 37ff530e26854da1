//! What the relay keeps in its database. PostgreSQL implements it, and so does a model in the simulation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use qute_client::{Record, raw};
use qute_proto::batch::{RECORD_BYTES_MAX, RecordHeader};
use qute_proto::ids::{ProducerId, TopicId};
use qute_proto::partition::Partitioner;

use crate::error::{Error, Result};

/// For how long at least no other relay takes over after a write. Safety does not depend on it.
pub const LEASE: Duration = Duration::from_secs(5);
/// The lane of the rows that no relay has routed yet.
pub const NEW: i64 = 0;
/// No topic takes a larger row, so it is read without its contents.
pub const ROW_BYTES_MAX: usize = RECORD_BYTES_MAX + (64 << 10);

/// The tables of one outbox, as one relay sees them. After an error, the relay begins again with [`Self::acquire`].
pub trait Store: Send {
    /// Takes the lease if it has ended, or is this relay's own. No earlier write of any relay takes effect afterwards.
    fn acquire(&mut self) -> BoxFuture<'_, Result<Option<State>>>;

    /// The committed rows of each range, in the order of their ids.
    fn read<'a>(&'a mut self, ranges: &'a [Range]) -> BoxFuture<'a, Result<Vec<Row>>>;

    /// Renews the lease and makes all the changes, durably. `false`: another relay or another server has taken over, and nothing
    /// is changed.
    fn write<'a>(&'a mut self, changes: &'a Changes) -> BoxFuture<'a, Result<bool>>;

    /// The topics that have rows set aside.
    fn refused(&mut self) -> BoxFuture<'_, Result<Vec<Refused>>>;

    /// The topics that have rows which were inserted over a minute ago.
    fn overdue(&mut self) -> BoxFuture<'_, Result<Vec<String>>>;
}

/// The error of a store that has not answered.
#[must_use]
pub fn failure(message: &str) -> Error {
    Error::database(message)
}

/// What a relay takes over.
#[derive(Debug, Clone)]
pub struct State {
    /// A random number, which a restore keeps.
    pub id: u64,
    /// The name of the database.
    pub database: String,
    /// All lanes but [`NEW`].
    pub lanes: Vec<Lane>,
}

/// What decides the partition of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// The incarnation of the topic.
    pub topic_id: TopicId,
    /// The number of its partitions.
    pub partitions: u32,
    /// Its partitioner.
    pub partitioner: Partitioner,
}

/// A partition, and the layout by which rows were routed to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The layout.
    pub layout: Layout,
    /// The partition. A row can name one that the layout lacks, and then the controller decides.
    pub partition: u32,
}

impl Route {
    pub(super) fn is_in_layout(self) -> bool {
        self.partition < self.layout.partitions
    }
}

/// The rows of one route, which are sent in the order of their ids, one batch at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lane {
    /// Its rows name it by this number.
    pub id: i64,
    /// The name of the topic.
    pub topic: Arc<str>,
    /// `None` for rows that wait for the topic to be looked up.
    pub route: Option<Route>,
    /// Whose mark its batches move.
    pub writer: ProducerId,
    /// The mark that its last stored batch has set.
    pub mark: u64,
    /// The batch that may be in flight.
    pub batch: Option<Batch>,
}

/// Rows that are stored together or not at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The mark that it sets.
    pub mark: u64,
    /// Its rows, in rising order. There is at least one.
    pub ids: Vec<i64>,
}

/// The first rows of a lane.
#[derive(Debug, Clone)]
pub struct Range {
    /// The lane.
    pub lane: i64,
    /// No row that is wanted has a lower id.
    pub from: i64,
    /// The ids, if only some rows are wanted.
    pub only: Option<Vec<i64>>,
    /// It has no more rows.
    pub rows: usize,
    /// It ends with the row that reaches this size.
    pub bytes: usize,
}

/// A row as any program may have inserted it.
#[derive(Debug, Clone, Default)]
pub struct Row {
    /// Its lane.
    pub lane: i64,
    /// Of two transactions that do not overlap, the later one draws the higher id.
    pub id: i64,
    /// At least what it takes in a batch.
    pub bytes: usize,
    /// The name of the topic.
    pub topic: String,
    /// The partition, if the program has chosen it.
    pub partition: Option<i64>,
    /// The time of the record.
    pub timestamp_ms: Option<i64>,
    /// The key.
    pub key: Option<Bytes>,
    /// The value.
    pub value: Option<Bytes>,
    /// The name and then the value of each header.
    pub headers: Vec<Option<Bytes>>,
}

impl Row {
    /// The record, or why the row is none.
    pub(super) fn to_record(&self, topic: &Arc<str>) -> Result<Record, String> {
        if self.bytes > ROW_BYTES_MAX {
            let size = self.bytes;
            return Err(format!(
                "the row has about {size} bytes, and no record can have more than {RECORD_BYTES_MAX}"
            ));
        }
        let mut record = Record::to(topic);
        record.key.clone_from(&self.key);
        record.value.clone_from(&self.value);
        if let Some(partition) = self.partition {
            let invalid = |_| format!("the partition {partition} is negative");
            record.partition = Some(partition.try_into().map_err(invalid)?);
        }
        if let Some(unix_ms) = self.timestamp_ms {
            let invalid = || format!("the timestamp {unix_ms} is out of range");
            record.timestamp = Some(raw::time_of(unix_ms).ok_or_else(invalid)?);
        }
        for pair in self.headers.chunks(2) {
            let [name, value] = pair else {
                return Err("the headers have an odd number of elements: each needs a name and then a value".into());
            };
            let name = name.as_deref().and_then(|it| str::from_utf8(it).ok());
            record.headers.push(RecordHeader {
                name: (name.ok_or("the name of a header is null, or is not UTF-8")?).to_owned(),
                value: value.clone(),
            });
        }
        Ok(record)
    }
}

/// One transaction of the relay. Rows are named by their present lane and their id, and none is named twice.
#[derive(Debug, Clone, Default)]
pub struct Changes {
    /// Rows to delete.
    pub sent: BTreeMap<i64, BTreeSet<i64>>,
    /// Rows to set aside, with the causes.
    pub refused: BTreeMap<i64, BTreeMap<i64, String>>,
    /// Rows to move, with their new lanes.
    pub moved: BTreeMap<i64, BTreeMap<i64, i64>>,
    /// Lanes to store, or to delete.
    pub lanes: BTreeMap<i64, Option<Lane>>,
    /// Another relay may take over at once.
    pub ends_lease: bool,
}

impl Changes {
    pub(super) fn refuse(&mut self, lane: i64, id: i64, cause: String) {
        self.refused.entry(lane).or_default().insert(id, cause);
    }

    /// Whether the row leaves the outbox.
    pub(super) fn removes(&self, row: &Row) -> bool {
        let (sent, refused) = (self.sent.get(&row.lane), self.refused.get(&row.lane));
        sent.is_some_and(|it| it.contains(&row.id))
            || refused.is_some_and(|it| it.contains_key(&row.id))
    }
}

/// The rows of one topic that are set aside.
#[derive(Debug, Clone)]
pub struct Refused {
    /// The name that the rows have.
    pub topic: String,
    /// At least so many.
    pub rows: u64,
    /// The cause of the newest one.
    pub cause: String,
}
