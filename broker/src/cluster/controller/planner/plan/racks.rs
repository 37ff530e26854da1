//! Moves that spread the replicas of each partition over the racks.
//!
//! The rule: no replica could go to a rack in which it would meet fewer of the others. A broker without a rack is one of its own.

use std::cmp::Reverse;

use qute_proto::ids::BrokerId;
use qute_proto::v1::Drain;

use super::{Balance, Planning, brokers_of};

const CROWDED: &str = "more replicas in one rack than necessary: they are moved once no broker has come or gone for a \
     minute, or at once by `qute cluster rebalance --execute`";
const CROWDED_WITHOUT_ROOM: &str = "more replicas in one rack than necessary, and no broker of another rack can take one \
     now: start one there, or free space";

impl Planning<'_> {
    /// Names the partitions that break the rule, until their moves have ended.
    pub(super) fn check_racks(&mut self) {
        let view = self.situation.view;
        for (partition, _, placement) in view.placements() {
            let brokers = brokers_of(&placement.replicas);
            let stays = |it| !self.condition(it).is_lost && view.drain(it) != Drain::Replicas;
            if self.better_rack(&brokers, stays).is_none() {
                continue;
            }
            let can_take = |it| self.condition(it).is_new || self.can_take(it, partition);
            let will_move =
                !placement.target.is_empty() || self.better_rack(&brokers, can_take).is_some();
            self.wait(
                partition,
                if will_move {
                    CROWDED
                } else {
                    CROWDED_WITHOUT_ROOM
                },
            );
        }
    }

    pub(super) fn spread_over_racks(&mut self) {
        // Labels change with restarts, one broker after the other.
        if self.situation.balance == Balance::Never {
            return;
        }
        for (partition, _, placement) in self.situation.view.placements() {
            let present = brokers_of(&placement.replicas);
            let mut brokers = present.clone();
            let can_receive = |it| self.can_receive(it, partition);
            while let Some((from, to)) = self.better_rack(&brokers, can_receive) {
                brokers.retain(|it| *it != from);
                brokers.push(to);
            }
            if brokers != present && self.has_room() && self.can_spread(partition, placement) {
                self.decide(partition, placement, brokers, Vec::new());
            }
        }
    }

    /// One of `brokers`, and an eligible broker in whose rack its replica would meet fewer of the others.
    fn better_rack(
        &self,
        brokers: &[BrokerId],
        is_eligible: impl Fn(BrokerId) -> bool,
    ) -> Option<(BrokerId, BrokerId)> {
        let crowded = brokers
            .iter()
            .map(|it| (self.neighbours(*it, brokers), *it));
        let crowded = crowded.filter(|(neighbours, _)| *neighbours > 0);
        let (most, from) = crowded.min_by_key(|(n, it)| Reverse((*n, self.load(*it).replicas)))?;
        let others = self
            .situation
            .brokers
            .keys()
            .filter(|it| !brokers.contains(it));
        let others = others.map(|it| (self.neighbours(*it, brokers), *it));
        let better = others.filter(|(neighbours, it)| *neighbours < most && is_eligible(*it));
        let (_, to) = better.min_by_key(|(n, it)| (*n, self.load(*it).replicas))?;
        Some((from, to))
    }
}
