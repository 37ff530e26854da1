//! Moves that are needed: for replicas that are lost or have failed, for the number of replicas, and for drained brokers.

use std::collections::{BTreeMap, BTreeSet};

use qute_proto::ids::{BrokerId, PartitionId};
use qute_proto::v1::Drain;

use super::{Planning, Situation, wanted_replicas};
use crate::cluster::metadata::features::is_valid_target;
use crate::cluster::metadata::placement::{PlacedReplica, Placement};
use crate::cluster::metadata::settings::TopicSettings;

/// Why a partition needs other replicas. The first ones come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    /// A replica is lost or has failed. The number of those that are left.
    Replace(usize),
    Resize,
    Drain,
}

impl Reason {
    fn text(self) -> &'static str {
        match self {
            Self::Replace(_) => "a replica that is lost or has failed",
            Self::Resize => "too few or too many replicas",
            Self::Drain => "a replica on a draining broker",
        }
    }
}

const NO_BROKER: &str = "no other broker can take one now: start another broker, or free space (new replicas fill a disk \
     up to 80%)";
const NEW_BROKER: &str =
    "the controller or another broker is new: that broker is considered in a few seconds";

/// S24: the live brokers with a tombstone of each partition whose placement lacks a majority. After a forced recovery, they keep
/// that replica open until a move ends, so that move cannot give them another one.
pub(super) fn former_replicas(
    situation: &Situation<'_>,
) -> BTreeMap<PartitionId, BTreeSet<BrokerId>> {
    let is_alive = |id: BrokerId| situation.brokers.get(&id).is_some_and(|it| it.is_alive);
    let lacks_majority = |placement: &Placement| {
        let left = placement.replicas.iter().filter(|it| is_alive(it.broker));
        left.count() * 2 <= placement.replicas.len()
    };
    let mut former: BTreeMap<PartitionId, BTreeSet<BrokerId>> = BTreeMap::new();
    for it in situation.view.tombstones.values() {
        let placement = situation.view.placement(it.partition);
        if is_alive(it.broker) && placement.is_some_and(lacks_majority) {
            former.entry(it.partition).or_default().insert(it.broker);
        }
    }
    former
}

impl Planning<'_> {
    pub(super) fn repair(&mut self) {
        let view = self.situation.view;
        let needed = view
            .placements()
            .filter_map(|(partition, settings, placement)| {
                let reason = self.reason(partition, settings, placement)?;
                Some((reason, partition, settings, placement))
            });
        let mut needed: Vec<_> = needed.collect();
        needed.sort_by_key(|(reason, partition, ..)| (*reason, *partition));
        let mut are_all_busy = self.are_all_busy();
        // Each sender's most urgent move that waits for its receiver. Less urgent ones leave room for it, or it would begin
        // only when both brokers happen to end a move in the same round.
        let mut waiting: BTreeMap<BrokerId, Reason> = BTreeMap::new();
        for (reason, partition, settings, placement) in needed {
            if let Some(obstacle) = self.obstacle(partition, placement, reason) {
                self.wait(partition, &format!("{}, and {obstacle}", reason.text()));
                continue;
            }
            let sender = self.sender(partition);
            let can_send = sender.is_none_or(|sender| {
                let yields = waiting.get(&sender).is_some_and(|it| *it < reason);
                self.can_send(sender, usize::from(yields))
            });
            if are_all_busy || !can_send {
                qute_env::reached("cluster.moves_at_limit");
                continue;
            }
            let present = placement.wanted().len();
            let wanted = wanted_replicas(view, settings, present);
            let mut chosen = self.choose_or_renew(partition, placement, wanted);
            if chosen.is_none() && reason != Reason::Resize {
                // There are too few brokers for a larger number.
                chosen = self
                    .choose_or_renew(partition, placement, present)
                    .or_else(|| {
                        let fewer = self.choose_fewer(partition, placement, wanted.min(present))?;
                        Some((fewer, Vec::new()))
                    });
            }
            let Some((brokers, renewed)) = chosen else {
                let obstacle = self.why_no_broker(partition, placement);
                self.wait(partition, &format!("{}, and {obstacle}", reason.text()));
                continue;
            };
            let new = brokers
                .iter()
                .filter(|it| placement.replica_on(**it).is_none());
            if !new.chain(&renewed).any(|it| self.is_busy(*it)) {
                match reason {
                    Reason::Replace(_) => qute_env::reached("cluster.replica_replaced"),
                    Reason::Resize => qute_env::reached("cluster.partition_resized"),
                    Reason::Drain => qute_env::reached("cluster.replica_drained"),
                }
                self.decide(partition, placement, brokers, renewed);
                are_all_busy = self.are_all_busy();
            } else if let Some(sender) = sender {
                waiting.entry(sender).or_insert(reason);
            }
        }
    }

    fn why_no_broker(&self, partition: PartitionId, placement: &Placement) -> &'static str {
        let may_take_soon = |broker: &BrokerId| {
            self.condition(*broker).is_new
                && self.situation.view.drain(*broker) == Drain::Unspecified
                && placement
                    .replica_on(*broker)
                    .is_none_or(|it| !self.is_good(partition, &it))
        };
        match self.situation.brokers.keys().any(may_take_soon) {
            true => NEW_BROKER,
            false => NO_BROKER,
        }
    }

    fn has_former(&self, broker: BrokerId, partition: PartitionId) -> bool {
        let brokers = self.former.get(&partition);
        brokers.is_some_and(|it| it.contains(&broker))
    }

    fn is_good(&self, partition: PartitionId, replica: &PlacedReplica) -> bool {
        let is_blocked = self.has_former(replica.broker, partition) && !self.runs(replica);
        let is_lost = self.condition(replica.broker).is_lost;
        !is_lost && !is_blocked && !self.situation.faults.failed.contains(&replica.replica)
    }

    /// Why a partition needs other replicas than those that it has, or that its stuck move would give it.
    fn reason(
        &self,
        partition: PartitionId,
        settings: &TopicSettings,
        placement: &Placement,
    ) -> Option<Reason> {
        let has_target = !placement.target.is_empty();
        // A new target cannot keep a renewed replica: by its broker, it would name the failed one.
        let keeps_target =
            has_target && (!self.stuck.contains(&partition) || placement.is_renewing());
        // S10: the first placement is changed only after it has had a leader.
        if keeps_target || !placement.initialized {
            return None;
        }
        let (view, replicas) = (self.situation.view, placement.wanted());
        let good = replicas
            .iter()
            .filter(|it| self.is_good(partition, it))
            .count();
        if good < replicas.len() {
            return Some(Reason::Replace(good));
        }
        if !has_target && wanted_replicas(view, settings, replicas.len()) != replicas.len() {
            return Some(Reason::Resize);
        }
        let is_drained = |it: &PlacedReplica| view.drain(it.broker) == Drain::Replicas;
        replicas.iter().any(is_drained).then_some(Reason::Drain)
    }

    /// Why the partition cannot get other replicas now, whatever brokers there are.
    fn obstacle(
        &self,
        partition: PartitionId,
        placement: &Placement,
        reason: Reason,
    ) -> Option<&'static str> {
        if self.situation.leaderless.contains(&partition) {
            return Some("no leader that could change that: most of the replicas have to run");
        }
        if !placement.all().iter().any(|it| self.is_whole(it))
            && !self.former.contains_key(&partition)
        {
            return Some("no undamaged replica to copy from: all files are kept");
        }
        let can_wait = !matches!(reason, Reason::Replace(_));
        (can_wait && self.situation.postponed.contains(&partition))
            .then_some("the last move was cancelled: it is tried again later")
    }

    /// `width` brokers, and those of them whose failed replica is replaced where it is.
    fn choose_or_renew(
        &self,
        partition: PartitionId,
        placement: &Placement,
        width: usize,
    ) -> Option<(Vec<BrokerId>, Vec<BrokerId>)> {
        let mut brokers = self.choose(partition, placement, width);
        let mut renewed = self.renewable(partition, placement);
        renewed.truncate(width.saturating_sub(brokers.len()));
        let present = placement.wanted();
        let is_new = |broker: &BrokerId| present.iter().all(|it| it.broker != *broker);
        if !renewed.is_empty() || brokers.iter().any(is_new) {
            brokers.extend(&renewed);
            // Others that have to go, but still vote, stay until it is their turn.
            let later = present
                .iter()
                .filter(|it| self.runs(it) && !brokers.contains(&it.broker));
            let later: Vec<BrokerId> = later.map(|it| it.broker).collect();
            brokers.extend(later);
            brokers.truncate(width);
        }
        (brokers.len() == width).then_some((brokers, renewed))
    }

    /// S24: fewer than `width` brokers, if those with former replicas make up the rest. The end of this move deletes those
    /// replicas, and the next move restores the number.
    fn choose_fewer(
        &self,
        partition: PartitionId,
        placement: &Placement,
        width: usize,
    ) -> Option<Vec<BrokerId>> {
        let former = self.former.get(&partition)?.iter().copied();
        let brokers = self.choose(partition, placement, width);
        let later = former
            .filter(|it| self.is_used(*it) && !brokers.contains(it))
            .count();
        let is_valid = is_valid_target(&brokers, self.situation.view.feature_level);
        (is_valid && brokers.len() + later >= width).then_some(brokers)
    }

    /// Keeps what is good, and adds brokers with few replicas, in as many racks as possible.
    fn choose(&self, partition: PartitionId, placement: &Placement, width: usize) -> Vec<BrokerId> {
        let view = self.situation.view;
        let stays = |it: &&PlacedReplica| {
            self.is_good(partition, it) && view.drain(it.broker) != Drain::Replicas
        };
        let staying = placement.wanted().iter().filter(stays);
        let mut brokers: Vec<BrokerId> = staying.map(|it| it.broker).collect();
        while brokers.len() > width {
            // Those stay that can vote and have every record.
            let needless = brokers.iter().copied().max_by_key(|it| {
                let is_whole = placement
                    .replica_on(*it)
                    .is_some_and(|it| self.is_whole(&it));
                (
                    !is_whole,
                    self.neighbours(*it, &brokers),
                    self.load(*it).replicas,
                )
            });
            brokers.retain(|it| Some(*it) != needless);
        }
        while brokers.len() < width {
            let others = self.situation.brokers.keys().copied();
            let others = others.filter(|it| !brokers.contains(it));
            let able = others.filter(|it| match placement.replica_on(*it) {
                Some(replica) => self.is_good(partition, &replica) && self.is_used(*it),
                None => self.can_take(*it, partition) && !self.has_former(*it, partition),
            });
            // A busy broker in the right rack is waited for, so that the replica is copied only once.
            let best = able.min_by_key(|it| {
                let load = self.load(*it);
                (
                    self.neighbours(*it, &brokers),
                    placement.replica_on(*it).is_none(),
                    self.is_busy(*it),
                    load.replicas,
                    load.bytes,
                )
            });
            match best {
                Some(best) => brokers.push(best),
                None => break,
            }
        }
        brokers
    }

    /// Brokers that can get a new replica in place of a failed one.
    fn renewable(&self, partition: PartitionId, placement: &Placement) -> Vec<BrokerId> {
        // The old replica is deleted afterwards, so the disk gets no fuller.
        let fits = |broker| {
            let needed = self.load(broker).expected_bytes + self.bytes(partition);
            self.is_used(broker) && needed <= self.condition(broker).available_bytes
        };
        let failed = &self.situation.faults.failed;
        let replicas = placement.wanted().iter();
        let failed = replicas.filter(|it| failed.contains(&it.replica) && fits(it.broker));
        let (mut running, closed): (Vec<&PlacedReplica>, Vec<_>) =
            failed.partition(|it| self.runs(it));
        // One that runs is closed for its successor, and the others have to remain a quorum.
        let voting = placement.replicas.iter().filter(|it| self.runs(it)).count();
        running.truncate(voting.saturating_sub(placement.replicas.len() / 2 + 1));
        closed.iter().chain(&running).map(|it| it.broker).collect()
    }
}
