//! A model of the outbox's tables, and a relay's unreliable connection to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use qute_env::random::{random, rng};
use qute_postgres::relay::store::{Changes, LEASE, Lane, Range, Refused, Row, State, Store};
use qute_postgres::{Error, Result};
use rand::RngExt as _;
use tokio::time::{Instant, sleep};

use crate::jobs::{one_of, up_to};

/// All that a backup has.
#[derive(Clone, Debug, Default)]
pub(super) struct Tables {
    pub(super) last_id: i64,
    /// The committed rows, by lane and id.
    pub(super) rows: BTreeMap<(i64, i64), Row>,
    pub(super) refused: Vec<(Row, String)>,
    lanes: BTreeMap<i64, Lane>,
    /// A new server refuses the writes of all who have taken the lease before.
    pub(super) token: u64,
    lease: Option<(u64, Instant)>,
}

impl Tables {
    fn acquire(&mut self, holder: u64, token: u64) -> Option<State> {
        let now = Instant::now();
        if (self.lease).is_some_and(|(other, until)| other != holder && now < until) {
            return None;
        }
        (self.token, self.lease) = (token, Some((holder, now + LEASE)));
        Some(State {
            id: 7,
            database: "model".to_owned(),
            lanes: self.lanes.values().cloned().collect(),
        })
    }

    fn read(&self, range: &Range) -> Vec<Row> {
        let rows = (self.rows).range((range.lane, range.from)..=(range.lane, i64::MAX));
        let is_wanted = |row: &&Row| range.only.as_ref().is_none_or(|it| it.contains(&row.id));
        let mut bytes = 0;
        let fits = |row: &&Row| {
            bytes += row.bytes;
            bytes - row.bytes < range.bytes
        };
        let wanted = rows.map(|(_, row)| row).filter(is_wanted);
        wanted.take(range.rows).take_while(fits).cloned().collect()
    }

    fn write(&mut self, (old, new): (u64, u64), changes: &Changes) -> bool {
        let Some((holder, _)) = self.lease.filter(|_| self.token == old) else {
            return false;
        };
        self.token = new;
        self.lease = (!changes.ends_lease).then(|| (holder, Instant::now() + LEASE));
        let mut take = |lane: &i64, id: &i64| {
            let row = self.rows.remove(&(*lane, *id));
            assert!(row.is_some(), "the lane {lane} has no row {id}");
            row.unwrap_or_default()
        };
        for (lane, ids) in &changes.sent {
            ids.iter().for_each(|id| drop(take(lane, id)));
        }
        for (lane, causes) in &changes.refused {
            let rows = causes.iter().map(|(id, it)| (take(lane, id), it.clone()));
            self.refused.extend(rows);
        }
        let mut moved = Vec::new();
        for (from, targets) in &changes.moved {
            moved.extend(targets.iter().map(|(id, &lane)| Row {
                lane,
                ..take(from, id)
            }));
        }
        (self.rows).extend(moved.into_iter().map(|row| ((row.lane, row.id), row)));
        for (id, lane) in &changes.lanes {
            match lane {
                Some(lane) => self.lanes.insert(*id, lane.clone()),
                None => self.lanes.remove(id),
            };
        }
        true
    }
}

#[derive(Debug, Default)]
pub(super) struct Database {
    pub(super) tables: Tables,
    /// The share of calls that fail, per thousand.
    pub(super) failures: u32,
    /// Writes whose relays have given up on them, and which can still arrive.
    late: Vec<((u64, u64), Changes)>,
}

pub(super) struct Connection {
    database: Arc<Mutex<Database>>,
    holder: u64,
    token: u64,
}

impl Connection {
    pub(super) fn new(database: Arc<Mutex<Database>>) -> Self {
        Self {
            database,
            holder: random(),
            token: 0,
        }
    }

    fn fails(&self) -> bool {
        rng().random_ratio(self.database.lock().failures, 1000)
    }

    /// The request or its answer can be lost.
    async fn call<T>(&self, work: impl FnOnce(&mut Tables) -> T) -> Result<T> {
        sleep(up_to(20)).await;
        if self.fails() {
            return Err(cut());
        }
        let answer = {
            let database = &mut *self.database.lock();
            if let Some((tokens, changes)) = database.late.pop_if(|_| one_of([true, false, false]))
            {
                database.tables.write(tokens, &changes);
            }
            work(&mut database.tables)
        };
        sleep(up_to(20)).await;
        if self.fails() { Err(cut()) } else { Ok(answer) }
    }
}

fn cut() -> Error {
    qute_postgres::relay::store::failure("the connection is cut")
}

impl Store for Connection {
    fn acquire(&mut self) -> BoxFuture<'_, Result<Option<State>>> {
        self.token = random();
        let (holder, token) = (self.holder, self.token);
        Box::pin(self.call(move |tables| tables.acquire(holder, token)))
    }

    fn read<'a>(&'a mut self, ranges: &'a [Range]) -> BoxFuture<'a, Result<Vec<Row>>> {
        Box::pin(self.call(|tables| ranges.iter().flat_map(|it| tables.read(it)).collect()))
    }

    fn write<'a>(&'a mut self, changes: &'a Changes) -> BoxFuture<'a, Result<bool>> {
        let tokens = (self.token, random());
        self.token = tokens.1;
        if self.fails() {
            self.database.lock().late.push((tokens, changes.clone()));
            return Box::pin(async { Err(cut()) });
        }
        Box::pin(self.call(move |tables| tables.write(tokens, changes)))
    }

    fn refused(&mut self) -> BoxFuture<'_, Result<Vec<Refused>>> {
        Box::pin(self.call(|tables| {
            let newest = tables.refused.last().map(|(row, cause)| Refused {
                topic: row.topic.clone(),
                rows: 1,
                cause: cause.clone(),
            });
            Vec::from_iter(newest)
        }))
    }

    /// The writers draw about 500 ids in a minute.
    fn overdue(&mut self) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(self.call(|tables| {
            let old = tables.rows.values().find(|it| it.id + 500 < tables.last_id);
            Vec::from_iter(old.map(|it| it.topic.clone()))
        }))
    }
}
