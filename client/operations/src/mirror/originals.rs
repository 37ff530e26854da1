//! Which topics of the source are copied. One attempt has a fixed set of them, and ends when that changes.

use std::collections::{BTreeMap, BTreeSet};

use qute_archive::Restore;
use qute_client::{ErrorKind, TopicDescription};
use qute_proto::ids::TopicId;
use qute_proto::topic::is_compacted;

use super::errors::of_source;
use super::state::links::{self, Ancestor, Link, LinkKey};
use super::state::{is_state, map::Map};
use super::{Mirroring, loops, snapshots};
use crate::error::Error;

pub(super) struct Original {
    pub(super) topic: TopicDescription,
    /// What other mirrors have copied into it.
    pub(super) ancestors: BTreeSet<Ancestor>,
}

impl PartialEq for Original {
    fn eq(&self, other: &Self) -> bool {
        let (one, two) = (&self.topic, &other.topic);
        // Other settings are followed within an attempt.
        (one.id, &one.key_ranges, &self.ancestors) == (two.id, &two.key_ranges, &other.ancestors)
            && is_compacted(&one.config) == is_compacted(&two.config)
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
    let mut left_out = BTreeSet::new();
    for topic in topics
        .iter()
        .filter(|it| (mirroring.selects)(&it.name) && !is_state(it))
    {
        if Restore::is_unfinished(&topic.config) {
            let text = format!("{} is not copied until its restore is finished", topic.name);
            match mirroring.options.regex && !mirroring.options.end {
                true => mirroring.note_once(text),
                false => mirroring.suspend(&topic.name, &Error::retriable(text)),
            }
            continue;
        }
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
        let Some(why) = obstacle(mirroring, topic, &links, &topics).await? else {
            originals.insert(topic.name.clone(), original);
            continue;
        };
        left_out.insert(topic.name.clone());
        let text = format!("{} is not copied: {why}", topic.name);
        match mirroring.options.regex {
            true => mirroring.note_once(text),
            false => mirroring.suspend(&topic.name, &Error::failed(text)),
        }
    }
    mirroring.left_out.replace(left_out);
    mirroring.partitions.set(
        originals
            .values()
            .map(|it| it.topic.key_ranges.partitions())
            .sum(),
    );
    name_missing(mirroring, &originals).await;
    Ok(originals)
}

/// A list lacks the topics that were deleted, and those that the mirror may not describe.
async fn name_missing(mirroring: &Mirroring<'_>, originals: &Originals) {
    let options = mirroring.options;
    if options.regex {
        if originals.is_empty() && !options.keep_running {
            mirroring.warn_once(format!(
                "no topic that can be copied matches {}",
                options.topics.join(", ")
            ));
        }
        return;
    }
    for name in &options.topics {
        if !(originals.contains_key(name)
            || mirroring.leaves_out(name)
            || mirroring.is_suspended(name))
        {
            let error = match mirroring.source.describe_topic(name).await {
                Err(error) if error.kind() == ErrorKind::Denied => of_source(&error),
                Err(error) => Error::retriable(of_source(&error).message),
                Ok(_) => Error::retriable("source: it is not among the topics that can be copied"),
            };
            mirroring.suspend(name, &error);
        }
    }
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
    if snapshots::holds_snapshots(mirroring, topic, topics).await? {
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
