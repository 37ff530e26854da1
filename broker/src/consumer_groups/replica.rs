//! One open replica of a `__groups` partition: commands in, the applied state to read.
//!
//! Owns the group's handle and the view of the applied state. Runs no task: the coordinators follow
//! [`Replicas`] and run their own.
//!
//! S18: only a leader that has applied the first entry of its own term serves; only one that has
//! confirmed itself by ReadIndex speaks about what is committed, or acknowledges heartbeats (S26).

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use prost::Message as _;
use qute_proto::ids::{PartitionId, TopicId};
use qute_proto::internal::{GroupsCommand, GroupsReply, groups_command::Command};
use tokio_util::sync::CancellationToken;

use super::machine::{GroupsMachine, GroupsState};
use crate::clock::Clock;
use crate::replicas::{Prepared, Service};
use qute_raft::{LogUse, RaftReplica, Refused, SNAPSHOT_BYTES_MAX};

/// How long a command may take to be applied.
const COMMAND_WITHIN: Duration = Duration::from_secs(5);

/// A whole state travels to a replica that has fallen far behind in one message between brokers: it
/// must not outgrow it ([`SNAPSHOT_BYTES_MAX`]). Counted is what the groups of the partition take in
/// memory, which is more than their checkpoint has.
const STATE_BYTES_MAX: usize = 56 << 20;
/// What is new to the state is refused earlier, so that groups that are at work go on.
pub(super) const STATE_BYTES_NEW_MAX: usize = 40 << 20;
const _: () =
    assert!(STATE_BYTES_NEW_MAX < STATE_BYTES_MAX && STATE_BYTES_MAX < SNAPSHOT_BYTES_MAX);

/// Up to which size of the state a command is taken; `None`: always, as it frees something or ends
/// a claim.
fn state_bytes_max(command: &Command) -> Option<usize> {
    match command {
        // Only workers can make a queue smaller.
        Command::Join(it) if it.join.as_ref().is_some_and(|it| it.queue) => Some(STATE_BYTES_MAX),
        Command::ControlJobs(it) => it
            .request
            .as_ref()
            .filter(|it| !it.restored.is_empty())
            .map(|_| STATE_BYTES_NEW_MAX),
        Command::Join(_) | Command::RecordTasks(_) => Some(STATE_BYTES_NEW_MAX),
        Command::Commit(commit) => {
            let by_member = commit
                .request
                .as_ref()
                .is_some_and(|it| !it.member_id.is_empty());
            Some(if by_member {
                STATE_BYTES_MAX
            } else {
                STATE_BYTES_NEW_MAX
            })
        }
        Command::Subscribe(_)
        | Command::Publish(_)
        | Command::Reset(_)
        | Command::WriteEntries(_) => Some(STATE_BYTES_MAX),
        // An exchange has a limit of its own for new records.
        Command::Exchange(_)
        | Command::Leave(_)
        | Command::Expire(_)
        | Command::Release(_)
        | Command::Remove(_)
        | Command::Sweep(_)
        | Command::SelectiveSweep(_)
        | Command::ForgetTask(_)
        | Command::ForgetTopics(_) => None,
    }
}

/// Why a replica did not do what was asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The replica refused.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The groups of the partition take as much as they may. Nothing was written.
    #[error(
        "the groups of this `__groups` partition take {bytes} bytes, of {bytes_max} at most: delete \
         groups that are no longer needed, or commit shorter metadata"
    )]
    StateFull {
        /// What they take.
        bytes: usize,
        /// The limit for this command.
        bytes_max: usize,
    },
    /// An answer that this version does not understand.
    #[error("the reply can't be read: {0}")]
    Malformed(String),
}

/// See the module.
pub struct GroupReplica {
    group: RaftReplica,
    state: GroupsState,
    clock: Arc<dyn Clock>,
    closed: CancellationToken,
}

/// The partition of `__groups` with that number.
#[must_use]
pub fn partition_id(number: u32) -> PartitionId {
    PartitionId {
        topic: TopicId::GROUPS,
        partition: number,
    }
}

impl Service for GroupReplica {
    fn shutdown(&self) -> BoxFuture<'_, ()> {
        self.closed.cancel();
        Box::pin(std::future::ready(()))
    }
}

impl GroupReplica {
    /// What a replica of `__groups` needs to open.
    #[must_use]
    pub fn prepare(clock: &Arc<dyn Clock>) -> Prepared {
        let (machine, state) = GroupsMachine::new();
        let clock = Arc::clone(clock);
        Prepared {
            state_machine: Box::new(machine),
            log_use: LogUse::Commands,
            serve: Box::new(move |raft| Arc::new(Self::new(raft, state, clock))),
        }
    }

    fn new(group: RaftReplica, state: GroupsState, clock: Arc<dyn Clock>) -> Self {
        Self {
            group,
            state,
            clock,
            closed: CancellationToken::new(),
        }
    }

    /// Of which partition of `__groups`.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.group.id().partition
    }

    /// The Raft group, for watches of leadership and of what is applied.
    #[must_use]
    pub fn group(&self) -> &RaftReplica {
        &self.group
    }

    /// The applied state.
    #[must_use]
    pub fn state(&self) -> &GroupsState {
        &self.state
    }

    /// The term in which this replica serves: it leads, and has applied the first entry of its own
    /// term.
    #[must_use]
    pub fn serving(&self) -> Option<u64> {
        self.group.serving()
    }

    /// Ends when the replica is closed.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn closed(&self) {
        self.closed.cancelled().await;
    }

    /// A ReadIndex round begun after the call (S18, S26): this replica leads, and everything
    /// committed before the call is in [`state`](Self::state). Returns the term it leads in.
    ///
    /// # Errors
    /// [`Refused::NotLeader`], [`Refused::NotReady`] without a quorum in time, [`Refused::Stopped`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn confirm(&self, wait_max: Duration) -> Result<u64, Refused> {
        let asked = tokio::time::Instant::now();
        let term = self.group.confirm_serving(wait_max).await?;
        self.group.assert_confirmed(term, asked);
        Ok(term)
    }

    /// Proposes a command in the term that this replica serves in, and waits until it is applied.
    /// Returns the state machine's answer and the Raft index of the command. A refusal by the state
    /// machine is an answer.
    ///
    /// # Errors
    /// See [`Error`]: [`Refused::OutcomeUnknown`] once submitted, else nothing was written.
    ///
    /// # Cancel safety
    /// A dropped call may have submitted the command.
    #[cfg(test)]
    pub async fn command(&self, command: Command) -> Result<(GroupsReply, u64), Error> {
        let term = self.serving().ok_or(Refused::NotLeader(None))?;
        self.command_in(term, command).await
    }

    /// The same in exactly the term `term`: not if another leader has been in between, of whose
    /// entries the caller does not know.
    ///
    /// # Errors
    /// As [`command`](Self::command).
    ///
    /// # Cancel safety
    /// A dropped call may have submitted the command.
    pub async fn command_in(
        &self,
        term: u64,
        command: Command,
    ) -> Result<(GroupsReply, u64), Error> {
        if let Some(bytes_max) = state_bytes_max(&command) {
            let bytes = self.state.read(|groups| groups.totals().bytes);
            if bytes > bytes_max {
                return Err(Error::StateFull { bytes, bytes_max });
            }
        }
        let command = GroupsCommand {
            command: Some(command),
        };
        let bytes = command.encode_to_vec().into();
        let applied = self
            .group
            .command(bytes, self.clock.now_ms(), Some(term), COMMAND_WITHIN)
            .await?;
        let reply = GroupsReply::decode(applied.reply)
            .map_err(|error| Error::Malformed(error.to_string()))?;
        Ok((reply, applied.index))
    }
}

#[cfg(test)]
mod tests {
    use qute_proto::internal::{
        CommitClaims, ControlJobs, ExchangeLoans, JoinMember, LeaveMember, ReleaseClaims,
    };
    use qute_proto::v1::{CommitOffsetsRequest, ControlQueueRequest, Jobs, Join};

    use super::*;

    fn commit(member: &'static [u8]) -> Command {
        Command::Commit(CommitClaims {
            request: Some(CommitOffsetsRequest {
                member_id: member.into(),
                ..CommitOffsetsRequest::default()
            }),
        })
    }

    #[test]
    fn state_that_is_nearly_full_takes_what_shrinks_a_queue_and_no_restored_jobs() {
        let worker = Command::Join(JoinMember {
            join: Some(Join {
                queue: true,
                ..Join::default()
            }),
            ..JoinMember::default()
        });
        assert_eq!(state_bytes_max(&worker), Some(STATE_BYTES_MAX));
        let exchange = Command::Exchange(ExchangeLoans::default());
        assert_eq!(state_bytes_max(&exchange), None);
        for (restored, bytes_max) in [
            (Vec::new(), None),
            (vec![Jobs::default()], Some(STATE_BYTES_NEW_MAX)),
        ] {
            let control = Command::ControlJobs(ControlJobs {
                request: Some(ControlQueueRequest {
                    restored,
                    ..ControlQueueRequest::default()
                }),
                now_ms: 0,
            });
            assert_eq!(state_bytes_max(&control), bytes_max);
        }
    }

    #[test]
    fn state_that_is_nearly_full_takes_nothing_new_and_always_what_ends_a_claim() {
        let join = Command::Join(JoinMember::default());
        assert_eq!(state_bytes_max(&join), Some(STATE_BYTES_NEW_MAX));
        assert_eq!(state_bytes_max(&commit(b"")), Some(STATE_BYTES_NEW_MAX));
        assert_eq!(state_bytes_max(&commit(b"member")), Some(STATE_BYTES_MAX));
        // S27: a claim ends with its final offset, whatever there is.
        let release = Command::Release(ReleaseClaims::default());
        assert_eq!(state_bytes_max(&release), None);
        assert_eq!(
            state_bytes_max(&Command::Leave(LeaveMember::default())),
            None
        );
    }
}
