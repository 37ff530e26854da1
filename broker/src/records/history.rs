//! Whether the log still has what a reader has seen, and where the histories part if it does not (S38, ADR 30).

use std::time::Duration;

use qute_proto::batch::BatchHeader;
use qute_proto::ids::Offset;
use qute_proto::v1::{self, Fingerprint, HistoryCheck};
use qute_raft::{Refused, recovered_tail};

use super::error::Error;
use super::machine::CopyState;
use super::replica::{ConfirmedBounds, Replica};

/// How the log relates to what a reader has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum History {
    /// Nothing shows a loss.
    Continues(HistoryCheck),
    /// The log has lost it.
    Forked(v1::Fork),
}

#[derive(Clone, Copy)]
pub(super) struct StoredBatch {
    pub(super) base_offset: u64,
    term: u64,
    time_ms: u64,
    pub(super) crc: u32,
}

fn read_batch(log: &qute_log::Log, offset: u64) -> Result<Option<StoredBatch>, qute_log::Error> {
    let entries = log.read_offsets(offset, offset.saturating_add(1), 1)?;
    Ok(entries.first().and_then(|entry| {
        Some(StoredBatch {
            base_offset: entry.base_offset,
            term: entry.term,
            time_ms: entry.time_ms,
            crc: BatchHeader::parse(&entry.payload).ok()?.crc,
        })
    }))
}

impl Replica {
    /// Of the record before `next`, which is at most the high watermark. `None` at offset 0.
    ///
    /// # Errors
    /// [`Error::Failed`], [`Refused::Damaged`].
    pub async fn fingerprint_before(&self, next: Offset) -> Result<Option<Fingerprint>, Error> {
        let Some(offset) = next.0.checked_sub(1) else {
            return Ok(None);
        };
        Ok(Some(match self.batch_at(offset).await? {
            Some(batch) => Fingerprint::new(offset, batch.time_ms, Some(batch.crc)),
            None => Fingerprint::upper_bound(offset, self.log.last_time_ms()),
        }))
    }

    /// Compares with what this replica has applied. `None`: it has another record there, or none yet.
    ///
    /// # Errors
    /// [`Error::Failed`].
    pub async fn compare(&self, seen: Option<Fingerprint>) -> Result<Option<HistoryCheck>, Error> {
        let Some(seen) = seen else {
            return Ok(Some(HistoryCheck::Unspecified));
        };
        if seen.offset >= self.bounds().high_watermark.0 {
            return Ok(None);
        }
        Ok(match self.batch_at(seen.offset).await? {
            Some(batch) => seen
                .matches(batch.time_ms, batch.crc)
                .then_some(HistoryCheck::Passed),
            None => Some(HistoryCheck::Unverifiable),
        })
    }

    /// S18: only a leader that has confirmed itself reports a fork.
    ///
    /// # Errors
    /// As [`Replica::confirm`] and [`Replica::read`].
    pub async fn check_history(
        &self,
        seen: Option<Fingerprint>,
        wait_max: Duration,
    ) -> Result<History, Error> {
        match (self.compare(seen).await?, seen) {
            // Boxed, because this is rare and each subscription would carry its size.
            (None, Some(seen)) => Box::pin(self.confirm_fork(seen, wait_max)).await,
            (check, _) => Ok(History::Continues(check.unwrap_or_default())),
        }
    }

    async fn confirm_fork(&self, seen: Fingerprint, wait_max: Duration) -> Result<History, Error> {
        let confirmed = self.confirm(wait_max).await?;
        if let Some(check) = self.compare(Some(seen)).await? {
            return Ok(History::Continues(check));
        }
        qute_env::reached("records.fork");
        let bounds = confirmed.bounds;
        let by_time = self.fork_by_time(seen, confirmed).await?;
        let offset = Offset(by_time.unwrap_or(0)).max(bounds.log_start);
        Ok(History::Forked(v1::Fork {
            offset: offset.0,
            previous: self.fingerprint_before(offset).await?,
            bounds: Some(v1::OffsetBounds {
                log_start_offset: bounds.log_start.0,
                high_watermark: bounds.high_watermark.0,
            }),
        }))
    }

    /// The first record that is as new as the lost one, or that the recovery may have committed.
    /// `None` if records that were written after the loss can be older.
    async fn fork_by_time(
        &self,
        lost: Fingerprint,
        confirmed: ConfirmedBounds,
    ) -> Result<Option<u64>, Error> {
        let (end, time_ms) = (confirmed.bounds.high_watermark.0, lost.broker_time_ms);
        let first_since = |time_ms| self.blocking(move |log| log.offset_at_time(time_ms, end));
        let fork = first_since(time_ms).await?.unwrap_or(end);
        let is_clock_behind = fork == end && self.clock.now_ms() < time_ms;
        if fork == 0 || fork > lost.offset || is_clock_behind {
            return Ok(None);
        }
        let newer = first_since(time_ms.saturating_add(1)).await?;
        // S39: what a copy lacks was lost before its end.
        if let CopyState::Ended { offset, .. } = self.copy_state()
            && (fork..=newer.unwrap_or(end)).contains(&offset.0)
        {
            return Ok(Some(fork));
        }
        // Every other loss is followed by an election, which has to lie between the older records and the newer ones.
        let older_term = self.batch_at(fork - 1).await?.map(|it| it.term);
        let newer_term = match newer {
            Some(newer) => self.batch_at(newer).await?.map(|it| it.term),
            None => Some(confirmed.leader_epoch),
        };
        let Some(term) = older_term.filter(|_| older_term < newer_term) else {
            return Ok(None);
        };
        let tail = self.blocking(move |log| recovered_tail(log, term)).await?;
        Ok(Some(tail.map_or(fork, |tail| tail.min(fork))))
    }

    /// Also below the log start, until its segment is purged. Damage that nobody can repair must not stop those who read behind it.
    pub(super) async fn batch_at(&self, offset: u64) -> Result<Option<StoredBatch>, Error> {
        if self.log.is_cached(offset)
            && let Ok(cached) = read_batch(&self.log, offset)
        {
            return Ok(cached);
        }
        let known = self.last_checked.lock().filter(|(at, _)| *at == offset);
        if let Some((_, batch)) = known {
            return Ok(Some(batch));
        }
        let is_committed = offset < self.bounds().high_watermark.0;
        let read = match self.blocking(move |log| read_batch(log, offset)).await {
            Err(Error::Refused(Refused::Damaged)) if self.group().voters().len() == 1 => None,
            read => read?,
        };
        if let Some(batch) = read.filter(|_| is_committed) {
            let mut last = self.last_checked.lock();
            if last.is_none_or(|(at, _)| at < offset) {
                *last = Some((offset, batch));
            }
        }
        Ok(read)
    }
}
