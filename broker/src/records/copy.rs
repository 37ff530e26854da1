//! Fills a new partition with batches that keep their offsets and broker times (S39, ADR 30).
//!
//! Each call can be repeated, also at a new leader. Each fails with [`Error::Conflict`] if the log does not fit it, and only after
//! the leader has confirmed itself (S18).

use std::collections::VecDeque;

use qute_proto::batch::BatchHeader;
use qute_proto::v1::FetchedBatch;
use qute_raft::Refused;

use super::append_queue::{Appended, Condition, PendingAppend};
use super::error::Error;
use super::machine::{CopyState, RecordsCommand};
use super::replica::{CONFIRM_WITHIN, Replica};

impl Replica {
    /// As of the last applied entry.
    #[must_use]
    pub fn copy_state(&self) -> CopyState {
        self.state.copy_state()
    }

    /// Whether this replica refuses ordinary batches as the leader of `term`.
    #[must_use]
    pub fn is_copying(&self, term: u64) -> bool {
        self.append_queue
            .copy_fence
            .lock()
            .is_copying(self.copy_state(), term)
    }

    /// From here on, the partition takes only copied batches.
    pub async fn begin_copy(&self) -> Result<(), Error> {
        let term = self.confirm(CONFIRM_WITHIN).await?.leader_epoch;
        if self.close_copy_fence(term, CopyState::Possible) {
            self.command_in(term, RecordsCommand::BeginCopy).await?;
        }
        self.require(self.copy_state() == CopyState::Running)
    }

    /// Stores those of the batches that the log lacks, and passes each of these to `on_stored`.
    pub async fn copy(
        &self,
        batches: &[FetchedBatch],
        on_stored: &(dyn Fn(&FetchedBatch, Appended) + Sync),
    ) -> Result<(), Error> {
        check_consecutive(batches)?;
        loop {
            let end = self.confirm(CONFIRM_WITHIN).await?.bounds.high_watermark.0;
            let (known, new) = batches.split_at(batches.partition_point(|it| it.base_offset < end));
            if let Some(last) = known.last() {
                qute_env::reached("records.copy_repeated");
                let stored = self.batch_at(last.base_offset).await?;
                let expected = (last.base_offset, header(last)?.crc);
                self.require(stored.is_some_and(|it| (it.base_offset, it.crc) == expected))?;
            }
            self.require(self.copy_state() == CopyState::Running)?;
            match self.append_copied(new, on_stored).await {
                // The batches of an earlier attempt were still in flight.
                Err(Error::Conflict { actual }) if actual > end => {}
                result => return result,
            }
        }
    }

    /// Opens the partition to other writers, and lets its copied records age from now on. Without a copy, it only checks that the
    /// log reaches `end`.
    pub async fn end_copy(&self, end: u64) -> Result<(), Error> {
        let confirmed = self.confirm(CONFIRM_WITHIN).await?;
        self.require(confirmed.bounds.high_watermark.0 >= end)?;
        let term = confirmed.leader_epoch;
        if self.close_copy_fence(term, CopyState::Running)
            || matches!(self.copy_state(), CopyState::Ended { .. })
        {
            self.command_in(term, RecordsCommand::EndCopy).await?;
        }
        Ok(())
    }

    /// Keeps as many batches in flight as the append queue takes.
    async fn append_copied(
        &self,
        batches: &[FetchedBatch],
        on_stored: &(dyn Fn(&FetchedBatch, Appended) + Sync),
    ) -> Result<(), Error> {
        let mut pending = VecDeque::<PendingAppend>::new();
        for (number, oldest) in batches.iter().enumerate() {
            while let Some(next) = batches.get(number + pending.len()) {
                let condition = Condition::Copied {
                    offset: next.base_offset,
                    time_ms: next.broker_time_ms,
                };
                match self.submit_if(next.batch.clone(), condition, 0) {
                    Ok(append) => pending.push_back(append),
                    Err(Error::Refused(Refused::Busy)) => break,
                    Err(error) => return Err(error),
                }
            }
            let appended = pending.pop_front().ok_or(Refused::Busy)?.await?;
            on_stored(oldest, appended);
        }
        Ok(())
    }

    fn close_copy_fence(&self, term: u64, state: CopyState) -> bool {
        self.append_queue
            .copy_fence
            .lock()
            .close(term, state, &self.state)
    }

    fn require(&self, fits: bool) -> Result<(), Error> {
        let actual = self.bounds().high_watermark.0;
        fits.then_some(()).ok_or(Error::Conflict { actual })
    }
}

fn header(batch: &FetchedBatch) -> Result<BatchHeader, Error> {
    BatchHeader::parse(&batch.batch).map_err(|error| Error::Corrupt(error.to_string()))
}

fn check_consecutive(batches: &[FetchedBatch]) -> Result<(), Error> {
    for (batch, next) in batches.iter().zip(batches.iter().skip(1)) {
        let end = batch
            .base_offset
            .saturating_add(header(batch)?.record_count.into());
        if end != next.base_offset {
            return Err(Error::InvalidCopy(format!(
                "a batch ends at offset {end}, and the next one begins at {}",
                next.base_offset
            )));
        }
    }
    Ok(())
}
