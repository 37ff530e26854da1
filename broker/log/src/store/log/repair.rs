//! Repairs closed segments while their log is open (S7).

use super::Log;
use crate::error::Error;
use crate::log::repair::{Repair, RepairPlan};
use crate::types::LogPosition;

impl Log {
    /// Whether a read has found damage that is not repaired yet.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        !self.core.damaged.lock().is_empty()
    }

    /// Begins to rebuild a segment in which a read has found damage. `None`: there is none. Blocks on files.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the segment is in use: only a log that is closed can be repaired then.
    pub fn begin_repair(&self) -> Result<Option<Repair>, Error> {
        let core = &self.core;
        let Some(base) = core.damaged.lock().first().copied() else {
            return Ok(None);
        };
        let plan = {
            let state = core.state.lock();
            let mut segments = state
                .segments
                .iter()
                .skip_while(|it| it.base_index() < base);
            let (segment, successor) = (segments.next(), segments.next());
            match (segment, successor) {
                (Some(segment), _) if segment.base_index() > base => None,
                (Some(segment), Some(successor)) => {
                    let end = segment.end();
                    let before = segment.base_index().checked_sub(1);
                    let position = |index| {
                        Some(LogPosition {
                            term: state.term_at(index)?,
                            index,
                        })
                    };
                    Some(RepairPlan {
                        path: segment.path.clone(),
                        header: segment.header,
                        end_index: successor.base_index(),
                        before: before.and_then(position),
                        last: successor.base_index().checked_sub(1).and_then(position),
                        flush_batch: end.flush_batch,
                    })
                }
                _ => {
                    return Err(Error::Conflict {
                        replica: core.key,
                        reason: "its segment in use is damaged",
                    });
                }
            }
        };
        let Some(plan) = plan else {
            // It was purged.
            core.damaged.lock().remove(&base);
            return self.begin_repair();
        };
        Repair::begin(&core.disk, core.key, plan, &|_, _| false).map(Some)
    }

    /// Puts a rebuilt segment in place of the damaged one. Blocks on files.
    ///
    /// # Errors
    /// [`Error::Conflict`] if somebody may write to the segment, and what the file system reports.
    pub fn finish_repair(&self, mut repair: Repair) -> Result<(), Error> {
        repair.sync()?;
        let core = &self.core;
        let base = repair.plan.header.base_index;
        let segment = {
            let state = core.state.lock();
            let mut segments = state.segments.iter();
            segments.find(|it| it.base_index() == base).cloned()
        };
        // It may have been purged meanwhile.
        let is_exchanged = match segment {
            Some(segment) => segment.exchange(&core.files, || repair.publish())?,
            None => true,
        };
        if !is_exchanged {
            return Err(Error::Conflict {
                replica: core.key,
                reason: "its segment is in use",
            });
        }
        core.damaged.lock().remove(&base);
        Ok(())
    }
}
