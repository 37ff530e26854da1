//! What was written, read and lost, and what each reader is owed (S38). Pure.
//!
//! Records are told apart by their numbers, since a loss gives one offset to several of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::EVENTS;
use super::programs::Role;

/// The number of the record at each partition and offset.
pub(super) type Log = BTreeMap<(u32, u64), usize>;

#[derive(Debug)]
struct Write {
    writer: Role,
    topic: &'static str,
    sent: Duration,
    acknowledged: Option<Duration>,
    /// The partition and the offset, if the acknowledgement has named both.
    place: Option<(u32, u64)>,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// A record's number is its index here.
    writes: Vec<Write>,
    /// Each can take the records that were stored in this period. It ends with its command.
    losses: Vec<Range<Duration>>,
    /// Of a group, with all its earlier members.
    pub(super) received: BTreeMap<Role, BTreeSet<usize>>,
}

impl Ledger {
    pub(super) fn send(&mut self, writer: Role, topic: &'static str, now: Duration) -> usize {
        self.writes.push(Write {
            writer,
            topic,
            sent: now,
            acknowledged: None,
            place: None,
        });
        self.writes.len() - 1
    }

    pub(super) fn acknowledge(&mut self, number: usize, place: Option<(u32, u64)>, now: Duration) {
        self.writes[number].acknowledged = Some(now);
        self.writes[number].place = place;
    }

    pub(super) fn receive(&mut self, reader: Role, number: usize) {
        self.received.entry(reader).or_default().insert(number);
    }

    pub(super) fn begin_loss(&mut self, since: Duration) {
        self.losses.push(since..Duration::MAX);
    }

    pub(super) fn end_loss(&mut self, at: Duration) {
        if let Some(loss) = self.losses.last_mut() {
            loss.end = at;
        }
    }

    pub(super) fn has_loss_after(&self, time: Duration) -> bool {
        self.losses.iter().any(|it| it.end >= time)
    }

    /// The acknowledged records that a writer has sent from this time on.
    pub(super) fn written_since(&self, writer: Role, time: Duration) -> Vec<usize> {
        let is_meant =
            |it: &Write| it.writer == writer && it.sent >= time && it.acknowledged.is_some();
        Vec::from_iter((0..self.writes.len()).filter(|it| is_meant(&self.writes[*it])))
    }

    /// It is acknowledged, and no loss can have taken it.
    fn must_survive(&self, write: &Write) -> bool {
        write.acknowledged.is_some_and(|at| {
            self.losses
                .iter()
                .all(|it| at < it.start || it.end < write.sent)
        })
    }

    /// The acknowledged records of a topic that no loss can have taken.
    pub(super) fn surviving(&self, topic: &str) -> Vec<usize> {
        let is_meant = |it: &Write| it.topic == topic && self.must_survive(it);
        Vec::from_iter((0..self.writes.len()).filter(|it| is_meant(&self.writes[*it])))
    }

    /// The acknowledged records of a topic that were sent after the last loss.
    pub(super) fn since_last_loss(&self, topic: &str) -> Vec<usize> {
        let mut numbers = self.surviving(topic);
        numbers.retain(|it| !self.has_loss_after(self.writes[*it].sent));
        numbers
    }

    pub(super) fn offset(&self, number: usize) -> Option<u64> {
        self.writes[number].place.map(|it| it.1)
    }

    /// Each event that was acknowledged before the log was `asked` for is at its offset, unless a loss can have taken it.
    pub(super) fn check_stored(&self, events: &Log, asked: Duration) -> Result<()> {
        for (number, write) in self.writes.iter().enumerate() {
            if write.topic != EVENTS || write.acknowledged.is_none_or(|at| at >= asked) {
                continue;
            }
            let is_stored = match write.place {
                Some(place) => events.get(&place) == Some(&number),
                None => events.values().any(|it| *it == number),
            };
            ensure!(
                is_stored || !self.must_survive(write),
                "record {number} is not at its offset: {write:?}"
            );
        }
        self.check_once(events)
    }

    /// Only a record from before a loss can be stored twice.
    pub(super) fn check_once(&self, log: &Log) -> Result<()> {
        let mut places = BTreeMap::new();
        for (place, &number) in log {
            let Some(write) = self.writes.get(number) else {
                bail!("nobody has sent record {number} at {place:?}");
            };
            if let Some(first) = places.insert(number, place) {
                ensure!(
                    self.has_loss_after(write.sent),
                    "record {number} is at {first:?} and at {place:?}: {write:?}"
                );
            }
        }
        Ok(())
    }

    /// What a reader has to get, given the events that are stored.
    pub(super) fn owed(&self, reader: Role, events: &Log) -> Vec<usize> {
        let is_new = |number: usize| !self.has_loss_after(self.writes[number].sent);
        if reader == Role::Table {
            // After `--accept-loss`, earlier keys can be missing.
            let mut keys = self.written_since(Role::TableWriter, Duration::ZERO);
            keys.retain(|it| is_new(*it));
            return keys;
        }
        let mut owed = Vec::new();
        for (&(partition, _), &number) in events {
            let is_owed = match reader {
                // A loss can take the results of earlier inputs.
                Role::Transform => is_new(number),
                Role::KafkaReader => partition == 0,
                _ => is_new(number) || self.writes[number].acknowledged.is_some(),
            };
            owed.extend(is_owed.then_some(number));
        }
        owed
    }

    pub(super) fn check_received(&self, reader: Role, owed: &[usize]) -> Result<()> {
        let nothing = BTreeSet::new();
        let received = self.received.get(&reader).unwrap_or(&nothing);
        self.check_among(&format!("{reader:?}"), owed, received)
    }

    pub(super) fn check_among(
        &self,
        who: &str,
        owed: &[usize],
        found: &BTreeSet<usize>,
    ) -> Result<()> {
        let mut missed = owed.to_vec();
        missed.retain(|number| !found.contains(number));
        match missed.first() {
            Some(&first) => bail!(
                "{who} has missed the records {missed:?}; the first is {:?}",
                self.writes[first]
            ),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: Duration = Duration::MAX;

    /// Record 1 is lost, and record 2 gets its offset.
    fn forked() -> Ledger {
        let (mut ledger, at) = (Ledger::default(), Duration::from_secs);
        for (second, offset) in [(1, 0), (3, 1), (5, 1)] {
            let number = ledger.send(Role::Writer, EVENTS, at(second));
            ledger.acknowledge(number, Some((0, offset)), at(second));
        }
        ledger.begin_loss(at(2));
        ledger.end_loss(at(4));
        ledger
    }

    fn log(numbers: &[usize]) -> Log {
        (0..)
            .map(|it| (0, it))
            .zip(numbers.iter().copied())
            .collect()
    }

    #[test]
    fn loss_excuses_only_the_records_of_its_period() {
        forked().check_stored(&log(&[0, 2]), END).unwrap();
        for numbers in [&[0, 1][..], &[1, 2], &[0, 2, 2], &[0, 2, 9]] {
            assert!(
                forked().check_stored(&log(numbers), END).is_err(),
                "{numbers:?}"
            );
        }
    }

    #[test]
    fn archive_is_owed_the_acknowledged_records_on_both_sides_of_a_loss() {
        let mut ledger = forked();
        ledger.send(Role::Writer, EVENTS, END);
        assert_eq!(ledger.surviving(EVENTS), [0, 2]);
        assert_eq!(ledger.since_last_loss(EVENTS), [2]);
        assert!(ledger.surviving("other").is_empty());
    }

    #[test]
    fn s38_lost_record_does_not_stand_in_for_the_next_one_at_its_offset() {
        for reader in [Role::Reader, Role::Worker, Role::Transform] {
            let mut ledger = forked();
            let owed = ledger.owed(reader, &log(&[0, 2]));
            ledger.receive(reader, 0);
            ledger.receive(reader, 1);
            let error = ledger.check_received(reader, &owed).unwrap_err();
            assert!(error.to_string().contains("records [2]"), "{error}");
            ledger.receive(reader, 2);
            ledger.check_received(reader, &owed).unwrap();
        }
    }
}
