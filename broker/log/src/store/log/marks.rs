//! Votes, and marks of how far the log is committed.

use std::sync::atomic::Ordering;

use tokio::sync::oneshot;

use super::{Answer, Log, answer};
use crate::error::Error;
use crate::format::meta_record::MetaRecord;
use crate::types::{LogPosition, VoteRecord};
use crate::write::queue::{LogOp, MetaWrite};

impl Log {
    /// Makes a vote durable, after everything appended before it (S5).
    ///
    /// # Cancel safety
    /// A dropped future does not stop the vote from being saved.
    ///
    /// # Errors
    /// When the log or the meta log has failed (S4): the vote must not be given then.
    pub async fn save_vote(&self, vote: VoteRecord) -> Result<(), Error> {
        self.core.check()?;
        let receiver = {
            let mut state = self.core.state.lock();
            state.vote = Some(vote);
            self.mark(MetaRecord::Vote(self.core.key, vote))?
        };
        answer(receiver).await
    }

    /// The vote saved last.
    #[must_use]
    pub fn vote(&self) -> Option<VoteRecord> {
        self.core.state.lock().vote
    }

    /// Notes what is known to be committed. It is written later, without a sync. Never ahead of what
    /// is synced here (S1): a mark beyond is lowered.
    pub fn save_committed(&self, position: LogPosition) {
        let core = &self.core;
        let synced_end = core.synced_end.load(Ordering::Acquire);
        let mut state = core.state.lock();
        let Some(index) = synced_end
            .checked_sub(1)
            .map(|last| last.min(position.index))
        else {
            return;
        };
        let Some(term) = state.term_at(index) else {
            return;
        };
        let position = LogPosition { term, index };
        if state.committed.is_none_or(|before| before.index < index) {
            state.committed = Some(position);
            self.queue.commit(core.key, position);
        }
    }

    /// The commit mark; at most what is synced.
    #[must_use]
    pub fn committed(&self) -> Option<LogPosition> {
        self.core.state.lock().committed
    }

    pub(super) fn mark(&self, record: MetaRecord) -> Result<Answer, Error> {
        let (done, receiver) = oneshot::channel();
        let mark = LogOp::Mark(MetaWrite {
            records: vec![record],
            done: Box::new(move |outcome| {
                // The caller may no longer wait.
                let _ = done.send(outcome);
            }),
        });
        self.queue.log(&self.core, mark)?;
        Ok(receiver)
    }
}
