//! The topics of a backup.

use std::collections::{BTreeMap, BTreeSet};

use qute_client::raw::Consent;
use qute_client::{Client, TopicChanges, TopicDescription, TopicSpec};

use super::{Options, Outcome, RestoreAction, RestoredItem, present_topics, side_by_side};
use crate::backup::document::{ClusterBackup, SavedTopic};
use crate::backup::saved_topic;
use crate::error::{Error, failure};
use crate::observer::Observer;
use crate::text::counted;

/// The setting that says how many replicas a topic has.
const REPLICAS: &str = "replicas";

/// Creates missing topics, and changes the settings of others if asked to.
pub(super) async fn restore(
    client: &Client,
    backup: &ClusterBackup,
    options: &Options,
    observer: &dyn Observer,
) -> Result<Vec<RestoredItem>, Error> {
    let present = present_topics(client, observer).await?;
    let info = client.cluster_info().await;
    let info = info.map_err(|error| failure(&error))?;
    // Founding brokers that have not registered yet count, too.
    let registered = u32::try_from(info.brokers.len()).unwrap_or(u32::MAX);
    let brokers = registered.max(info.founding_brokers);
    let consent = Consent::of(client).await.map_err(|error| failure(&error))?;
    // Brokers link the snapshots to their table only if it exists before them.
    let (mut first, mut second) = (Vec::new(), Vec::new());
    for (name, saved) in &backup.topics {
        if let Some(warning) = consent.import_warning(name, &saved.settings) {
            observer.warn(warning);
        }
        let saved = SavedTopic {
            settings: consent.import(&saved.settings),
            ..saved.clone()
        };
        let present = present.get(name);
        let restoring = observer.during(format!("restoring topic {name}"), async move {
            let outcome = match present {
                Some(present) => change_topic(client, present, &saved, consent, options).await,
                None => create_topic(client, name, &saved, brokers, options.dry_run).await,
            };
            RestoredItem::new("topic", name, outcome)
        });
        match backup.is_snapshot(name) {
            true => second.push(restoring),
            false => first.push(restoring),
        }
    }
    let mut items = side_by_side(first).await;
    items.extend(side_by_side(second).await);
    Ok(items)
}

async fn create_topic(
    client: &Client,
    name: &str,
    saved: &SavedTopic,
    brokers: u32,
    dry_run: bool,
) -> qute_client::Result<Outcome> {
    let mut spec = TopicSpec::new(name).partitions(saved.grown_from.min(saved.partitions));
    spec.config = saved.settings.clone();
    let replicas = spec.config.get(REPLICAS).cloned();
    let replicas = replicas.filter(|it| it.parse().is_ok_and(|wanted: u32| wanted > brokers));
    if replicas.is_some() {
        spec.config.remove(REPLICAS);
    }
    if !dry_run {
        client.create_topic(spec).await?;
        if saved.partitions > saved.grown_from {
            client.add_partitions(name, saved.partitions).await?;
        }
        if let Some(replicas) = &replicas {
            let changes = TopicChanges::new().set(REPLICAS, replicas);
            client.alter_topic(name, changes).await?;
        }
    }
    let mut notes = vec![counted(saved.partitions, "partition")];
    notes.extend(replicas.map(|replicas| {
        let brokers = counted(brokers, "broker");
        format!(
            "it gets {replicas} replicas once there are so many brokers: now there are {brokers}"
        )
    }));
    Ok((RestoreAction::Create, notes))
}

async fn change_topic(
    client: &Client,
    present: &TopicDescription,
    saved: &SavedTopic,
    consent: Consent,
    options: &Options,
) -> qute_client::Result<Outcome> {
    let mut here = saved_topic(present, consent);
    here.settings = consent.import(&here.settings);
    let mut notes = differences(&here, saved);
    if here.settings == saved.settings {
        return Ok((RestoreAction::Keep, notes));
    }
    if !options.replace_settings {
        notes.push("settings kept, which --replace-settings would change".to_owned());
        return Ok((RestoreAction::Keep, notes));
    }
    if !options.dry_run {
        // What is both unset and set afterwards is set.
        let unset = present.config.keys();
        let changes = unset.fold(TopicChanges::new(), |changes, key| changes.unset(key));
        let set = saved.settings.iter();
        let changes = set.fold(changes, |changes, (key, value)| changes.set(key, value));
        client.alter_topic(&present.name, changes).await?;
    }
    Ok((RestoreAction::Change, notes))
}

/// In what a topic differs from the one in the backup.
fn differences(present: &SavedTopic, saved: &SavedTopic) -> Vec<String> {
    let (present, saved) = (values(present), values(saved));
    let names: BTreeSet<&String> = present.keys().chain(saved.keys()).collect();
    let value = |values: &BTreeMap<String, String>, name| {
        let value = values.get(name).cloned();
        value.unwrap_or_else(|| "the default".to_owned())
    };
    let differing = names.into_iter().filter_map(|name| {
        let (here, there) = (value(&present, name), value(&saved, name));
        (here != there).then(|| format!("{name}: {here} here, {there} in the backup"))
    });
    differing.collect()
}

/// The numbers and settings of a topic by name.
fn values(topic: &SavedTopic) -> BTreeMap<String, String> {
    let numbers = [
        ("partitions", topic.partitions),
        ("grown_from", topic.grown_from),
    ];
    let numbers = numbers.map(|(name, number)| (name.to_owned(), number.to_string()));
    topic.settings.clone().into_iter().chain(numbers).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(partitions: u32, settings: &[(&str, &str)]) -> SavedTopic {
        let settings = settings
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string()));
        SavedTopic {
            partitions,
            grown_from: 4,
            settings: settings.collect(),
        }
    }

    #[test]
    fn differences_name_both_values() {
        let present = topic(4, &[("cleanup", "delete"), ("segment_ms", "7")]);
        let saved = topic(6, &[("cleanup", "delete"), ("retention_ms", "-1")]);
        assert_eq!(
            differences(&present, &saved),
            [
                "partitions: 4 here, 6 in the backup",
                "retention_ms: the default here, -1 in the backup",
                "segment_ms: 7 here, the default in the backup",
            ]
        );
        assert!(differences(&saved, &saved).is_empty());
    }
}
