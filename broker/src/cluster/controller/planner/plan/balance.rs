//! Moves that only spread replicas evenly over the brokers.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use qute_env::Threshold;
use qute_proto::ids::{BrokerId, PartitionId};

use super::{Balance, Load, Planning};
use crate::cluster::metadata::placement::Placement;

const TOLERATED_BYTES: Threshold<u64> =
    Threshold::new("cluster.imbalance_bytes_max", 1 << 30, &[64 << 10]);

/// What is spread evenly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Measure {
    Replicas,
    Bytes,
}

impl Measure {
    fn of(self, load: &Load) -> u64 {
        match self {
            Self::Replicas => load.replicas,
            Self::Bytes => load.bytes,
        }
    }

    /// How far a broker may be from the mean, if a tenth of the mean is not more.
    fn tolerated(self) -> u64 {
        match self {
            Self::Replicas => 2,
            Self::Bytes => TOLERATED_BYTES.get(),
        }
    }
}

impl<'a> Planning<'a> {
    pub(super) fn balance(&mut self) {
        let brokers = self.situation.brokers.keys().copied();
        let brokers: Vec<BrokerId> = brokers.filter(|it| self.is_used(*it)).collect();
        let by_number = match self.situation.balance {
            Balance::Never => return,
            Balance::IfUneven => self.is_uneven(&brokers, Measure::Replicas),
            Balance::UntilEven => true,
        };
        while by_number && self.has_room() && self.move_one(&brokers, Measure::Replicas) {
            self.plan.is_balancing = true;
        }
        // Otherwise, moves by number and by bytes would undo each other.
        if self.plan.is_balancing || self.is_uneven(&brokers, Measure::Replicas) {
            return;
        }
        while self.has_room()
            && self.is_uneven(&brokers, Measure::Bytes)
            && self.move_one(&brokers, Measure::Bytes)
        {}
    }

    fn is_uneven(&self, brokers: &[BrokerId], measure: Measure) -> bool {
        let even = self.even(brokers, measure);
        let mut counts = brokers.iter().map(|it| measure.of(self.load(*it)));
        counts.any(|count| !even.contains(&count))
    }

    /// What a broker may have while all have about the same.
    fn even(&self, brokers: &[BrokerId], measure: Measure) -> RangeInclusive<u64> {
        let sum: u64 = brokers.iter().map(|it| measure.of(self.load(*it))).sum();
        let mean = sum / brokers.len().max(1) as u64;
        let tolerated = measure.tolerated().max(mean / 10);
        mean.saturating_sub(tolerated)..=mean + tolerated
    }

    /// Moves a replica from one of the brokers with the most to one of those with the fewest. `false`: none can be moved.
    fn move_one(&mut self, brokers: &[BrokerId], measure: Measure) -> bool {
        let numbers = self.even(brokers, Measure::Replicas);
        let mut order = brokers.to_vec();
        order.sort_by_key(|it| (measure.of(self.load(*it)), *it));
        for from in order.iter().rev() {
            for to in &order {
                let (most, least) = (self.load(*from), self.load(*to));
                let is_better = match measure {
                    Measure::Replicas => most.replicas > least.replicas + 1,
                    // The numbers stay even, so no replica is moved back.
                    Measure::Bytes => {
                        most.bytes > least.bytes
                            && numbers.contains(&(most.replicas - 1))
                            && numbers.contains(&(least.replicas + 1))
                    }
                };
                if !is_better {
                    continue;
                }
                if let Some((partition, placement)) = self.movable(*from, *to, measure) {
                    let replicas = placement.replicas.iter().map(|it| it.broker);
                    let brokers = replicas.map(|it| if it == *from { *to } else { it });
                    self.decide(partition, placement, brokers.collect(), Vec::new());
                    return true;
                }
            }
        }
        false
    }

    /// The partition whose move makes these two brokers most alike.
    fn movable(
        &self,
        from: BrokerId,
        to: BrokerId,
        measure: Measure,
    ) -> Option<(PartitionId, &'a Placement)> {
        let (most, least) = (self.load(from), self.load(to));
        let surplus = most.bytes.saturating_sub(least.bytes);
        let is_movable = |partition: PartitionId, placement: &Placement| {
            let mut others: Vec<BrokerId> = placement.replicas.iter().map(|it| it.broker).collect();
            let has_replica = others.contains(&from) && !others.contains(&to);
            others.retain(|it| *it != from);
            let bytes = self.bytes(partition);
            has_replica
                && (measure == Measure::Replicas || (bytes > 0 && bytes < surplus))
                && self.neighbours(to, &others) <= self.neighbours(from, &others)
                && self.can_spread(partition, placement)
                && self.can_receive(to, partition)
        };
        let placements = self.situation.view.placements();
        let candidates = placements.filter(|(partition, _, it)| is_movable(*partition, it));
        let best = candidates.min_by_key(|(partition, ..)| {
            let of_topic = |load: &Load| load.of_topic.get(&partition.topic).copied().unwrap_or(0);
            // Those of a topic that is mostly on `from`.
            let (here, there) = (of_topic(most), of_topic(least));
            let distance = self.bytes(*partition).abs_diff(surplus / 2);
            (
                Reverse(here.saturating_sub(there)),
                there,
                distance,
                *partition,
            )
        });
        best.map(|(partition, _, placement)| (partition, placement))
    }
}
