//! Writing to a group takes two steps, because only the second one can leave an entry in the log.
//!
//! ```text
//!   admit(bytes) ---> Admission ---> propose(..) ---> Proposal ---> Applied
//!   limits the bytes in flight       order of calls    waits for     committed and
//!   and reserves disk space (S4)     = order of log    the result    applied
//! ```

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::ClientWriteResult;
use qute_env::Threshold;
use qute_log::{LogEntry, NoRoom, Reservation};
use tokio::sync::oneshot;

use super::handle::RaftReplica;
use super::refused::Refused;
use crate::types::{Admission, Applied, ENTRY_BYTES_MAX, Entry, Responder, TypeConfig};

/// The bytes of all proposals of one group that are admitted and not yet applied.
pub const IN_FLIGHT_BYTES_MAX: Threshold<usize> =
    Threshold::new("raft.proposal_bytes_max", 16 << 20, &[4 << 10, 64 << 10]);

/// Waits for the result of a submitted entry.
///
/// # Cancel safety
/// Dropping it does not cancel the entry.
#[must_use = "the entry may fail"]
pub struct Proposal {
    answer: oneshot::Receiver<ClientWriteResult<TypeConfig>>,
}

impl Future for Proposal {
    type Output = Result<Applied, Refused>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.answer)
            .poll(context)
            .map(|answer| match answer {
                Ok(Ok(response)) => Ok(response.data),
                Ok(Err(error)) => Err(error.into()),
                Err(_stopped) => Err(Refused::OutcomeUnknown),
            })
    }
}

impl RaftReplica {
    /// Asks for the permission to propose a batch of `bytes`, without waiting.
    ///
    /// # Errors
    /// [`Refused::Busy`], [`Refused::StorageFull`], [`Refused::TooLarge`].
    pub fn try_admit(&self, bytes: usize) -> Result<Admission, Refused> {
        let permits = permits(bytes)?;
        let in_flight = Arc::clone(&self.inner.in_flight)
            .try_acquire_many_owned(permits)
            .map_err(|_| Refused::Busy)?;
        Ok(Admission {
            bytes,
            _in_flight: in_flight,
            _space: Some(self.reserve(bytes)?),
        })
    }

    /// Asks for the permission to propose a batch of `bytes`, and waits while too many bytes are in
    /// flight. Without a quorum the wait does not end, so it needs a deadline.
    ///
    /// # Errors
    /// As [`try_admit`](Self::try_admit), but for `Busy`.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn admit(&self, bytes: usize) -> Result<Admission, Refused> {
        let admission = self.admit_command(bytes).await?;
        Ok(Admission {
            _space: Some(self.reserve(bytes)?),
            ..admission
        })
    }

    /// Asks for the permission to propose a command of `bytes`. Commands are few and small, and freeing
    /// space needs some of them, so they may use the disk reserve.
    ///
    /// # Errors
    /// As [`admit`](Self::admit), but for `StorageFull`.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn admit_command(&self, bytes: usize) -> Result<Admission, Refused> {
        let permits = permits(bytes)?;
        let in_flight = Arc::clone(&self.inner.in_flight)
            .acquire_many_owned(permits)
            .await
            .map_err(|_| Refused::Stopped)?;
        Ok(Admission {
            bytes,
            _in_flight: in_flight,
            _space: None,
        })
    }

    // S4: space is reserved before a batch is proposed.
    fn reserve(&self, bytes: usize) -> Result<Reservation, Refused> {
        let reserved = self.inner.log.reserve(bytes as u64);
        reserved.map_err(|no_room| match no_room {
            NoRoom::Full(_) => Refused::StorageFull,
            NoRoom::Unsynced { .. } => Refused::Busy,
        })
    }

    /// Submits an entry. The order of calls is the order in the log.
    ///
    /// With `term`, only if this replica leads in exactly that term (S11).
    ///
    /// # Errors
    /// [`Refused`]. Nothing was submitted; later errors come from the [`Proposal`].
    pub fn propose(
        &self,
        admission: Admission,
        entry: LogEntry,
        term: Option<u64>,
    ) -> Result<Proposal, Refused> {
        if entry.payload.len() > admission.bytes {
            return Err(Refused::TooLarge);
        }
        let (responder, answer) = Responder::new(Some(admission));
        let mut write = self.inner.raft.write(Entry(entry)).responder(responder);
        if let Some(term) = term {
            write = write.with_leader(term);
        }
        // One poll either submits the entry or shows that Raft's channel is full. It is
        // unconstrained, because a task without budget also gets "pending".
        match tokio::task::unconstrained(write.into_future()).now_or_never() {
            Some(Ok(())) => Ok(Proposal { answer }),
            Some(Err(_fatal)) => Err(Refused::Stopped),
            None if self.inner.raft.server_metrics().borrow_watched().state
                == openraft::ServerState::Shutdown =>
            {
                Err(Refused::Stopped)
            }
            None => Err(Refused::Busy),
        }
    }

    /// Completes when Raft has processed all proposals that were submitted before the call. Raft
    /// answers a refused proposal at once, but an accepted one only when it is applied: those
    /// without an answer by then are in the log.
    ///
    /// # Errors
    /// [`Refused::Stopped`].
    pub fn processed(&self) -> impl Future<Output = Result<(), Refused>> + Send + 'static {
        let raft = self.inner.raft.clone();
        async move {
            let answered = raft.with_raft_state(|_| ()).await;
            answered.map_err(|_| Refused::Stopped)
        }
    }

    /// Proposes a command and waits until it is applied: admit, propose, wait.
    ///
    /// S15: if the leader's lease has expired, this confirms the leader and proposes once more.
    ///
    /// # Errors
    /// [`Refused`]; after `deadline` the outcome is unknown.
    ///
    /// # Cancel safety
    /// A dropped call may have submitted the command.
    pub async fn command(
        &self,
        command: Bytes,
        broker_time_ms: u64,
        term: Option<u64>,
        deadline: Duration,
    ) -> Result<Applied, Refused> {
        let attempt = || self.command_once(command.clone(), broker_time_ms, term);
        let decided = async {
            match attempt().await {
                Err(Refused::NotReady) => {
                    // If this fails, the second attempt fails as well.
                    let _ = self.confirm(deadline / 2).await;
                    attempt().await
                }
                outcome => outcome,
            }
        };
        tokio::time::timeout(deadline, decided)
            .await
            .unwrap_or(Err(Refused::OutcomeUnknown))
    }

    async fn command_once(
        &self,
        command: Bytes,
        broker_time_ms: u64,
        term: Option<u64>,
    ) -> Result<Applied, Refused> {
        let admission = self.admit_command(command.len()).await?;
        self.propose(admission, LogEntry::command(command, broker_time_ms), term)?
            .await
    }
}

fn permits(bytes: usize) -> Result<u32, Refused> {
    if bytes > ENTRY_BYTES_MAX {
        return Err(Refused::TooLarge);
    }
    // Empty entries count as one byte, so that their number is limited, too. One above the limit is in flight alone.
    u32::try_from(bytes.clamp(1, IN_FLIGHT_BYTES_MAX.get())).map_err(|_| Refused::TooLarge)
}
