//! What all holders of an input partition have to agree on (S32). It is a part of each commit. Pure.

use std::collections::BTreeMap;
use std::fmt;

use super::{CommitMetadata, Field};
use crate::ids::{ProducerId, TopicId};
use crate::partition::Partitioner;

/// How results are placed in an output topic. It is displayed as it is stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Layout {
    /// The number of partitions.
    pub partitions: u32,
    /// For results with a key.
    pub partitioner: Partitioner,
}

impl Layout {
    /// An earlier release cannot read a plan with a letter, and takes a new writer. So it repeats results, where it would
    /// otherwise drop them under the marks of other partitions.
    fn suffix(partitioner: Partitioner) -> &'static str {
        match partitioner {
            Partitioner::Ranges => "",
            Partitioner::Murmur2 => "m",
            Partitioner::Crc32 => "c",
            Partitioner::Remainder => "r",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        Partitioner::ALL.into_iter().find_map(|partitioner| {
            let partitions: u32 = text.strip_suffix(Self::suffix(partitioner))?.parse().ok()?;
            (partitions > 0).then_some(Self {
                partitions,
                partitioner,
            })
        })
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.partitions, Self::suffix(self.partitioner))
    }
}

/// The layouts of an output topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spread {
    /// For the inputs before those of `next`.
    pub layout: Layout,
    /// From this input on, another layout.
    pub next: Option<(u64, Layout)>,
}

/// Where the results of a transform go. It is displayed as its stored fields.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// The id under which the results are stored.
    pub writer: ProducerId,
    /// No result of an input from this offset on has left.
    pub limit: u64,
    /// The output topics.
    pub topics: BTreeMap<TopicId, Spread>,
}

impl Plan {
    /// So many topics fit into the metadata of a commit.
    pub const TOPICS_MAX: usize = 48;

    /// Allows nothing yet.
    #[must_use]
    pub fn new(writer: ProducerId) -> Self {
        Self {
            writer,
            limit: 0,
            topics: BTreeMap::new(),
        }
    }

    /// The layout for the results of an input. `None` if they may not leave under this plan.
    #[must_use]
    pub fn layout(&self, topic: TopicId, input: u64) -> Option<Layout> {
        let spread = self.topics.get(&topic).filter(|_| input < self.limit)?;
        Some(match spread.next {
            Some((from, layout)) if input >= from => layout,
            _ => spread.layout,
        })
    }
}

impl CommitMetadata<'_> {
    /// The writer, if brokers take the text for a plan. They ask less than [`Self::plan`], and applied commands depend on
    /// this rule, so it must not change.
    #[must_use]
    pub fn plan_writer(&self) -> Option<ProducerId> {
        let number = |field| self.get(field)?.parse::<u64>().ok();
        let writer = number(Field::Writer)?;
        (number(Field::Limit).is_some() && self.get(Field::Out).is_some())
            .then_some(ProducerId(writer))
    }

    /// The fields of a plan, also of one that cannot be read. Members that do not transform keep them.
    #[must_use]
    pub fn plan_fields(&self) -> String {
        self.rewrite(|field| field.is_some_and(Field::is_of_plan), None)
    }

    /// Whether the text ends as [`Plan::new`] is written.
    #[must_use]
    pub fn ends_with_empty_plan(&self) -> bool {
        self.0.ends_with(";limit=0;out=")
    }

    /// Whether [`Field::Out`] names a topic, whose id is given as it is displayed.
    #[must_use]
    pub fn has_output(&self, topic_id: &str) -> bool {
        let start = format!("{}:", topic_id.replace('-', "").trim_start_matches('0'));
        let outputs = self.get(Field::Out).unwrap_or_default();
        outputs.split(',').any(|output| output.starts_with(&start))
    }

    /// `None` for a text that no transform has written.
    #[must_use]
    pub fn plan(&self) -> Option<Plan> {
        let topic = |text: &str| {
            let (id, counts) = text.split_once(':')?;
            let id = u128::from_str_radix(id, 16).ok()?.to_be_bytes();
            let (first, next) = counts
                .split_once('>')
                .map_or((counts, None), |(first, next)| (first, Some(next)));
            let next = match next {
                Some(next) => {
                    let (from, layout) = next.split_once(':')?;
                    Some((from.parse().ok()?, Layout::parse(layout)?))
                }
                None => None,
            };
            Some((
                TopicId::from_wire(&id)?,
                Spread {
                    layout: Layout::parse(first)?,
                    next,
                },
            ))
        };
        Some(Plan {
            writer: ProducerId(self.get(Field::Writer)?.parse().ok().filter(|id| *id > 0)?),
            limit: self.get(Field::Limit)?.parse().ok()?,
            topics: self
                .get(Field::Out)?
                .split_terminator(',')
                .map(topic)
                .collect::<Option<_>>()?,
        })
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [writer, limit, out] = [Field::Writer, Field::Limit, Field::Out].map(Field::prefix);
        write!(f, "{writer}{};{limit}{};{out}", self.writer.0, self.limit)?;
        for (number, (id, spread)) in self.topics.iter().enumerate() {
            let separator = if number == 0 { "" } else { "," };
            write!(f, "{separator}{:x}:{}", id.0.as_u128(), spread.layout)?;
            if let Some((from, layout)) = spread.next {
                write!(f, ">{from}:{layout}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u128) -> TopicId {
        TopicId(uuid::Uuid::from_u128(number))
    }

    #[test]
    fn stored_text_says_where_results_go() {
        let text = "writer=7;limit=2000;out=1f:4>1500:6,20:1,22:3m>9:3c,23:2r";
        let plan = CommitMetadata::new(text).plan().unwrap();
        assert_eq!(plan.to_string(), text);
        assert!(crate::group_state::has_plan(text));
        let counts =
            [1499, 1500, 2000].map(|input| plan.layout(id(31), input).map(|it| it.partitions));
        assert_eq!(counts, [Some(4), Some(6), None]);
        let rules = [8, 9].map(|input| plan.layout(id(34), input).unwrap().partitioner);
        assert_eq!(rules, [Partitioner::Murmur2, Partitioner::Crc32]);
        assert_eq!(plan.layout(id(33), 0), None);
        for foreign in [
            "",
            "writer=me",
            "writer=0;limit=1;out=",
            "writer=7;limit=1;out=1f:0",
        ] {
            assert_eq!(CommitMetadata::new(foreign).plan(), None, "{foreign}");
        }
    }

    #[test]
    fn longest_plan_fits_into_a_commit() {
        let layout = Layout {
            partitions: 1024,
            partitioner: Partitioner::Crc32,
        };
        let spread = Spread {
            layout,
            next: Some((u64::MAX, layout)),
        };
        let plan = Plan {
            writer: ProducerId(u64::MAX),
            limit: u64::MAX,
            topics: (0..)
                .take(Plan::TOPICS_MAX)
                .map(|it| (id(u128::MAX - it), spread))
                .collect(),
        };
        assert!(plan.to_string().len() < 4000);
    }
}
