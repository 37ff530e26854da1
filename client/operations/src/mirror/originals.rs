//! Which topics of the source are copied. One attempt has a fixed set of them, and ends when that changes.

use std::collections::{BTreeMap, BTreeSet};

use qute_client::{Position, TopicDescription};
use qute_proto::ids::TopicId;
use qute_proto::topic::is_compacted;

use super::errors::of_source;
use super::state::links::{self, Ancestor, Link, LinkKey};
use super::state::{is_state, map::Map};
use super::{Mirroring, loops};
use crate::error::Error;

pub(super) struct Original {
    pub(super) topic: TopicDescription,
    /// What other mirrors have copied into it.
    pub(super) ancestors: BTreeSet<Ancestor>,
}

impl PartialEq for Original {
    fn eq(&self, other: &Self) -> bool {
        let (one, two) = (&self.topic, &other.topic);
        (one.id, &one.key_ranges, &one.config, &self.ancestors)
            == (two.id, &two.key_ranges, &two.config, &other.ancestors)
            && one.key_ranges.sources().eq(two.key_ranges.sources())
    }
}

/// By name.
pub(super) type Originals = BTreeMap<String, Original>;
/// The links that other mirrors keep in the source. `None` for those that may not be read.
pub(super) type SourceLinks = BTreeMap<TopicId, Option<Map<LinkKey>>>;

pub(super) async fn select(mirroring: &Mirroring<'_>) -> Result<Originals, Error> {
    let topics = mirroring
        .source
        .list_topics()
        .await
        .map_err(|error| of_source(&error))?;
    let mut maps = mirroring.source_links.lock().await;
    read_links(mirroring, &topics, &mut maps).await?;
    let mut originals = Originals::new();
    for topic in topics
        .iter()
        .filter(|it| (mirroring.selects)(&it.name) && !is_state(it))
    {
        let links = maps.values().flatten().flat_map(|it| {
            links::originals(&it.entries, topic).map(|(_, link)| (it.topic.as_str(), link))
        });
        let links = Vec::from_iter(links);
        let original = Original {
            ancestors: links
                .iter()
                .flat_map(|(_, it)| it.ancestors.clone())
                .collect(),
            topic: topic.clone(),
        };
        match obstacle(mirroring, topic, &links, &topics).await? {
            None => drop(originals.insert(topic.name.clone(), original)),
            Some(why) if mirroring.options.regex => {
                mirroring.note_once(format!("{} is not copied: {why}", topic.name))
            }
            Some(why) => {
                return Err(Error::failed(format!(
                    "{} is not copied: {why}",
                    topic.name
                )));
            }
        }
    }
    Ok(originals)
}

async fn read_links(
    mirroring: &Mirroring<'_>,
    topics: &[TopicDescription],
    maps: &mut SourceLinks,
) -> Result<(), Error> {
    maps.retain(|id, _| topics.iter().any(|it| it.id == *id));
    for topic in topics.iter().filter(|it| is_state(it)) {
        let entry = maps
            .entry(topic.id)
            .or_insert_with(|| Some(Map::new(&mirroring.source, &topic.name)));
        let Some(map) = entry else { continue };
        match map.catch_up().await {
            Err(error) if error.is_retriable() => return Err(error.at("source")),
            Err(error) => {
                mirroring.warn_once(format!(
                    "the copies of another mirror may be copied back: source: {}",
                    error.message
                ));
                *entry = None;
            }
            Ok(()) => {}
        }
    }
    Ok(())
}

/// Why a selected topic must not be copied.
async fn obstacle(
    mirroring: &Mirroring<'_>,
    topic: &TopicDescription,
    links: &[(&str, &Link)],
    topics: &[TopicDescription],
) -> Result<Option<&'static str>, Error> {
    let (options, name) = (mirroring.options, &topic.name);
    let find = |name: &str| topics.iter().find(|it| it.name == name);
    if name
        .strip_suffix(".snapshot")
        .and_then(find)
        .is_some_and(|it| is_compacted(&it.config))
    {
        return Ok(Some("snapshots fit only the topic that they were made of"));
    }
    if options.copy_back {
        return Ok(None);
    }
    if options.regex
        && without_repeated_prefix(name, &options.prefix)
            .and_then(find)
            .is_some()
    {
        return Ok(Some(
            "its name shows that it has come back from the destination twice",
        ));
    }
    Box::pin(loops::obstacle(mirroring, topic, links)).await
}

/// `b.a.t` for `b.a.b.a.t` and the prefix `a.`. This bounds a loop through mirrors that leave no links.
fn without_repeated_prefix<'a>(name: &'a str, prefix: &str) -> Option<&'a str> {
    let splits = name.match_indices(prefix).filter(|_| !prefix.is_empty());
    let mut splits = splits.map(|(at, _)| name.split_at(at + prefix.len()));
    splits
        .find(|(round, rest)| rest.starts_with(round))
        .map(|(_, rest)| rest)
}

/// Refuses to skip records of a compacted topic. It precedes the joining, which commits the start.
pub(super) async fn check_tables(
    mirroring: &Mirroring<'_>,
    originals: &Originals,
    first: Position,
) -> Result<(), Error> {
    let tables = originals
        .values()
        .filter(|it| is_compacted(&it.topic.config) && !mirroring.options.allow_gaps);
    for Original { topic, .. } in tables {
        let ends = Vec::from_iter(
            (0..topic.key_ranges.partitions()).map(|it| (it, qute_client::OffsetSpec::End)),
        );
        let logs = mirroring
            .source
            .list_offsets(&topic.name, &ends)
            .await
            .map_err(|error| of_source(&error))?;
        let commits = mirroring.commits().await?;
        for log in logs {
            let commit = commits.iter().find(|it| {
                (it.partition.topic_id, it.partition.partition) == (topic.id, log.partition)
            });
            let skips = commit.is_none() && first != Position::Start && log.high_watermark > 0;
            if skips || commit.map_or(0, |it| it.offset) < log.log_start_offset {
                return Err(partial_table(&topic.name));
            }
        }
    }
    Ok(())
}

pub(super) fn partial_table(topic: &str) -> Error {
    Error::failed(format!("{topic} is compacted, and without its beginning a table of the copy would lack keys")).hint(format!(
        "import `qute table {topic} --output jsonl` into a new copy, and start the mirror once with --allow-gaps"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_shows_a_loop_only_after_two_rounds() {
        assert_eq!(without_repeated_prefix("b.a.b.a.t", "a."), Some("b.a.t"));
        assert_eq!(without_repeated_prefix("a.a.t", "a."), Some("a.t"));
        for (name, prefix) in [("b.a.t", "a."), ("data.meta.t", "a."), ("aa", "")] {
            assert_eq!(without_repeated_prefix(name, prefix), None);
        }
    }
}
