//! Lets copies follow the settings of their originals.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use qute_client::table::Conversion;
use qute_client::{Client, ErrorKind, TopicChanges, TopicDescription, raw};
use qute_proto::ids::TopicId;
use qute_proto::topic::{HISTORY_MS, is_compacted, log_retention_ms};
use tokio::time::Instant;

use super::Mirroring;
use super::attempt::Attempt;
use super::errors::of_destination;
use super::settings::{Consents, Following, Settings, carried, plan};
use crate::error::{Error, failure};

const REFUSAL_PAUSE: Duration = Duration::from_secs(60);

/// `listed` are the topics of the destination. A refusal is a warning, and the records are copied all the same.
pub(super) async fn settings(
    attempt: &Attempt<'_>,
    listed: &[TopicDescription],
) -> Result<(), Error> {
    let originals = Rc::clone(&attempt.latest.borrow());
    let listed = BTreeMap::from_iter(listed.iter().map(|it| (it.id, it)));
    let mut all = attempt.copies.following.lock().await;
    let mut known_consents = None;
    for known in attempt.copies.all() {
        let topic = &known.original.topic;
        let original = originals
            .get(&topic.name)
            .map(|it| &it.topic)
            .filter(|it| it.id == topic.id);
        let (Some(original), Some(copy), Some(following)) =
            (original, listed.get(&known.id), all.get_mut(&known.id))
        else {
            continue;
        };
        let settled = following.settled.as_ref();
        if settled.is_some_and(|(there, here)| *there == original.config && *here == copy.config)
            || following
                .refused_at
                .is_some_and(|it| it.elapsed() < REFUSAL_PAUSE)
            || attempt.held(&topic.name).is_empty()
        {
            continue;
        }
        let consents = match known_consents {
            Some(consents) => consents,
            None => *known_consents.insert(Consents::of(attempt.mirroring).await?),
        };
        if let Err(error) = follow_one(attempt, consents, original, copy, following).await {
            attempt.mirroring.warn_once(format!(
                "{} has not got the changed settings of its original: {error}",
                copy.name
            ));
            // Without a controller, each further topic would wait as long.
            if error.is_retriable() {
                break;
            }
            following.refused_at = Some(Instant::now());
        }
    }
    Ok(())
}

async fn follow_one(
    attempt: &Attempt<'_>,
    consents: Consents,
    original: &TopicDescription,
    copy: &TopicDescription,
    following: &mut Following,
) -> Result<(), Error> {
    let mirroring = attempt.mirroring;
    let mut of_original = original.config.clone();
    let mut of_copy = copy.config.clone();
    let (_, expected) = plan(
        &following.followed,
        &consents.wanted(&of_original),
        &carried(of_copy.clone()),
    );
    if expected != following.followed {
        // S29: a list can be old, and an old retention would delete records.
        of_original = confirmed(&mirroring.source, &original.name, original.id)
            .await
            .map_err(|it| it.at("source"))?;
        of_copy = confirmed(&mirroring.destination, &copy.name, copy.id)
            .await
            .map_err(|it| it.at("destination"))?;
        let (changes, followed) = plan(
            &following.followed,
            &consents.wanted(&of_original),
            &carried(of_copy.clone()),
        );
        if let Some(altered) = alter(mirroring, &copy.name, changes).await? {
            // With a retention of its own, the copy can lack records that the original has.
            let expires_alike = !followed
                .overrides
                .keys()
                .any(|it| it.starts_with("retention_"));
            if expires_alike
                && let Err(error) = Box::pin(convert(
                    &mirroring.destination,
                    &copy.name,
                    &of_copy,
                    &altered,
                ))
                .await
            {
                mirroring.warn_once(format!(
                    "the snapshots of {} have not followed its change of cleanup: {error}",
                    copy.name
                ));
            }
            of_copy = altered;
        }
        following.followed = followed;
    }
    if let Some(warning) = consents
        .destination
        .import_warning(&copy.name, &of_original)
    {
        mirroring.warn_once(warning);
    }
    mirroring.find_own_groups(&of_original).await;
    let awaited = mirroring.awaited_groups(&of_original);
    warn(
        mirroring,
        &copy.name,
        &consents.wanted(&of_original),
        &of_copy,
        &awaited,
    );
    attempt
        .copies
        .change_link(&original.name, &|link| {
            link.settings = Some(following.followed.clone());
            link.retention_groups.clone_from(&awaited);
        })
        .await?;
    following.settled = Some((of_original, of_copy));
    Ok(())
}

/// Whether the Kafka gateway has changed `cleanup`: it sets or unsets `history_ms` along with it. After `qute topic alter`, the
/// original keeps its snapshots, and can get their keys back.
fn is_converted(before: &Settings, after: &Settings) -> bool {
    let is_of_gateway = |it: &Settings| is_compacted(it) == it.contains_key(HISTORY_MS);
    is_compacted(before) != is_compacted(after) && is_of_gateway(before) && is_of_gateway(after)
}

/// Does with the snapshots of a copy what the Kafka gateway has done with those of the original.
async fn convert(
    client: &Client,
    name: &str,
    before: &Settings,
    after: &Settings,
) -> qute_client::Result<()> {
    if !is_converted(before, after) {
        return Ok(());
    }
    let topic = raw::Topic::open(client, name).await?;
    let retention_ms = log_retention_ms(after);
    match is_compacted(after) {
        true => topic.begin_table(client).await,
        false => {
            topic
                .convert(client, Conversion::ToLog { retention_ms })
                .await
        }
    }
}

async fn confirmed(client: &Client, name: &str, id: TopicId) -> Result<Settings, Error> {
    let topic = raw::Topic::open(client, name)
        .await
        .map_err(|error| failure(&error))?;
    if topic.id() != id {
        return Err(Error::retriable(format!("{name} was deleted")));
    }
    topic
        .settings(client)
        .await
        .map_err(|error| failure(&error))
}

/// Returns the new settings. They change together, because a short retention is safe only with `cleanup=compact`.
async fn alter(
    mirroring: &Mirroring<'_>,
    name: &str,
    mut changes: TopicChanges,
) -> Result<Option<Settings>, Error> {
    while !(changes.set.is_empty() && changes.unset.is_empty()) {
        match mirroring
            .destination
            .alter_topic(name, changes.clone())
            .await
        {
            Ok(copy) => {
                for key in changes.set.keys().chain(&changes.unset) {
                    let setting = shown(&copy.config, key);
                    mirroring.observer.inform(format_args!(
                        "topic {name} has {setting} in the destination"
                    ));
                }
                return Ok(Some(copy.config));
            }
            Err(error) => {
                // A destination below feature level 4 refuses this setting.
                if error.kind() != ErrorKind::Invalid || changes.set.remove("batch_bytes").is_none()
                {
                    return Err(of_destination(&error));
                }
            }
        }
    }
    Ok(None)
}

fn shown(settings: &Settings, key: &str) -> String {
    settings
        .get(key)
        .map_or_else(|| format!("the default {key}"), |it| format!("{key}={it}"))
}

fn warn(mirroring: &Mirroring<'_>, name: &str, wanted: &Settings, copy: &Settings, awaited: &str) {
    let present = carried(copy.clone());
    for key in wanted
        .keys()
        .chain(present.keys())
        .filter(|key| wanted.get(*key) != present.get(*key))
    {
        let flag = wanted.get(key).map_or_else(
            || format!("--unset {key}"),
            |it| format!("--set {key}={it}"),
        );
        mirroring.warn_once(format!(
            "{name} keeps {} in the destination, unlike its original; after `qute topic alter {name} {flag}` there, it follows again",
            shown(copy, key)
        ));
    }
    let expires = copy.get("retention_ms").is_none_or(|it| it != "-1") && !is_compacted(copy);
    if expires && !awaited.is_empty() && mirroring.awaited_groups(copy).is_empty() {
        mirroring.warn_once(format!(
            "the retention of {name} in the destination does not wait for {awaited}: it has {}, and needs one that outlasts their unfinished work",
            shown(copy, "retention_ms")
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_of_cleanup_alone_leaves_the_snapshots_of_a_copy() {
        let mut log = Settings::from([(HISTORY_MS.to_owned(), "0".to_owned())]);
        let mut table = log.clone();
        table.insert("cleanup".to_owned(), "compact".to_owned());
        assert!(!is_converted(&table, &log) && !is_converted(&log, &table));
        log.clear();
        assert!(is_converted(&table, &log) && is_converted(&log, &table));
    }
}
