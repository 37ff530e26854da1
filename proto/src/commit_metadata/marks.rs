//! How far each output partition of a transform has had its results, so that a successor notices a loss there (S38). Pure.

use std::collections::BTreeMap;

use super::{CommitMetadata, Field};
use crate::ids::{PartitionId, TopicId};

/// What is known about the results of one writer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutputMarks {
    /// From this input on, the plan says where the writer's results have gone.
    pub first_input: u64,
    /// The writer's marks have been at least these.
    pub marks: BTreeMap<PartitionId, u64>,
    /// By output topic: after so many recoveries of the input, no mark there has covered a lost input.
    pub checked: BTreeMap<TopicId, u64>,
}

impl OutputMarks {
    /// Knows no mark yet.
    #[must_use]
    pub fn new(first_input: u64) -> Self {
        Self {
            first_input,
            marks: BTreeMap::new(),
            checked: BTreeMap::new(),
        }
    }
}

impl CommitMetadata<'_> {
    /// `None` if the field belongs to another writer than the plan does. No mark is above the committed `offset`.
    #[must_use]
    pub fn output_marks(&self, offset: u64) -> Option<OutputMarks> {
        let mut parts = self.get(Field::Marks)?.split('/');
        if parts.next()?.parse::<u64>().ok()? != self.plan_writer()?.0 {
            return None;
        }
        let mut known = OutputMarks::new(parts.next()?.parse().ok()?);
        let topic_of =
            |id: &str| TopicId::from_wire(&u128::from_str_radix(id, 16).ok()?.to_be_bytes());
        for part in parts {
            if let Some((id, recoveries)) = part.split_once('@') {
                known
                    .checked
                    .insert(topic_of(id)?, recoveries.parse().ok()?);
                continue;
            }
            let (id, distances) = part.split_once(':')?;
            let topic = topic_of(id)?;
            for (partition, distance) in (0..).zip(distances.split(',')) {
                if !distance.is_empty() {
                    let mark = offset.checked_sub(distance.parse().ok()?)?;
                    known.marks.insert(PartitionId { topic, partition }, mark);
                }
            }
        }
        Some(known)
    }

    /// Appends [`Field::Marks`] to a text with a plan, with as many marks as fit.
    pub fn push_output_marks(&mut self, offset: u64, known: &OutputMarks) {
        let Some(writer) = self.plan_writer() else {
            return;
        };
        let room = Self::BYTES_MAX.saturating_sub(self.0.len() + 1);
        let mut field = format!(
            "{}{}/{}",
            Field::Marks.prefix(),
            writer.0,
            known.first_input
        );
        for (topic, recoveries) in &known.checked {
            let item = format!("/{:x}@{recoveries}", topic.0.as_u128());
            if field.len() + item.len() <= room {
                field.push_str(&item);
            }
        }
        let mut previous: Option<PartitionId> = None;
        for (place, mark) in &known.marks {
            let (mut item, from) = match previous.replace(*place) {
                Some(it) if it.topic == place.topic => (String::new(), it.partition),
                _ => (format!("/{:x}:", place.topic.0.as_u128()), 0),
            };
            item.extend((from..place.partition).map(|_| ','));
            item.push_str(&offset.saturating_sub(*mark).to_string());
            if field.len() + item.len() > room {
                break;
            }
            field.push_str(&item);
        }
        if field.len() <= room {
            self.push_fields(&field);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAN: &str = "writer=7;limit=200;out=";

    fn known(marks: impl IntoIterator<Item = (u128, u32, u64)>) -> OutputMarks {
        let mut known = OutputMarks::new(5);
        for (topic, partition, mark) in marks {
            let topic = TopicId(uuid::Uuid::from_u128(topic));
            known.marks.insert(PartitionId { topic, partition }, mark);
        }
        known
    }

    fn stored(known: &OutputMarks) -> String {
        let mut metadata = CommitMetadata::new(PLAN);
        metadata.push_output_marks(100, known);
        metadata.into_string()
    }

    #[test]
    fn marks_have_their_golden_text_and_hold_for_one_writer() {
        let text = stored(&known([(31, 0, 97), (31, 2, 150), (32, 1, 60)]));
        assert_eq!(text, format!("{PLAN};marks=7/5/1f:3,,0/20:,40"));
        assert_eq!(
            CommitMetadata::new(&text).output_marks(100),
            Some(known([(31, 0, 97), (31, 2, 100), (32, 1, 60)]))
        );
        let renewed = text.replace("writer=7", "writer=8");
        assert_eq!(CommitMetadata::new(&renewed).output_marks(100), None);
    }

    #[test]
    fn checked_outputs_have_their_golden_text() {
        let mut known = known([(31, 0, 97)]);
        known.checked.insert(TopicId(uuid::Uuid::from_u128(32)), 2);
        let text = stored(&known);
        assert_eq!(text, format!("{PLAN};marks=7/5/20@2/1f:3"));
        assert_eq!(CommitMetadata::new(&text).output_marks(100), Some(known));
    }

    #[test]
    fn marks_beyond_the_limit_are_left_out_whole() {
        let text = stored(&known((0..2000).map(|partition| (31, partition, 1))));
        assert!(text.len() <= CommitMetadata::BYTES_MAX);
        let read = CommitMetadata::new(&text).output_marks(100).unwrap();
        assert!(read.marks.len() > 1024 && read.marks.values().all(|mark| *mark == 1));
    }
}
