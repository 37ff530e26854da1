//! What all holders of an input partition have to agree on (S32). It is a part of each commit. Pure.
//!
//! `writer=7;limit=2000;out=ID:4>1500:6` says: the results are stored under writer id 7. No result of an input from
//! offset 2000 on has left. The topic with this id counts as having 4 partitions, and 6 for the inputs from 1500 on.

use std::collections::BTreeMap;
use std::fmt;

use qute_proto::ids::{ProducerId, TopicId};

/// So many fit into the metadata of a commit.
pub(super) const TOPICS_MAX: usize = 48;

/// The partitions of an output topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Spread {
    pub(super) partitions: u32,
    /// From this input on, so many.
    pub(super) next: Option<(u64, u32)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) writer: ProducerId,
    pub(super) limit: u64,
    pub(super) topics: BTreeMap<TopicId, Spread>,
}

impl Plan {
    /// Allows nothing yet.
    pub(super) fn new(writer: ProducerId) -> Self {
        Self {
            writer,
            limit: 0,
            topics: BTreeMap::new(),
        }
    }

    /// The number of partitions for the results of an input. `None` if they may not leave under this plan.
    pub(super) fn partitions(&self, topic: TopicId, input: u64) -> Option<u32> {
        let spread = self.topics.get(&topic).filter(|_| input < self.limit)?;
        Some(match spread.next {
            Some((from, partitions)) if input >= from => partitions,
            _ => spread.partitions,
        })
    }

    /// `None` for a text that no transform has written.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let field = |name| {
            text.split(';')
                .find_map(|field: &str| field.strip_prefix(name))
        };
        let count = |text: &str| text.parse().ok().filter(|count| *count > 0);
        let topic = |text: &str| {
            let (id, counts) = text.split_once(':')?;
            let id = u128::from_str_radix(id, 16).ok()?.to_be_bytes();
            let (first, next) = counts
                .split_once('>')
                .map_or((counts, None), |(first, next)| (first, Some(next)));
            let next = match next {
                Some(next) => {
                    let (from, partitions) = next.split_once(':')?;
                    Some((from.parse().ok()?, count(partitions)?))
                }
                None => None,
            };
            Some((
                TopicId::from_wire(&id)?,
                Spread {
                    partitions: count(first)?,
                    next,
                },
            ))
        };
        Some(Self {
            writer: ProducerId(field("writer=")?.parse().ok().filter(|id| *id > 0)?),
            limit: field("limit=")?.parse().ok()?,
            topics: field("out=")?
                .split_terminator(',')
                .map(topic)
                .collect::<Option<_>>()?,
        })
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "writer={};limit={};out=", self.writer.0, self.limit)?;
        for (number, (id, spread)) in self.topics.iter().enumerate() {
            let separator = if number == 0 { "" } else { "," };
            write!(f, "{separator}{:x}:{}", id.0.as_u128(), spread.partitions)?;
            if let Some((from, partitions)) = spread.next {
                write!(f, ">{from}:{partitions}")?;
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
        let text = "writer=7;limit=2000;out=1f:4>1500:6,20:1";
        let plan = Plan::parse(text).unwrap();
        assert_eq!(plan.to_string(), text);
        assert!(qute_proto::group_state::has_plan(text));
        let counts = [1499, 1500, 2000].map(|input| plan.partitions(id(31), input));
        assert_eq!(counts, [Some(4), Some(6), None]);
        assert_eq!(plan.partitions(id(33), 0), None);
        for foreign in [
            "",
            "writer=me",
            "writer=0;limit=1;out=",
            "writer=7;limit=1;out=1f:0",
        ] {
            assert_eq!(Plan::parse(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn longest_plan_fits_into_a_commit() {
        let spread = Spread {
            partitions: 1024,
            next: Some((u64::MAX, 1024)),
        };
        let plan = Plan {
            writer: ProducerId(u64::MAX),
            limit: u64::MAX,
            topics: (0..)
                .take(TOPICS_MAX)
                .map(|it| (id(u128::MAX - it), spread))
                .collect(),
        };
        assert!(plan.to_string().len() < 4000);
    }
}
