//! The assignors that a member can name in `group.remote.assignor` (pure).

use std::collections::{BTreeMap, BTreeSet};

use qute_proto::ids::{PartitionId, TopicId};

pub(in crate::groups) type Partitions = BTreeSet<PartitionId>;

/// The form that partitions have in messages and entries.
pub(in crate::groups) fn by_topic<'a>(
    partitions: impl IntoIterator<Item = &'a PartitionId>,
) -> BTreeMap<TopicId, Vec<i32>> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for it in partitions {
        topics
            .entry(it.topic)
            .or_default()
            .push(it.partition.cast_signed());
    }
    topics
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::groups) enum Assignor {
    /// Evens out the members' numbers of partitions, and moves few of them.
    Uniform,
    /// Splits each topic into ranges, so that the partitions of a key in topics of equal size have one owner.
    Range,
}

pub(super) struct Subscriber<'a> {
    pub(super) topics: BTreeSet<TopicId>,
    pub(super) previous: &'a Partitions,
}

impl Assignor {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    pub(in crate::groups) fn named(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range]
            .into_iter()
            .find(|it| it.name() == name)
    }

    /// Gives each partition to one subscriber of its topic. `sizes` has the topics' numbers of partitions.
    pub(super) fn assign(
        self,
        sizes: &BTreeMap<TopicId, u32>,
        members: &[Subscriber<'_>],
    ) -> Vec<Partitions> {
        match self {
            Self::Uniform => uniform(sizes, members),
            Self::Range => range(sizes, members),
        }
    }
}

fn subscribers(members: &[Subscriber<'_>], topic: TopicId) -> Vec<usize> {
    Vec::from_iter((0..members.len()).filter(|it| members[*it].topics.contains(&topic)))
}

fn partitions(topic: TopicId, size: u32) -> impl Iterator<Item = PartitionId> {
    (0..size).map(move |partition| PartitionId { topic, partition })
}

fn range(sizes: &BTreeMap<TopicId, u32>, members: &[Subscriber<'_>]) -> Vec<Partitions> {
    let mut shares = vec![Partitions::new(); members.len()];
    for (&topic, &size) in sizes {
        let subscribers = subscribers(members, topic);
        let mut rest = partitions(topic, size);
        for (rank, &member) in subscribers.iter().enumerate() {
            let count = (size as usize)
                .saturating_sub(rank)
                .div_ceil(subscribers.len());
            shares[member].extend(rest.by_ref().take(count));
        }
    }
    shares
}

fn uniform(sizes: &BTreeMap<TopicId, u32>, members: &[Subscriber<'_>]) -> Vec<Partitions> {
    let mut free = Partitions::from_iter(sizes.iter().flat_map(|it| partitions(*it.0, *it.1)));
    let mut shares = Vec::new();
    for member in members {
        let previous = member.previous.iter().copied();
        let mut kept = Vec::from_iter(
            previous.filter(|it| member.topics.contains(&it.topic) && free.remove(it)),
        );
        // A member gives from the end of its share, and so gives a part of each topic.
        kept.sort_by_key(|it| it.partition);
        shares.push(kept);
    }
    // Topics that few members can take go first.
    let mut topics = Vec::from_iter(
        sizes
            .iter()
            .map(|(&topic, &size)| (subscribers(members, topic), topic, size)),
    );
    topics.sort_by_key(|it| it.0.len());
    for (subscribers, topic, size) in topics {
        let mut loads =
            BTreeSet::from_iter(subscribers.into_iter().map(|it| (shares[it].len(), it)));
        for partition in partitions(topic, size).filter(|it| free.contains(it)) {
            if let Some((load, member)) = loads.pop_first() {
                shares[member].push(partition);
                loads.insert((load + 1, member));
            }
        }
    }
    while even_out(&mut shares, members) {}
    shares.into_iter().map(Partitions::from_iter).collect()
}

/// Moves partitions from the largest shares to the smallest that can take them, and returns whether it has moved any. Each move
/// lowers the sum of the squared loads, so repeated calls come to an end.
fn even_out(shares: &mut [Vec<PartitionId>], members: &[Subscriber<'_>]) -> bool {
    let mut loads: BTreeSet<(usize, usize)> = shares.iter().map(Vec::len).zip(0..).collect();
    let mut has_moved = false;
    while let Some((most, giver)) = loads.pop_last() {
        let takers = loads.iter().take_while(|it| it.0 + 1 < most);
        let found = takers.copied().find_map(|(least, taker)| {
            let topics = &members[taker].topics;
            let index = shares[giver]
                .iter()
                .rposition(|it| topics.contains(&it.topic))?;
            Some((least, taker, index))
        });
        if let Some((least, taker, index)) = found {
            let partition = shares[giver].remove(index);
            shares[taker].push(partition);
            loads.remove(&(least, taker));
            loads.extend([(most - 1, giver), (least + 1, taker)]);
            has_moved = true;
        }
    }
    has_moved
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn assign(assignor: Assignor, sizes: &[u32], previous: &[Partitions]) -> Vec<Partitions> {
        let ids = (1..).map(|it| TopicId(Uuid::from_u128(it)));
        let sizes = BTreeMap::from_iter(ids.zip(sizes.iter().copied()));
        let members = previous.iter().map(|previous| Subscriber {
            topics: sizes.keys().copied().collect(),
            previous,
        });
        assignor.assign(&sizes, &Vec::from_iter(members))
    }

    #[test]
    fn range_keeps_equal_numbers_of_equal_topics_together() {
        let shares = assign(Assignor::Range, &[5, 5, 1], &vec![Partitions::new(); 3]);
        let numbers = shares
            .iter()
            .map(|share| Vec::from_iter(share.iter().map(|it| it.partition)));
        assert_eq!(
            Vec::from_iter(numbers),
            [vec![0, 1, 0, 1, 0], vec![2, 3, 2, 3], vec![4, 4]]
        );
    }

    #[test]
    fn uniform_is_even_and_moves_only_to_who_joins_and_from_who_leaves() {
        let mut shares = Vec::new();
        for joins in [[true; 8], [false; 8]].concat() {
            if joins {
                shares.push(Partitions::new());
            } else {
                shares.remove(0);
            }
            let next = assign(Assignor::Uniform, &[7, 1, 12], &shares);
            for (old, new) in shares.iter().zip(&next) {
                assert!((20 / next.len()..=20_usize.div_ceil(next.len())).contains(&new.len()));
                assert!(if joins {
                    old.is_empty() || new.is_subset(old)
                } else {
                    old.is_subset(new)
                });
            }
            shares = next;
        }
    }
}
