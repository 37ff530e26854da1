//! The statements on the table `qute_handled`, whose rows are [`Span`]s.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use qute_proto::v1::Fingerprint;

use super::span::{Change, Kind, Span};
use crate::driver::{Parameter, Row, Sql};
use crate::error::{Error, Result};
use crate::tables;

/// One statement reads so many spans at most.
pub(super) const PAGE: usize = 2000;

/// For connections other than those of handlers. Behind a pooler, even a single query needs a transaction.
pub(super) const BEGIN: &str = "
    BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL idle_in_transaction_session_timeout = '20s'; SET LOCAL statement_timeout = '20s'; SET LOCAL jit = off";

macro_rules! span_columns {
    () => {
        "kind, first_offset, last_offset, broker_time_ms, checksum, landmarks, closed_below"
    };
}

/// The rows of one [`Account`].
macro_rules! of_account {
    () => {
        "qute_handled WHERE group_name = $1 AND topic = $2 AND partition = $3"
    };
}

/// The rows that the arrays of [`Keys`] name.
macro_rules! with_keys {
    () => {
        " AND (kind, last_offset, broker_time_ms, checksum, first_offset) IN (SELECT * FROM unnest($4, $5, $6, $7, $8))"
    };
}

/// A repeat writes too, so that its commit waits until the first one is durable.
const CLAIM: &str = "
    INSERT INTO qute_handled (group_name, topic, partition, kind, first_offset, last_offset, broker_time_ms, checksum, cluster)
    VALUES ($1, $2, $3, 'record', $4, $4, $5, $6, $7)
    ON CONFLICT (group_name, topic, partition, kind, last_offset, broker_time_ms, checksum, first_offset)
    DO UPDATE SET repeats = qute_handled.repeats + 1
    RETURNING repeats > 0, current_setting('transaction_isolation') NOT LIKE 'read %', extract(epoch FROM pg_postmaster_start_time())::text,
        set_config('lock_timeout', $8, true)";

/// Names the server as [`Claim::server`] does.
pub(super) const SERVER: &str = "SELECT extract(epoch FROM pg_postmaster_start_time())::text";

const CANDIDATES: &str = concat!(
    "SELECT * FROM ((SELECT ", span_columns!(), " FROM ", of_account!(),
    " AND kind = 'range' AND last_offset >= $4 ORDER BY last_offset LIMIT 1) UNION ALL SELECT ", span_columns!(), " FROM ", of_account!(),
    " AND kind = 'lost' AND last_offset >= $4 AND broker_time_ms >= $5 AND first_offset <= $4) spans
    WHERE first_offset <= $4 AND broker_time_ms >= $5"
);

const RECORDS_AND_NEIGHBOURS: &str = concat!(
    "WITH records AS (SELECT ", span_columns!(), " FROM ", of_account!(), " AND kind = 'record' ORDER BY last_offset LIMIT $4)
    SELECT * FROM records UNION SELECT near.* FROM records, LATERAL (SELECT ", span_columns!(), " FROM ", of_account!(),
    " AND kind = 'range' AND last_offset >= records.last_offset - 1 ORDER BY last_offset LIMIT 3) near
    WHERE near.first_offset <= records.last_offset + 1"
);

const RANGES: &str = concat!(
    "SELECT ",
    span_columns!(),
    " FROM ",
    of_account!(),
    " AND kind = 'range' AND last_offset <= $4 ORDER BY last_offset DESC LIMIT $5"
);

const MISSING: &str = concat!(
    "SELECT ",
    span_columns!(),
    " FROM ",
    of_account!(),
    " AND kind = 'missing'"
);

/// It begins where the gap of its first offset does.
const ADD_MISSING: &str = concat!(
    "INSERT INTO qute_handled (group_name, topic, partition, kind, first_offset, last_offset, broker_time_ms, checksum, cluster)
    SELECT $1, $2, $3, 'missing', coalesce(max(last_offset) + 1, 0), $5, 1, 0, $6 FROM ", of_account!(),
    " AND kind = 'range' AND last_offset < $4 ON CONFLICT DO NOTHING"
);

const REMOVE: &str = concat!("DELETE FROM ", of_account!(), with_keys!());
const REMOVE_OBSOLETE: &str = concat!(
    "DELETE FROM ",
    of_account!(),
    with_keys!(),
    " AND is_obsolete AND reviewed_at < now() - interval '30 days'"
);
const TOUCH: &str = concat!(
    "UPDATE qute_handled SET reviewed_at = now(), is_obsolete = ($9 = 1), cluster = $10
    WHERE group_name = $1 AND topic = $2 AND partition = $3",
    with_keys!()
);

const ADD: &str = "
    INSERT INTO qute_handled
        (group_name, topic, partition, cluster, kind, last_offset, broker_time_ms, checksum, first_offset, landmarks, closed_below)
    SELECT $1, $2, $3, $11, * FROM unnest($4, $5, $6, $7, $8, $9, $10) ON CONFLICT DO NOTHING";

const FIRST_MISSING: &str = concat!(
    "SELECT min(wanted) FROM unnest($4) wanted
    WHERE NOT EXISTS (SELECT FROM ",
    of_account!(),
    " AND kind = 'record' AND last_offset = wanted OFFSET 0)
    AND NOT coalesce((SELECT first_offset <= wanted FROM ",
    of_account!(),
    " AND kind = 'range' AND last_offset >= wanted ORDER BY last_offset LIMIT 1), false)
    AND NOT EXISTS (SELECT FROM ",
    of_account!(),
    " AND kind = 'lost' AND last_offset >= wanted AND first_offset <= wanted)"
);

const LAYOUT: &str = "SELECT substring(obj_description('qute_handled'::regclass, 'pg_class') FROM 'layout ([0-9]+)')";

const LOCK: &str = "
    SELECT pg_try_advisory_xact_lock(hashtextextended(concat_ws('/', 'qute_handled'::regclass::oid, $1, $2), $3))";

const SUMMARIES: &str = "
    SELECT topic, partition, bool_or(kind = 'record'), count(*) FILTER (WHERE kind = 'range'),
        max(last_offset) FILTER (WHERE kind IN ('record', 'range'))
    FROM qute_handled WHERE group_name = $1 GROUP BY topic, partition";

const OTHER_CLUSTER: &str = "
    SELECT ceil(extract(epoch FROM now()) * 1000)::bigint, floor(extract(epoch FROM max(changed_at)) * 1000)::bigint
    FROM qute_handled WHERE group_name = $1 AND cluster <> $2";

/// Only its own cluster knows whether the records of another group are gone.
const OLD: &str = concat!(
    "SELECT group_name, topic, partition, ", span_columns!(), " FROM qute_handled
    WHERE reviewed_at < now() - interval '30 days' AND (group_name = $1 OR cluster = $2) ORDER BY random() LIMIT $3"
);

/// What one group has handled in one partition. Topics count by name, since a restore gives them new ids.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Account {
    pub(super) group: Arc<str>,
    pub(super) topic: Arc<str>,
    pub(super) partition: u32,
}

/// The answer to the insertion of a record.
pub(super) struct Claim {
    /// The record has its row already.
    pub(super) is_repeat: bool,
    /// The transaction does not see what others commit meanwhile.
    pub(super) keeps_snapshot: bool,
    /// It changes with a restart or a failover.
    pub(super) server: String,
}

/// The size of an account.
pub(super) struct Summary {
    pub(super) account: Account,
    pub(super) has_records: bool,
    pub(super) ranges: usize,
    /// The offset after the highest one that is not lost.
    pub(super) end: Option<u64>,
}

impl Account {
    async fn query(
        &self,
        sql: &mut dyn Sql,
        statement: &'static str,
        more: &[Parameter<'_>],
    ) -> Result<Vec<Row>> {
        let (group, topic) = (Parameter::Text(&self.group), Parameter::Text(&self.topic));
        let parameters = [&[group, topic, int(self.partition.into())], more].concat();
        sql.query(statement, &parameters).await
    }

    async fn spans(
        &self,
        sql: &mut dyn Sql,
        statement: &'static str,
        more: &[Parameter<'_>],
    ) -> Result<Vec<Span>> {
        let mut rows = self.query(sql, statement, more).await?;
        rows.iter_mut().map(span).collect()
    }

    /// Inserts the record's row, after waiting for any other transaction that has done so. Then it sets `lock_timeout`.
    pub(super) async fn claim(
        &self,
        sql: &mut dyn Sql,
        record: Fingerprint,
        cluster: &[u8],
        lock_timeout: &str,
    ) -> Result<Claim> {
        let parameters = [
            int(record.offset),
            int(record.broker_time_ms),
            int(record.crc.unwrap_or(0).into()),
            Parameter::Bytes(Some(cluster)),
            Parameter::Text(lock_timeout),
        ];
        let mut row = only(self.query(sql, CLAIM, &parameters).await?)?;
        Ok(Claim {
            is_repeat: row.take()?,
            keeps_snapshot: row.take()?,
            server: row.take()?,
        })
    }

    /// The ranges and lost spans that can cover the record.
    pub(super) async fn candidates(
        &self,
        sql: &mut dyn Sql,
        record: Fingerprint,
    ) -> Result<Vec<Span>> {
        let parameters = [int(record.offset), int(record.broker_time_ms)];
        self.spans(sql, CANDIDATES, &parameters).await
    }

    /// A page of records, with the ranges that touch them.
    pub(super) async fn records_and_neighbours(&self, sql: &mut dyn Sql) -> Result<Vec<Span>> {
        self.spans(sql, RECORDS_AND_NEIGHBOURS, &[int(PAGE as u64)])
            .await
    }

    /// The last page of the ranges that end at this offset or before it, in order.
    pub(super) async fn ranges(&self, sql: &mut dyn Sql, up_to: u64) -> Result<Vec<Span>> {
        let mut ranges = self
            .spans(sql, RANGES, &[int(up_to), int(PAGE as u64)])
            .await?;
        ranges.reverse();
        Ok(ranges)
    }

    /// The spans of [`Kind::Missing`].
    pub(super) async fn missing(&self, sql: &mut dyn Sql) -> Result<Vec<Span>> {
        self.spans(sql, MISSING, &[]).await
    }

    /// Keeps the gaps with these offsets open.
    pub(super) async fn add_missing(
        &self,
        sql: &mut dyn Sql,
        first: u64,
        last: u64,
        cluster: &[u8],
    ) -> Result<()> {
        let parameters = [int(first), int(last), Parameter::Bytes(Some(cluster))];
        self.query(sql, ADD_MISSING, &parameters).await.map(drop)
    }

    /// The lowest of these offsets that is in no span.
    pub(super) async fn first_missing(
        &self,
        sql: &mut dyn Sql,
        offsets: &[u64],
    ) -> Result<Option<u64>> {
        let offsets = Vec::from_iter(offsets.iter().map(|offset| offset.cast_signed()));
        let rows = self
            .query(sql, FIRST_MISSING, &[Parameter::Ints(&offsets)])
            .await?;
        Ok(only(rows)?.take::<Option<i64>>()?.map(i64::cast_unsigned))
    }

    /// Keeps other pruners out until the transaction ends. Returns false if one is at work.
    pub(super) async fn try_lock(&self, sql: &mut dyn Sql) -> Result<bool> {
        only(self.query(sql, LOCK, &[]).await?)?.take()
    }

    /// It needs a transaction.
    pub(super) async fn apply(
        &self,
        sql: &mut dyn Sql,
        change: &Change,
        cluster: &[u8],
    ) -> Result<()> {
        self.remove(sql, &change.removed).await?;
        let landmarks = Vec::from_iter(change.added.iter().map(|span| encode(&span.landmarks)));
        let landmarks = Vec::from_iter(landmarks.iter().map(|bytes| Some(&bytes[..])));
        let keys = Keys::of(&change.added);
        let closed = Vec::from_iter(
            change
                .added
                .iter()
                .map(|span| span.closed_below.cast_signed()),
        );
        let more = [
            Parameter::ByteStrings(&landmarks),
            Parameter::Ints(&closed),
            Parameter::Bytes(Some(cluster)),
        ];
        let parameters = [&keys.parameters()[..], &more].concat();
        self.query(sql, ADD, &parameters).await.map(drop)
    }

    async fn remove(&self, sql: &mut dyn Sql, spans: &[Span]) -> Result<()> {
        self.query(sql, REMOVE, &Keys::of(spans).parameters())
            .await
            .map(drop)
    }

    /// Lets old spans count as new. Those that were obsolete last time too are removed: a topic can be gone only for its restore.
    pub(super) async fn review(
        &self,
        sql: &mut dyn Sql,
        spans: &[Span],
        are_obsolete: bool,
        cluster: &[u8],
    ) -> Result<()> {
        let keys = Keys::of(spans);
        if are_obsolete {
            self.query(sql, REMOVE_OBSOLETE, &keys.parameters()).await?;
        }
        let more = [int(are_obsolete.into()), Parameter::Bytes(Some(cluster))];
        let parameters = [&keys.parameters()[..], &more].concat();
        self.query(sql, TOUCH, &parameters).await.map(drop)
    }
}

/// Names a missing table or right, and refuses the layout of a later release.
pub(super) async fn require(sql: &mut dyn Sql) -> Result<()> {
    let rights = ["SELECT", "INSERT", "UPDATE", "DELETE"];
    let remedy = "create it with `qute_postgres::create_tables`, or with the SQL of `qute_postgres::handler::SCHEMA`";
    tables::require(sql, &[("qute_handled", &rights)], remedy).await?;
    // Some tools copy a table without its comment.
    match only(sql.script_rows(LAYOUT).await?)?.take::<Option<String>>()? {
        Some(layout) if layout != "1" => Err(Error::Setup(format!(
            "the table qute_handled has layout {layout}, and this release knows only layout 1: upgrade qute-postgres"
        ))),
        _ => Ok(()),
    }
}

/// All accounts of a group.
pub(super) async fn summaries(sql: &mut dyn Sql, group: &Arc<str>) -> Result<Vec<Summary>> {
    let rows = sql.query(SUMMARIES, &[Parameter::Text(group)]).await?;
    let summary = |mut row: Row| {
        Ok(Summary {
            account: account(Arc::clone(group), &mut row)?,
            has_records: row.take()?,
            ranges: number(&mut row)?,
            end: row
                .take::<Option<i64>>()?
                .map(|last| last.cast_unsigned() + 1),
        })
    };
    rows.into_iter().map(summary).collect()
}

/// The time of the database, and that at which a worker of another cluster has last written a row of the group.
pub(super) async fn last_foreign_write(
    sql: &mut dyn Sql,
    group: &str,
    cluster: &[u8],
) -> Result<(i64, Option<i64>)> {
    let parameters = [Parameter::Text(group), Parameter::Bytes(Some(cluster))];
    let mut row = only(sql.query(OTHER_CLUSTER, &parameters).await?)?;
    Ok((row.take()?, row.take()?))
}

/// Some spans that have not changed for 30 days, of this group or of any group of this cluster.
pub(super) async fn old_spans(
    sql: &mut dyn Sql,
    group: &str,
    cluster: &[u8],
) -> Result<Vec<(Account, Span)>> {
    let parameters = [
        Parameter::Text(group),
        Parameter::Bytes(Some(cluster)),
        int(PAGE as u64),
    ];
    let old = |mut row: Row| {
        let group = row.take::<String>()?.into();
        Ok((account(group, &mut row)?, span(&mut row)?))
    };
    sql.query(OLD, &parameters)
        .await?
        .into_iter()
        .map(old)
        .collect()
}

/// The columns that identify spans within their account.
struct Keys {
    kinds: Vec<&'static str>,
    numbers: [Vec<i64>; 4],
}

impl Keys {
    fn of(spans: &[Span]) -> Self {
        let column =
            |of: fn(&Span) -> u64| spans.iter().map(|span| of(span).cast_signed()).collect();
        let name = |span: &Span| match span.kind {
            Kind::Record => "record",
            Kind::Range => "range",
            Kind::Lost => "lost",
            Kind::Missing => "missing",
        };
        Self {
            kinds: spans.iter().map(name).collect(),
            numbers: [
                column(|span| span.last.offset),
                column(|span| span.last.broker_time_ms),
                column(|span| span.last.crc.unwrap_or(0).into()),
                column(|span| span.first_offset),
            ],
        }
    }

    fn parameters(&self) -> [Parameter<'_>; 5] {
        let [last, time, checksum, first] = self.numbers.each_ref().map(|it| Parameter::Ints(it));
        [Parameter::Texts(&self.kinds), last, time, checksum, first]
    }
}

fn int(value: u64) -> Parameter<'static> {
    Parameter::Int(Some(value.cast_signed()))
}

pub(super) fn only(mut rows: Vec<Row>) -> Result<Row> {
    rows.pop()
        .ok_or_else(|| Error::database("a statement has returned no row"))
}

fn number<T: TryFrom<i64>>(row: &mut Row) -> Result<T> {
    let invalid = |_| Error::Setup("the table qute_handled has a number out of range".into());
    T::try_from(row.take()?).map_err(invalid)
}

fn account(group: Arc<str>, row: &mut Row) -> Result<Account> {
    Ok(Account {
        group,
        topic: row.take::<String>()?.into(),
        partition: number(row)?,
    })
}

fn span(row: &mut Row) -> Result<Span> {
    Ok(Span {
        kind: match row.take::<String>()?.as_str() {
            "record" => Kind::Record,
            "range" => Kind::Range,
            "missing" => Kind::Missing,
            _ => Kind::Lost,
        },
        first_offset: number(row)?,
        last: Fingerprint::new(number(row)?, number(row)?, Some(number(row)?)),
        landmarks: decode(row.take()?),
        closed_below: number(row)?,
    })
}

/// Each landmark is an offset and a broker time of eight bytes, and a checksum of four, all big-endian.
fn encode(landmarks: &[Fingerprint]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for landmark in landmarks {
        bytes.put_u64(landmark.offset);
        bytes.put_u64(landmark.broker_time_ms);
        bytes.put_u32(landmark.crc.unwrap_or(0));
    }
    bytes
}

fn decode(bytes: Bytes) -> Vec<Fingerprint> {
    let landmark = |mut it: &[u8]| Fingerprint::new(it.get_u64(), it.get_u64(), Some(it.get_u32()));
    bytes.chunks_exact(20).map(landmark).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn landmarks_have_fixed_bytes() {
        let landmarks = [Fingerprint::new(1, 0x0203, Some(4))];
        let bytes = b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\x02\x03\0\0\0\x04";
        assert_eq!(encode(&landmarks), bytes);
        assert_eq!(decode(Bytes::from_static(bytes)), landmarks);
    }
}
