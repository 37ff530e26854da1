//! Which saved offsets of a group or a queue can be set. Pure.

use std::collections::BTreeMap;

use qute_client::TopicDescription;

use crate::backup::document::{SavedOffsets, SavedTopic};
use crate::text::counted;

/// The offsets of a group in a backup, by whether there are such partitions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SortedOffsets {
    pub(super) present: BTreeMap<(String, u32), u64>,
    /// The number of offsets in topics that are missing only because this is a dry run.
    in_new_topics: usize,
    /// The same for topics that would have got their records.
    pub(super) in_archived_topics: usize,
    missing: Vec<String>,
}

impl SortedOffsets {
    /// `new_topics` are those that a dry run would have created. Without a dry run, it is empty.
    pub(super) fn new(
        saved: &SavedOffsets,
        present: &BTreeMap<String, TopicDescription>,
        new_topics: &BTreeMap<String, SavedTopic>,
    ) -> Self {
        let mut sorted = Self::default();
        for (topic, offsets) in saved {
            let partitions = present.get(topic).map(|it| it.key_ranges.partitions());
            let new_partitions = new_topics.get(topic).map(|it| it.partitions);
            for (&partition, &offset) in offsets {
                if partitions.is_some_and(|partitions| partition < partitions) {
                    let place = (topic.clone(), partition);
                    sorted.present.insert(place, offset);
                } else if partitions.is_none() && new_partitions.is_some_and(|it| partition < it) {
                    sorted.in_new_topics += 1;
                } else {
                    sorted.missing.push(format!("{topic}/{partition}"));
                }
            }
        }
        sorted
    }

    /// The number of offsets that only a real run can set.
    pub(super) fn postponed(&self) -> usize {
        self.in_new_topics + self.in_archived_topics
    }

    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes =
            Vec::from_iter(self.missing.iter().map(|it| format!("{it} does not exist")));
        if self.in_new_topics > 0 {
            let number = counted(self.in_new_topics, "offset");
            notes.push(format!("{number} set to 0, because the topics are new"));
        }
        if self.in_archived_topics > 0 {
            notes.push(format!(
                "{} set in archived topics",
                counted(self.in_archived_topics, "offset")
            ));
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dry_run_tells_new_topics_from_partitions_that_do_not_exist() {
        let saved = SavedOffsets::from([
            ("gone".to_owned(), [(0, 5)].into()),
            ("new".to_owned(), [(3, 5), (4, 5)].into()),
        ]);
        let new = SavedTopic {
            partitions: 4,
            grown_from: 4,
            settings: BTreeMap::new(),
        };
        let new_topics = BTreeMap::from([("new".to_owned(), new)]);
        let sorted = SortedOffsets::new(&saved, &BTreeMap::new(), &new_topics);
        let expected = SortedOffsets {
            present: BTreeMap::new(),
            in_new_topics: 1,
            in_archived_topics: 0,
            missing: vec!["gone/0".to_owned(), "new/4".to_owned()],
        };
        assert_eq!(sorted, expected);
    }
}
