//! Small histories for the tests of the checkers: topic `t`, group `g`, and one entry a second.

use std::collections::BTreeMap;
use std::time::Duration;

use qute_client::{Position, TopicId, TopicPartition};
use qute_proto::ids::PartitionId;

use super::facts::Facts;
use super::incarnations::separate;
use crate::history::{
    Change, ChangeId, Claim, Crew, CrewKind, DeadLetter, Entry, Event, FinalPartition, FinalState,
    Job, JobEnd, Outcome, RecordId, Selection, SendResult, Sent, Subscription,
};

pub(super) fn id(sequence: u32) -> RecordId {
    RecordId {
        producer: 1,
        sequence,
    }
}

#[derive(Clone)]
pub(super) struct Run {
    pub entries: Vec<Entry>,
    pub state: FinalState,
    pub now: Duration,
    /// The partition that the methods work on.
    pub place: TopicPartition,
    sent: u32,
}

impl Run {
    /// A topic without retention, with so many acknowledged records of one key.
    pub fn with(records: u32) -> Self {
        let run = Self {
            entries: Vec::new(),
            state: FinalState::default(),
            now: Duration::ZERO,
            place: TopicPartition::new("t", 0),
            sent: 0,
        };
        run.create().write(records)
    }

    pub fn create(self) -> Self {
        let settings = [("retention_ms".into(), "-1".into())].into();
        self.change(Change::CreateTopic {
            topic: "t".into(),
            partitions: 1,
            settings,
        })
    }

    pub fn event(mut self, event: Event) -> Self {
        self.entries.push(Entry {
            at: self.now,
            event,
        });
        self.wait(1)
    }

    pub fn wait(mut self, seconds: u64) -> Self {
        self.now += Duration::from_secs(seconds);
        self
    }

    pub fn attempt(self, change: Change, outcome: Outcome) -> Self {
        let id = ChangeId(self.entries.len());
        self.event(Event::ChangeBegan(id, change))
            .event(Event::ChangeEnded(id, outcome))
    }

    pub fn change(self, change: Change) -> Self {
        self.attempt(change, Outcome::Done)
    }

    pub fn set(self, setting: &str, value: i64, outcome: Outcome) -> Self {
        let settings = [(setting.into(), value.to_string())].into();
        self.attempt(
            Change::AlterTopic {
                topic: "t".into(),
                settings,
            },
            outcome,
        )
    }

    pub fn trim(self, before: u64) -> Self {
        self.change(Change::Trim {
            topic: "t".into(),
            partition: 0,
            before,
        })
        .delete(before)
    }

    pub fn reset(self, offset: u64) -> Self {
        let offsets = vec![(self.place.clone(), Some(offset))];
        self.change(Change::ResetGroup {
            group: "g".into(),
            offsets,
        })
    }

    pub fn recover(self, surviving: u32) -> Self {
        self.change(Change::ForcedRecovery {
            surviving: (0..surviving).map(|it| (id(it), it.into())).collect(),
            destroyed: [].into(),
            unconfirmed: [].into(),
        })
    }

    pub fn add_partition(self) -> Self {
        self.change(Change::AddPartitions {
            topic: "t".into(),
            partitions: 2,
        })
    }

    pub fn on(mut self, partition: u32) -> Self {
        self.place.partition = partition;
        self
    }

    pub fn log(&mut self) -> &mut FinalPartition {
        let id = PartitionId {
            topic: TopicId::random(),
            partition: self.place.partition,
        };
        let empty = FinalPartition {
            id,
            voters: 3,
            source: None,
            log_start: 0,
            records: BTreeMap::new(),
            letters: Vec::new(),
            timestamps: BTreeMap::new(),
            searches: Vec::new(),
        };
        self.state.topics.entry(self.place.clone()).or_insert(empty)
    }

    /// Replaces the final log by the records with these sequence numbers.
    pub fn stored(mut self, records: &[u32]) -> Self {
        self.log().records = (0..).zip(records.iter().map(|it| Some(id(*it)))).collect();
        self
    }

    pub fn delete(mut self, before: u64) -> Self {
        self.log().log_start = before;
        self.log().records.retain(|offset, _| *offset >= before);
        self
    }

    /// Sends a record of 10 kB with a limit of 10 s.
    pub fn send(mut self) -> Self {
        let sent = Sent {
            program: "p".into(),
            topic: "t".into(),
            partition: None,
            key: Some(0),
            filler_bytes: 10_000,
            limit: Some(Duration::from_secs(10)),
        };
        let event = Event::Sent(id(self.sent), sent);
        self.sent += 1;
        self.event(event)
    }

    pub fn resolve(self, result: SendResult) -> Self {
        let event = Event::Resolved(id(self.sent - 1), result);
        self.event(event)
    }

    pub fn write(mut self, records: u32) -> Self {
        for _ in 0..records {
            let (record, partition) = (id(self.sent), self.place.partition);
            let log = self.log();
            let offset = log.log_start + log.records.len() as u64;
            log.records.insert(offset, Some(record));
            self = self.send().resolve(SendResult::Written {
                partition,
                offset: Some(offset),
            });
        }
        self
    }

    pub fn reader(self, program: &str, edit: impl FnOnce(&mut Subscription)) -> Self {
        let mut subscription = Subscription {
            group: None,
            topics: Selection::OneIn(1),
            start: Position::Start,
            is_bounded: false,
            orders_keys: false,
        };
        edit(&mut subscription);
        self.event(Event::Subscribed(program.into(), subscription))
    }

    pub fn member(self, program: &str, edit: impl FnOnce(&mut Subscription)) -> Self {
        self.reader(program, |subscription| {
            subscription.group = Some("g".into());
            edit(subscription);
        })
    }

    pub fn seek(self, program: &str, to: Position, offset: u64) -> Self {
        let event = Event::Positioned {
            program: program.into(),
            place: self.place.clone(),
            to,
            offset,
            asked: self.now,
        };
        self.event(event)
    }

    pub fn receive(self, program: &str, offsets: &[u64]) -> Self {
        offsets
            .iter()
            .fold(self, |run, offset| run.receive_under(program, 1, *offset))
    }

    pub fn receive_under(mut self, program: &str, epoch: u64, offset: u64) -> Self {
        let event = Event::Received {
            program: program.into(),
            place: self.place.clone(),
            offset,
            record: self.log().records.get(&offset).copied().flatten(),
            claim: Some(Claim {
                epoch,
                polled: self.now,
                is_retry: false,
            }),
        };
        self.event(event)
    }

    pub fn handle(self, program: &str, offsets: &[u64]) -> Self {
        offsets
            .iter()
            .fold(self, |run, offset| run.handle_under(program, 1, *offset))
    }

    pub fn handle_under(self, program: &str, epoch: u64, offset: u64) -> Self {
        let (program, place) = (program.into(), self.place.clone());
        self.event(Event::Handled {
            program,
            place,
            offset,
            record: None,
            epoch: Some(epoch),
        })
    }

    pub fn crew(self, kind: CrewKind) -> Self {
        self.event(Event::Formed(Crew {
            kind,
            name: "g".into(),
            topics: Selection::OneIn(1),
            crashes_max: 3,
        }))
    }

    pub fn job(&self, program: &str, offset: u32, attempt: u32) -> Job {
        Job {
            program: program.into(),
            place: self.place.clone(),
            offset: offset.into(),
            record: Some(id(offset)),
            attempt,
        }
    }

    pub fn begin(self, program: &str, offset: u32, attempt: u32) -> Self {
        let job = self.job(program, offset, attempt);
        self.event(Event::JobBegan(job))
    }

    /// Ends the job that has just begun.
    pub fn end(self, end: JobEnd) -> Self {
        let Event::JobBegan(job) = self.entries.last().unwrap().event.clone() else {
            panic!("no job has begun");
        };
        self.event(Event::JobEnded(job, end))
    }

    pub fn letter(mut self, record: u32, error: &str) -> Self {
        self.log().letters.push(DeadLetter {
            record: id(record),
            error: error.into(),
            attempts: 3,
        });
        self
    }

    pub fn lapse(self, program: &str) -> Self {
        self.event(Event::SessionLost(program.into()))
    }

    /// The next entry has the time of the last one.
    pub fn at_once(mut self) -> Self {
        self.now -= Duration::from_secs(1);
        self
    }

    pub fn age(self) -> Self {
        self.change(Change::Age {
            by: Duration::from_secs(8 * 86_400),
        })
    }

    pub fn delete_group(self) -> Self {
        self.change(Change::DeleteGroup { group: "g".into() })
    }

    pub fn commit(self, offset: u64) -> Self {
        let asked = self.now;
        self.commit_asked(offset, asked)
    }

    pub fn commit_asked(self, offset: u64, asked: Duration) -> Self {
        let place = self.place.clone();
        self.event(Event::Committed {
            group: "g".into(),
            place,
            offset,
            epoch: None,
            asked: Some(asked),
        })
    }

    fn judge(&self, check: impl Fn(&Facts<'_>) -> Vec<String>) -> Vec<String> {
        let (entries, state) = separate(&self.entries, &self.state);
        check(&Facts::new(&entries, &state, Duration::ZERO))
    }

    #[track_caller]
    pub fn passes(&self, check: impl Fn(&Facts<'_>) -> Vec<String>) {
        assert_eq!(self.judge(check), [""; 0]);
    }

    #[track_caller]
    pub fn fails(&self, check: impl Fn(&Facts<'_>) -> Vec<String>, text: &str) {
        let found = self.judge(check);
        assert!(
            found.first().is_some_and(|it| it.contains(text)),
            "{found:?}"
        );
    }
}
