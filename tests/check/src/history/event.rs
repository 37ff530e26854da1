//! The events of a history.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use qute_client::{ErrorKind, Position, TopicPartition, Topics};

use super::crew::{Crew, DEAD_LETTERS, Job, JobEnd, is_foreign};

/// How often a program looks at its sessions and claims.
pub(crate) const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// The checkers append this to the name of a topic that was created again.
pub(crate) const AGAIN: char = '+';

/// The name of a topic, a group or a program. A program runs once, and has one producer or consumer at most.
pub type Name = Arc<str>;

#[derive(Clone, Debug)]
pub enum Event {
    ChangeBegan(ChangeId, Change),
    ChangeEnded(ChangeId, Outcome),
    CallBegan {
        id: u32,
        program: Name,
        name: &'static str,
        limit: Duration,
    },
    CallEnded(u32),
    Frozen(Name),
    Thawed(Name),
    /// The program is about to close.
    Stopping(Name),
    /// Its consumer has closed, and has confirmed the last commit.
    Closed(Name),
    /// Its member has lost a session since it last looked.
    SessionLost(Name),
    /// Its client has this call timeout.
    Connected(Name, Duration),
    /// It takes its records by `run`, whose handlers begin in any order, and a moment after the client has let them.
    UsesRun(Name),
    /// Its client has waited for the index at which this topic was created again.
    Informed(Name, Name),
    /// Each broker has applied the deletion of this topic, or has been down since.
    DeletionKnown(Name),
    /// Its client knows so many partitions of the topic, or without a topic, this index of `__cluster`.
    Viewed {
        program: Name,
        topic: Option<Name>,
        reach: u64,
    },
    /// A leader has answered that the partition ends here.
    Listed {
        program: Name,
        place: TopicPartition,
        end: u64,
        asked: Duration,
    },
    /// A member has this claim, and has acknowledged everything below an offset.
    Held {
        program: Name,
        place: TopicPartition,
        epoch: u64,
        acknowledged: u64,
    },
    /// The program has ended or was killed.
    Exited(Name),
    /// The program's client, producer or consumer did not open, or has stopped by itself.
    Failed {
        program: Name,
        kind: ErrorKind,
        topic: Option<Name>,
        message: String,
    },
    Sent(RecordId, Sent),
    Resolved(RecordId, SendResult),
    /// The program is about to open its consumer.
    Subscribed(Name, Subscription),
    Opened(Name),
    /// An `open` or a `seek` that began at `asked` has resolved `to` to `offset`.
    Positioned {
        program: Name,
        place: TopicPartition,
        to: Position,
        offset: u64,
        asked: Duration,
    },
    /// A member was told that it reads the partition. Only the members of written tests record this.
    Assigned(Name, TopicPartition),
    /// That partition was revoked or lost.
    Unassigned(Name, TopicPartition),
    Received {
        program: Name,
        place: TopicPartition,
        offset: u64,
        /// `None` if no program makes such a record.
        record: Option<RecordId>,
        /// `None` without a group, and if the program cannot tell.
        claim: Option<Claim>,
    },
    /// A member is about to acknowledge the record.
    Handled {
        program: Name,
        place: TopicPartition,
        offset: u64,
        /// `None` if the member does not keep track.
        record: Option<RecordId>,
        /// The epoch of the claim that delivered it, if the member keeps track.
        epoch: Option<u64>,
    },
    /// The program's stream or run has reached its end without an error.
    ReachedEnd(Name),
    /// After its end, the member still has these partitions.
    Kept(Name, Vec<TopicPartition>),
    /// The group has stored this offset, or a higher one. With `asked`, the coordinator was asked then, and has
    /// answered with exactly this one.
    Committed {
        group: Name,
        place: TopicPartition,
        offset: u64,
        /// The epoch of the claim under which a member has learned it, if the member keeps track.
        epoch: Option<u64>,
        asked: Option<Duration>,
    },
    /// The records of this producer are about to be appended at this offset.
    Expected {
        producer: u32,
        offset: u64,
    },
    /// That append was refused, because the partition ends here.
    Conflict {
        producer: u32,
        end: u64,
    },
    Formed(Crew),
    /// A worker of the queue has got a record.
    JobBegan(Job),
    /// The worker is about to settle it.
    JobEnded(Job, JobEnd),
    /// The coordinator has answered that the queue has these workers.
    Workers {
        programs: Vec<Name>,
        asked: Duration,
    },
    /// A handler of the transform is about to return the results of this input.
    Transformed(Job),
    /// The cluster is healed, the producers have ended, and each group gets a member that stays.
    CatchUpBegan,
    /// The consumers have had their time to catch up.
    CatchUpEnded,
    /// The last entry. Records age and deadlines pass until then, also while nothing else happens.
    Present,
}

/// Pairs the end of a change with its beginning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeId(pub(crate) usize);

/// An operation or a fault that changes what the cluster owes to programs.
#[derive(Clone, Debug)]
pub enum Change {
    /// `retention_ms` and `retention_bytes` are plain numbers, or -1.
    CreateTopic {
        topic: String,
        partitions: u32,
        settings: BTreeMap<String, String>,
    },
    AlterTopic {
        topic: String,
        settings: BTreeMap<String, String>,
    },
    /// `partitions` is the new total.
    AddPartitions {
        topic: String,
        partitions: u32,
    },
    /// Its name is used once more at most, by a topic that keeps everything.
    DeleteTopic {
        topic: String,
    },
    /// More replicas are broken than the topic tolerates.
    Destroy {
        topic: String,
    },
    Trim {
        topic: String,
        partition: u32,
        before: u64,
    },
    /// `None` deletes the committed offset.
    ResetGroup {
        group: String,
        offsets: Vec<(TopicPartition, Option<u64>)>,
    },
    DeleteGroup {
        group: String,
    },
    ClockStep {
        machine: usize,
        by_ms: i64,
    },
    /// All clocks go ahead while all machines are off.
    Age {
        by: Duration,
    },
    /// S24: of the records so far, only those on the survivors' disks have to stay.
    ForcedRecovery {
        /// Each with its offset there. An uncommitted copy can have another one than was acknowledged.
        surviving: BTreeSet<(RecordId, u64)>,
        /// What only the lost disks had, each record with the number of its partition and its offset.
        destroyed: BTreeSet<(RecordId, u32, u64)>,
        /// The surviving records behind the commit mark of a log that can be elected (S38).
        unconfirmed: BTreeSet<(RecordId, u64)>,
    },
}

/// How a change has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// It has no effect.
    Refused,
    /// It may have taken effect, and will not any more.
    Over,
    /// It can take effect at any later time, or never.
    Unknown,
}

impl Outcome {
    /// Most refusals can answer the client's retry of a call that has taken effect.
    pub fn of<T>(result: &qute_client::Result<T>) -> Self {
        match result.as_ref().map_err(qute_client::Error::kind) {
            Ok(_) => Self::Done,
            Err(ErrorKind::Denied | ErrorKind::OutOfRange) => Self::Refused,
            Err(_) => Self::Unknown,
        }
    }
}

/// Names a record. Each one is sent once, and a producer sends its records in the order of `sequence`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    pub producer: u32,
    pub sequence: u32,
}

impl fmt::Debug for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}.{}", self.producer, self.sequence)
    }
}

/// A record that is about to be passed to a producer.
#[derive(Clone, Debug)]
pub struct Sent {
    pub program: Name,
    pub topic: Name,
    /// A record has a partition or a key, or neither.
    pub partition: Option<u32>,
    pub key: Option<u8>,
    pub filler_bytes: u16,
    /// The delivery timeout, if it is known.
    pub limit: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendResult {
    Written {
        partition: u32,
        offset: Option<u64>,
    },
    /// With the error's code.
    NotWritten(&'static str),
    MaybeWritten(&'static str),
}

/// What a consumer reads. All members of a group have the same topics and the same start.
#[derive(Clone, Debug)]
pub struct Subscription {
    pub group: Option<Name>,
    pub topics: Selection,
    pub start: Position,
    /// It reads until [`Position::End`].
    pub is_bounded: bool,
    /// It is a `run` that handles the records of a key in order.
    pub orders_keys: bool,
}

#[derive(Clone, Debug)]
pub enum Selection {
    Names(Vec<Name>),
    /// A pattern: the names whose bytes have a sum that is a multiple of this number.
    OneIn(u32),
}

impl Selection {
    pub(crate) fn contains(&self, topic: &str) -> bool {
        let topic = topic.trim_end_matches(AGAIN);
        match self {
            Self::Names(names) => names.iter().any(|name| &**name == topic),
            Self::OneIn(count) => {
                topic != DEAD_LETTERS
                    && !is_foreign(topic)
                    && topic.bytes().map(u32::from).sum::<u32>() % count == 0
            }
        }
    }

    pub(crate) fn to_topics(&self) -> Topics {
        match self.clone() {
            Self::Names(names) => Topics::from(names),
            pattern => Topics::matching(move |name| pattern.contains(name)),
        }
    }
}

/// Under which claim a member got a record.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    pub epoch: u64,
    /// The client has delivered the record after this time.
    pub polled: Duration,
    /// The member had returned the record.
    pub is_retry: bool,
}
