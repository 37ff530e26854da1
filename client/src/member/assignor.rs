//! Computes which member of a group reads which partition. Pure.
//!
//! The coordinator asks one member for the assignment of a generation, and accepts the first answer.
//!
//! ```text
//!  keep the present assignment --> deal out the rest --------> balance
//!  (or else whoever has the        to the least loaded         from the most loaded member to the least loaded one,
//!   claim keeps the partition)     reader, near a replica      while they differ by two partitions or more
//! ```
//!
//! - Every partition that a member reads is assigned, and no single move would make the loads more even.
//! - Where all members read the same topics, as few partitions as possible move.
//! - A partition that has to move goes to a member in the rack of a replica, if the loads allow it.
//! - The order in which the task names the members has no influence.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use qute_env::Threshold;
use qute_env::collections::HashMap;
use qute_proto::ids::{BrokerId, MemberId, PartitionId, TopicId};
use qute_proto::partition::PARTITIONS_MAX;
use qute_proto::v1;

use crate::error::{Code, Error, Result};
use crate::routing::View;

/// A move considers so many partitions at most, since a member can have a hundred thousand.
const CANDIDATES_MAX: Threshold<usize> = Threshold::new("client.candidates_max", 100, &[1, 3]);

/// The racks that have a replica, for each partition of a topic.
type Racks = BTreeMap<TopicId, Vec<BTreeSet<String>>>;

/// Names this assignor to the coordinator. Members with different versions cannot share a group, so each change of the
/// results needs a new version.
pub(crate) fn version() -> v1::AssignorVersion {
    v1::AssignorVersion {
        name: "sticky".to_owned(),
        version: 1,
    }
}

/// The racks of all replicas that the view knows.
pub(crate) fn racks(view: &View) -> Racks {
    let racks_of = |voters: &Vec<BrokerId>| {
        let brokers = voters.iter().filter_map(|id| view.brokers.get(id));
        brokers.map(|broker| broker.rack.clone()).collect()
    };
    let topics = view.topics.values();
    topics
        .map(|topic| (topic.id, topic.voters.iter().map(racks_of).collect()))
        .collect()
}

/// Computes the assignment that the coordinator asks for.
///
/// # Errors
/// [`ErrorKind::Internal`]: the task contains malformed ids.
pub(crate) fn assign(task: &v1::AssignTask, racks: &Racks) -> Result<Vec<v1::MemberAssignment>> {
    let mut plan = PlannedAssignment::new(task, racks)?;
    while plan.balance() {}
    Ok(plan.to_wire())
}

struct PlannedMember {
    id: MemberId,
    /// Empty if unknown.
    rack: String,
    /// The topics that it reads, and how many partitions of each one it knows.
    topics: HashMap<TopicId, u32>,
    /// What the plan gives to it.
    partitions: BTreeSet<PartitionId>,
}

impl PlannedMember {
    fn reads(&self, place: PartitionId) -> bool {
        let known = self.topics.get(&place.topic);
        known.is_some_and(|known| place.partition < *known)
    }
}

struct PlannedAssignment<'a> {
    /// In the order of their ids. Below, a member is its number in this list.
    members: Vec<PlannedMember>,
    /// Who has the claim on a partition now.
    holders: HashMap<PartitionId, usize>,
    racks: &'a Racks,
}

impl<'a> PlannedAssignment<'a> {
    /// Keeps the present assignment as far as possible, and deals out the rest.
    fn new(task: &v1::AssignTask, racks: &'a Racks) -> Result<Self> {
        let mut told: Vec<&v1::GroupMember> = task.members.iter().collect();
        told.sort_unstable_by(|a, b| a.member_id.cmp(&b.member_id));
        let mut plan = Self {
            members: told
                .iter()
                .map(|it| read_member(it))
                .collect::<Result<_>>()?,
            holders: HashMap::default(),
            racks,
        };
        let mut targets = HashMap::default();
        for (number, told) in told.into_iter().enumerate() {
            let reads = |place: &PartitionId| plan.members[number].reads(*place);
            for place in read_partitions(&told.targets)?.into_iter().filter(reads) {
                targets.entry(place).or_insert(number);
            }
            for place in read_partitions(&told.claims)?.into_iter().filter(reads) {
                plan.holders.entry(place).or_insert(number);
            }
        }
        let mut free = Vec::new();
        for place in plan.all_partitions() {
            match targets.get(&place).or(plan.holders.get(&place)) {
                Some(owner) => _ = plan.members[*owner].partitions.insert(place),
                None => free.push(place),
            }
        }
        plan.deal_out(&free);
        Ok(plan)
    }

    /// All partitions that a member reads, in their order.
    fn all_partitions(&self) -> Vec<PartitionId> {
        let mut counts = BTreeMap::<TopicId, u32>::new();
        for (topic, known) in self.members.iter().flat_map(|it| &it.topics) {
            let count = counts.entry(*topic).or_default();
            *count = (*known).max(*count);
        }
        let of_topic =
            |(topic, count)| (0..count).map(move |partition| PartitionId { topic, partition });
        counts.into_iter().flat_map(of_topic).collect()
    }

    /// Gives each partition to a reader near a replica that has less than its share, or else to the least loaded one.
    fn deal_out(&mut self, free: &[PartitionId]) {
        let assigned: usize = self.members.iter().map(|it| it.partitions.len()).sum();
        let share = (assigned + free.len()) / self.members.len().max(1);
        for places in free.chunk_by(|a, b| a.topic == b.topic) {
            let members = self.members.iter().enumerate();
            let readers = members.filter(|(_, it)| it.topics.contains_key(&places[0].topic));
            let readers: Vec<usize> = readers.map(|(number, _)| number).collect();
            for &place in places {
                let readers = readers.iter().copied();
                let readers = readers.filter(|reader| self.members[*reader].reads(place));
                let best = readers.min_by_key(|&reader| {
                    let (load, is_near) = (self.load(reader), self.is_near(reader, place));
                    (!(is_near && load < share), load, !is_near, reader)
                });
                if let Some(reader) = best {
                    self.members[reader].partitions.insert(place);
                }
            }
        }
    }

    /// Moves partitions from the most loaded members to the least loaded ones. Returns whether it has moved any. Then
    /// another round can find more, if members read different topics.
    fn balance(&mut self) -> bool {
        let mut has_moved = false;
        let members = 0..self.members.len();
        let mut by_load: BTreeSet<_> = members.map(|it| (self.load(it), it)).collect();
        while let Some((load, giver)) = by_load.pop_last() {
            let less_loaded = by_load.iter().take_while(|(other, _)| other + 2 <= load);
            let found = less_loaded.copied().find_map(|taker| {
                let place = self.choose(giver, taker.1)?;
                Some((taker, place))
            });
            let Some((taker, place)) = found else {
                // No member can take anything from this one.
                continue;
            };
            by_load.remove(&taker);
            self.members[giver].partitions.remove(&place);
            self.members[taker.1].partitions.insert(place);
            by_load.extend([(load - 1, giver), (taker.0 + 1, taker.1)]);
            has_moved = true;
        }
        has_moved
    }

    /// The partition that costs the least to move: first one that the giver has no claim on yet, then one near the taker.
    fn choose(&self, giver: usize, taker: usize) -> Option<PartitionId> {
        let places = self.members[giver].partitions.iter().copied();
        let wanted = places.filter(|place| self.members[taker].reads(*place));
        wanted.take(CANDIDATES_MAX.get()).min_by_key(|&place| {
            let is_held = self.holders.get(&place) == Some(&giver);
            let (near_taker, near_giver) = (self.is_near(taker, place), self.is_near(giver, place));
            (is_held, !near_taker, near_giver, place)
        })
    }

    fn load(&self, member: usize) -> usize {
        self.members[member].partitions.len()
    }

    /// Whether the partition has a replica in the member's rack.
    fn is_near(&self, member: usize, place: PartitionId) -> bool {
        let rack = &self.members[member].rack;
        if rack.is_empty() {
            return false;
        }
        let of_topic = self.racks.get(&place.topic);
        let number = usize::try_from(place.partition).unwrap_or(usize::MAX);
        let racks = of_topic.and_then(|racks| racks.get(number));
        racks.is_some_and(|racks| racks.contains(rack))
    }

    fn to_wire(&self) -> Vec<v1::MemberAssignment> {
        let of_member = |member: &PlannedMember| {
            let places: Vec<PartitionId> = member.partitions.iter().copied().collect();
            let topics = places.chunk_by(|a, b| a.topic == b.topic);
            let partitions = topics.map(|places| v1::TopicPartitions {
                topic_id: places[0].topic.to_wire(),
                partitions: places.iter().map(|place| place.partition).collect(),
            });
            v1::MemberAssignment {
                member_id: member.id.to_wire(),
                partitions: partitions.collect(),
            }
        };
        self.members.iter().map(of_member).collect()
    }
}

fn read_member(told: &v1::GroupMember) -> Result<PlannedMember> {
    let mut topics = HashMap::default();
    for topic in &told.topics {
        let id = TopicId::from_wire(&topic.topic_id).ok_or_else(|| malformed("topic"))?;
        topics.insert(id, topic.partitions.min(PARTITIONS_MAX));
    }
    Ok(PlannedMember {
        id: MemberId::from_wire(&told.member_id).ok_or_else(|| malformed("member"))?,
        rack: told.rack.clone(),
        topics,
        partitions: BTreeSet::new(),
    })
}

fn read_partitions(told: &[v1::TopicPartitions]) -> Result<Vec<PartitionId>> {
    let mut places = Vec::new();
    for told in told {
        let topic = TopicId::from_wire(&told.topic_id).ok_or_else(|| malformed("topic"))?;
        let partitions = told.partitions.iter();
        places.extend(partitions.map(|&partition| PartitionId { topic, partition }));
    }
    Ok(places)
}

fn malformed(what: &str) -> Error {
    let text = format!("the coordinator sent a malformed {what} id");
    Error::new(Code::Protocol, text)
}
