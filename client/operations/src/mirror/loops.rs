//! Whether a topic that a mirror has filled from the destination may be copied there: a change of direction is no loop.

use qute_client::{ErrorKind, Position, TopicDescription};

use super::Mirroring;
use super::errors::of_destination;
use super::state::links::{Ancestor, Link};
use super::state::map::Map;
use super::state::runs::RunKey;
use crate::error::Error;
use crate::text::regex;

const OPPOSED: &str =
    "a running mirror fills it from the destination, so its records would go round";
const REPEATS: &str = "a mirror has filled it from the destination, so its records would go round; a new group with -o end leaves those out, and --copy-back copies them";

/// `links` are those of the topic, each with the name of the topic that stores it. A refusal lasts as long as the process.
pub(super) async fn obstacle(
    mirroring: &Mirroring<'_>,
    topic: &TopicDescription,
    links: &[(&str, &Link)],
) -> Result<Option<&'static str>, Error> {
    let known = mirroring.reversals.borrow().get(&topic.id).copied();
    if let Some(Some(why)) = known {
        return Ok(Some(why));
    }
    let copy = format!("{}{}", mirroring.options.prefix, topic.name);
    let mut verdict = known;
    for (state, link) in links {
        for ancestor in &link.ancestors {
            if verdict.flatten().is_some() || !closes_loop(mirroring, ancestor, &copy).await? {
                continue;
            }
            verdict = Some(
                if !link.has_ended && is_mirrored(mirroring, ancestor).await? {
                    Some(OPPOSED)
                } else {
                    // It is asked once, because the mirror's first commit can lie before the last copied record.
                    (known.is_none()
                        && repeats(mirroring, topic, state, ancestor.name != copy).await?)
                        .then_some(REPEATS)
                },
            );
        }
    }
    mirroring
        .reversals
        .borrow_mut()
        .extend(verdict.map(|it| (topic.id, it)));
    Ok(verdict.flatten())
}

/// Whether records would return to the ancestor, or two mirrors with patterns would make ever longer names.
async fn closes_loop(
    mirroring: &Mirroring<'_>,
    ancestor: &Ancestor,
    copy: &str,
) -> Result<bool, Error> {
    if ancestor.cluster != mirroring.destination_id {
        return Ok(false);
    }
    if ancestor.name != copy {
        let matches = |pattern: &String| regex(pattern).is_ok_and(|it| it.is_match(copy));
        return Ok(mirroring.options.regex && ancestor.patterns.iter().any(matches));
    }
    match mirroring.destination.describe_topic(copy).await {
        Ok(copy) => Ok(ancestor.topic == copy.id.to_string()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(of_destination(&error)),
    }
}

/// A killed mirror keeps its claims until its session expires.
async fn is_mirrored(mirroring: &Mirroring<'_>, ancestor: &Ancestor) -> Result<bool, Error> {
    match mirroring
        .destination
        .groups()
        .describe(&ancestor.group)
        .await
    {
        Ok(group) => Ok(group
            .claims
            .iter()
            .any(|it| it.partition.topic_id.to_string() == ancestor.topic)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) if error.kind() == ErrorKind::Denied => Ok(true),
        Err(error) => Err(of_destination(&error)),
    }
}

/// Whether the mirror would copy what the other one has made, without a start that `-o` has chosen.
async fn repeats(
    mirroring: &Mirroring<'_>,
    topic: &TopicDescription,
    state: &str,
    is_renamed: bool,
) -> Result<bool, Error> {
    let mut commits = mirroring.commits().await?;
    if mirroring.first.get() != Position::Start && !mirroring.has_begun(&commits) {
        return Ok(false);
    }
    commits.retain(|it| it.partition.topic_id == topic.id);
    if is_renamed && commits.is_empty() {
        return Ok(true);
    }
    let runs = Map::<RunKey>::load(&mirroring.source, state)
        .await
        .map_err(|error| error.at("source"))?;
    let id = topic.id.to_string();
    Ok(runs.iter().any(|((pair, _), run)| {
        pair.copy == id
            && !commits
                .iter()
                .any(|it| it.partition.partition == pair.partition && it.offset >= run.end())
    }))
}
