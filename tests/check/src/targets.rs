//! The targets that the operator has given to partitions. The replica of an abandoned target can keep its vote until the
//! move ends, and the metadata does not list it.

use std::collections::{BTreeMap, BTreeSet};

use qute_proto::ids::BrokerId;

#[derive(Debug, Default)]
struct Asked {
    /// The partition's voters in the metadata. They change only when a move ends.
    from: BTreeSet<BrokerId>,
    to: BTreeSet<BrokerId>,
}

/// By topic and partition.
#[derive(Debug, Default)]
pub(crate) struct Targets(BTreeMap<(String, u32), Asked>);

impl Targets {
    pub(crate) fn note(&mut self, topic: &str, number: u32, voters: &[BrokerId], to: &[BrokerId]) {
        let asked = self.0.entry((topic.to_owned(), number)).or_default();
        let from = voters.iter().copied().collect();
        if asked.from != from {
            asked.to.clear();
            asked.from = from;
        }
        asked.to.extend(to);
    }

    /// The brokers of former targets that are neither voters nor learners.
    pub(crate) fn abandoned(
        &self,
        topic: &str,
        number: u32,
        voters: &[BrokerId],
        learners: &[BrokerId],
    ) -> Vec<BrokerId> {
        let from = voters.iter().copied().collect();
        let asked = self.0.get(&(topic.to_owned(), number));
        let asked = asked.filter(|it| it.from == from);
        let brokers = asked.into_iter().flat_map(|it| it.to.difference(&it.from));
        brokers
            .filter(|it| !learners.contains(it))
            .copied()
            .collect()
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
}
