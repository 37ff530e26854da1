//! The targets that the operator has given to partitions. The replica of an abandoned target can keep its vote until the
//! move ends, and the metadata does not list it. The group may also have shrunk to a former number of replicas.

use std::collections::{BTreeMap, BTreeSet};

use qute_proto::ids::BrokerId;

#[derive(Debug, Default)]
struct Asked {
    /// The partition's voters in the metadata. They change only when a move ends.
    from: BTreeSet<BrokerId>,
    to: BTreeSet<BrokerId>,
    replicas_min: Option<usize>,
}

/// By topic and partition.
#[derive(Debug, Default)]
pub(crate) struct Targets(BTreeMap<(String, u32), Asked>);

impl Targets {
    pub(crate) fn note(&mut self, topic: &str, number: u32, voters: &[BrokerId], to: &[BrokerId]) {
        self.entry(topic, number, voters).to.extend(to);
    }

    /// Notes a value that the topic's setting `replicas` has or had with these voters.
    pub(crate) fn note_replicas(
        &mut self,
        topic: &str,
        number: u32,
        voters: &[BrokerId],
        replicas: usize,
    ) {
        let min = &mut self.entry(topic, number, voters).replicas_min;
        *min = Some(min.map_or(replicas, |min| min.min(replicas)));
    }

    /// The smallest value of `replicas` that was noted with these voters.
    pub(crate) fn replicas_min(
        &self,
        topic: &str,
        number: u32,
        voters: &[BrokerId],
    ) -> Option<usize> {
        self.get(topic, number, voters)?.replicas_min
    }

    /// The brokers of former targets that are neither voters nor learners.
    pub(crate) fn abandoned(
        &self,
        topic: &str,
        number: u32,
        voters: &[BrokerId],
        learners: &[BrokerId],
    ) -> Vec<BrokerId> {
        let asked = self.get(topic, number, voters);
        let brokers = asked.into_iter().flat_map(|it| it.to.difference(&it.from));
        brokers
            .filter(|it| !learners.contains(it))
            .copied()
            .collect()
    }

    fn get(&self, topic: &str, number: u32, voters: &[BrokerId]) -> Option<&Asked> {
        let from = voters.iter().copied().collect();
        let asked = self.0.get(&(topic.to_owned(), number));
        asked.filter(|it| it.from == from)
    }

    fn entry(&mut self, topic: &str, number: u32, voters: &[BrokerId]) -> &mut Asked {
        let asked = self.0.entry((topic.to_owned(), number)).or_default();
        let from = voters.iter().copied().collect();
        if asked.from != from {
            *asked = Asked {
                from,
                ..Asked::default()
            };
        }
        asked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_targets_count_until_the_voters_change() {
        let [a, b, c, d] = [0, 1, 2, 3].map(BrokerId);
        let mut targets = Targets::default();
        targets.note("t", 0, &[a], &[b]);
        assert_eq!(targets.abandoned("t", 0, &[a], &[b]), []);
        targets.note("t", 0, &[a], &[c]);
        assert_eq!(targets.abandoned("t", 0, &[a], &[c]), [b]);
        assert_eq!(targets.abandoned("t", 1, &[a], &[c]), []);
        assert_eq!(targets.abandoned("t", 0, &[c], &[]), []);
        targets.note("t", 0, &[c], &[d]);
        assert_eq!(targets.abandoned("t", 0, &[c], &[d]), []);
    }

    #[test]
    fn smallest_number_of_replicas_counts_until_the_voters_change() {
        let voters = [0, 1, 2, 3, 4].map(BrokerId);
        let mut targets = Targets::default();
        targets.note_replicas("t", 0, &voters, 3);
        targets.note_replicas("t", 0, &voters, 5);
        assert_eq!(targets.replicas_min("t", 0, &voters), Some(3));
        assert_eq!(targets.replicas_min("t", 0, &voters[1..]), None);
    }
}
