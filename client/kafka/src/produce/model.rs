//! One client, three gateways and a partition, in any order of steps: nothing is lost, doubled or reordered.
//!
//! Gateways lose their state, time out, and go on with requests that the client has given up. What they have sent can arrive at any
//! later time. Until it is confirmed, a leader may refuse anything.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::sequences::{IN_FLIGHT_MAX, Sequences, Step, Verdict};
use super::stamps::{LAP, Mismatch, Numbers, Stamp};

const RECORDS: u32 = 3;

/// A batch or a probe, and whether it has the alias.
type Sent = (Stamp, Option<u32>, bool);

/// The producer table of S12, for one producer.
#[derive(Default)]
struct Partition {
    /// The last batches, with their offsets.
    known: VecDeque<(Stamp, usize)>,
    known_of_alias: VecDeque<(Stamp, usize)>,
    log: Vec<u32>,
}

impl Partition {
    /// A batch with this stamp was the last one.
    fn after(epoch: u32, sequence: u64) -> Self {
        Self {
            known: [(Stamp { epoch, sequence }, usize::MAX)].into(),
            ..Self::default()
        }
    }

    fn append(&mut self, (stamp, batch, is_alias): Sent) -> Result<usize, Mismatch> {
        let known = if is_alias {
            &mut self.known_of_alias
        } else {
            &mut self.known
        };
        let expected = match known.back() {
            None if stamp.sequence > 0 => return Err(Mismatch::Unknown),
            Some((last, _)) if stamp.epoch < last.epoch => return Err(Mismatch::Fenced),
            Some((last, _)) if stamp.epoch == last.epoch => last.sequence + u64::from(RECORDS),
            _ => 0,
        };
        if stamp.sequence > expected {
            return Err(Mismatch::TooHigh);
        }
        if stamp.sequence < expected {
            return match known.iter().find(|it| it.0 == stamp) {
                Some((_, offset)) => Ok(*offset),
                None if stamp.sequence + u64::from(RECORDS) <= known[0].0.sequence => {
                    Err(Mismatch::TooLow)
                }
                None => Err(Mismatch::Overlap),
            };
        }
        known.retain(|it| it.0.epoch == stamp.epoch);
        known.push_back((stamp, self.log.len()));
        known.drain(..known.len().saturating_sub(IN_FLIGHT_MAX));
        self.log.push(batch.expect("a probe is stored"));
        Ok(self.log.len() - 1)
    }
}

#[derive(Clone, Copy)]
struct Request {
    batch: u32,
    /// The client ignores the answers of earlier rounds.
    round: u32,
}

#[derive(Default)]
struct Gateway {
    core: Sequences<Request>,
    wire: VecDeque<Sent>,
    is_confirmed: bool,
}

#[derive(Default)]
struct World {
    partition: Partition,
    gateways: [Gateway; 3],
    strays: Vec<Sent>,
    /// Of the client's batch 0.
    epoch: u16,
    first_sequence: u32,
    /// The client's batches below these are acknowledged, sent in this round, and sent at all.
    acknowledged: u32,
    sent: u32,
    made: u32,
    round: u32,
    gateway: usize,
}

impl World {
    fn send(&mut self, gateway: usize) {
        if (self.sent - self.acknowledged) as usize == IN_FLIGHT_MAX {
            return;
        }
        // A new batch may go anywhere. Retries follow each other.
        if self.sent == self.made || self.sent == self.acknowledged {
            self.gateway = gateway;
        }
        let numbers = numbers(
            self.epoch,
            (self.first_sequence + self.sent * RECORDS) % LAP,
        );
        self.gateways[self.gateway].core.push(
            numbers,
            Request {
                batch: self.sent,
                round: self.round,
            },
        );
        self.sent += 1;
        self.made = self.made.max(self.sent);
    }

    fn retry(&mut self) {
        (self.round, self.sent) = (self.round + 1, self.acknowledged);
    }

    /// Answers the gateway's oldest request. Returns false if it has none.
    fn serve(&mut self, gateway: usize, of_deposed: Option<Mismatch>) -> bool {
        let Gateway {
            core,
            wire,
            is_confirmed,
        } = &mut self.gateways[gateway];
        core.begin();
        let is_alias = core.alias().is_some();
        while let Some((stamp, request)) = core.next_send() {
            wire.push_back((stamp, request.map(|it| it.batch), is_alias));
        }
        let Some(sent) = wire.pop_front() else {
            return false;
        };
        match of_deposed
            .filter(|_| !*is_confirmed)
            .map_or_else(|| self.partition.append(sent), Err)
        {
            Ok(offset) => {
                let request = core.on_stored().unwrap();
                *is_confirmed = false;
                assert_eq!(self.partition.log[offset], request.batch);
                self.acknowledged +=
                    u32::from((request.round, request.batch) == (self.round, self.acknowledged));
            }
            Err(mismatch) => {
                self.strays.extend(wire.drain(..));
                match core.on_mismatch(mismatch) {
                    Step::Send => {}
                    Step::ConfirmLeader => *is_confirmed = true,
                    Step::Fail(verdict, requests) => {
                        *is_confirmed = false;
                        if requests.iter().any(|it| it.round == self.round) {
                            assert_eq!(verdict, Verdict::Retry);
                            self.retry();
                        }
                    }
                }
            }
        }
        true
    }

    fn step(&mut self, action: u8, choice: usize) {
        let gateway = choice % 3;
        match action {
            0..=4 => self.send(gateway),
            5..=9 => _ = self.serve(gateway, None),
            10..=12 => self.drain(gateway),
            13 => {
                _ = self.serve(
                    gateway,
                    Some([Mismatch::TooHigh, Mismatch::Unknown][choice % 2]),
                )
            }
            14 => self.retry(),
            15 => self
                .strays
                .extend(std::mem::take(&mut self.gateways[gateway]).wire),
            16 => {
                self.gateways[gateway].core.fail_for_now();
                self.strays.extend(self.gateways[gateway].wire.drain(..));
            }
            _ if self.strays.is_empty() => {}
            _ => {
                let sent = self.strays.remove(choice % self.strays.len());
                let _ = self.partition.append(sent);
            }
        }
        // The connection of a gateway that has died is closed.
        if action == 15 {
            self.retry();
        }
    }

    fn drain(&mut self, gateway: usize) {
        assert!(
            (0..10_000).any(|_| !self.serve(gateway, None)),
            "a search does not end"
        );
    }

    /// Without further faults, each open batch takes two attempts at most.
    fn finish(&mut self) {
        (0..3).for_each(|it| self.drain(it));
        for _ in 0..2 * (self.made - self.acknowledged) {
            self.retry();
            self.send(0);
            self.drain(0);
        }
        assert_eq!(self.acknowledged, self.made);
        assert_eq!(self.partition.log, Vec::from_iter(0..self.made));
    }
}

fn numbers(epoch: u16, sequence: u32) -> Numbers {
    Numbers {
        epoch,
        sequence,
        records: RECORDS,
    }
}

proptest! {
    #[test]
    fn batches_are_stored_once_and_in_order(
        start in 0..7,
        laps in prop_oneof![0..3_u64, 0..100_000_u64],
        before_wrap in 1..40_u32,
        steps in prop::collection::vec((0..19_u8, 0..60_usize), 0..200),
    ) {
        let sequence = LAP - before_wrap;
        let last = laps * u64::from(LAP) + u64::from(sequence - RECORDS);
        let (partition, epoch, first_sequence) = match start {
            0 => (Partition::default(), 0, 0),
            1 => (Partition::after(0, last), 0, sequence),
            2 => (Partition::after(LAP + 7, last), 7, sequence),
            3 => (Partition::after(12_345, last - 12_345), 0, sequence),
            4 => (Partition::default(), 7, 0),
            // It is forgotten. No batch begins at 0, which any partition takes for the first one.
            5 => (Partition::default(), 7, LAP - 1 - before_wrap * RECORDS),
            _ => (Partition::default(), 0, LAP - 1 - before_wrap * RECORDS),
        };
        let mut world = World { partition, epoch, first_sequence, ..World::default() };
        for (action, choice) in steps {
            world.step(action, choice);
        }
        world.finish();
    }
}

/// One batch alone, which may take this many requests.
fn produce(
    core: &mut Sequences<()>,
    partition: &mut Partition,
    batch: Numbers,
    requests_max: usize,
) -> Result<Stamp, Verdict> {
    core.push(batch, ());
    for _ in 0..requests_max {
        core.begin();
        let is_alias = core.alias().is_some();
        let (stamp, sent) = core.next_send().unwrap();
        let Err(mismatch) = partition.append((stamp, sent.map(|()| batch.sequence), is_alias))
        else {
            core.on_stored();
            return Ok(stamp);
        };
        if let Step::Fail(verdict, _) = core.on_mismatch(mismatch) {
            return Err(verdict);
        }
    }
    panic!("{batch:?} takes more than {requests_max} requests");
}

#[test]
fn lap_is_searched_once_and_then_followed_across_the_wrap() {
    let wrap = 1000 * u64::from(LAP);
    let (core, partition) = (
        &mut Sequences::default(),
        &mut Partition::after(0, wrap - 4),
    );
    for (sequence, requests_max, stamped) in [
        (LAP - 1, 22, wrap - 1),
        (2, 1, wrap + 2),
        (LAP - 1, 1, wrap - 1),
    ] {
        assert_eq!(
            produce(core, partition, numbers(0, sequence), requests_max),
            Ok(Stamp {
                epoch: 0,
                sequence: stamped
            })
        );
    }
    assert_eq!(
        produce(core, partition, numbers(1, 0), 1),
        Ok(Stamp {
            epoch: LAP + 1,
            sequence: 0
        })
    );
    assert_eq!(
        produce(core, partition, numbers(0, 5), 34),
        Err(Verdict::Fenced)
    );
    assert_eq!(partition.log, [LAP - 1, 2, 0]);
}

#[test]
fn gap_overlap_and_old_duplicate_are_out_of_order_at_their_retry() {
    for sequence in [200, 101, 50] {
        let (core, partition) = (&mut Sequences::default(), &mut Partition::after(0, 100));
        for verdict in [Verdict::Retry, Verdict::OutOfOrder] {
            assert_eq!(
                produce(core, partition, numbers(0, sequence), 3),
                Err(verdict)
            );
        }
        assert!(partition.log.is_empty());
    }
}

#[test]
fn refused_batch_is_passed_over_unless_its_sequence_is_used_again() {
    let (core, partition) = (&mut Sequences::default(), &mut Partition::after(0, 0));
    core.skip(numbers(0, 3));
    assert_eq!(
        produce(core, partition, numbers(0, 6), 2),
        Err(Verdict::Retry)
    );
    assert_eq!(
        produce(core, partition, numbers(0, 6), 3),
        Ok(Stamp {
            epoch: 6,
            sequence: 0
        })
    );
    core.skip(numbers(0, 9));
    core.push(numbers(0, 9), ());
    core.fail_for_now();
    for verdict in [Verdict::Retry, Verdict::OutOfOrder] {
        assert_eq!(produce(core, partition, numbers(0, 12), 35), Err(verdict));
    }
}

#[test]
fn forgotten_producer_with_a_raised_epoch_has_an_alias_until_its_next_epoch() {
    let (core, partition) = (&mut Sequences::default(), &mut Partition::default());
    assert_eq!(
        produce(core, partition, numbers(1, 6), 3),
        Err(Verdict::Retry)
    );
    produce(core, partition, numbers(1, 6), 4).unwrap();
    produce(core, partition, numbers(1, 9), 1).unwrap();
    produce(&mut Sequences::default(), partition, numbers(1, 9), 36).unwrap();
    produce(core, partition, numbers(2, 0), 1).unwrap();
    assert_eq!(
        produce(core, partition, numbers(1, 12), 2),
        Err(Verdict::Fenced)
    );
    assert_eq!(partition.log, [6, 9, 0]);
}
