//! The dry runs of `qute topic alter` and `qute topic delete`.

use std::collections::BTreeMap;

use qute_client::raw::{self, Consent, Snapshots, TopicAdmin};
use qute_client::{Client, TopicChanges, TopicDescription};
use qute_proto::topic::{GROUPS_NAME, HISTORY_MS, SNAPSHOT_SUFFIX, is_compacted};

use super::expiry::{self, AgeLimit};
use super::{checked, deletion, described_topic, settings, table_warnings};
use crate::args::Global;
use crate::connection::{connect_to, explained};
use crate::exit::{CommandError, Exit};
use crate::output::preview::{Lost, Preview};
use crate::text::counted;

type Config = BTreeMap<String, String>;

pub(crate) async fn delete(name: &str, global: &Global) -> Result<Exit, CommandError> {
    checked(name)?;
    let (target, client) = connect_to(global).await?;
    let topic = described_topic(&client, name).await?;
    let (mut preview, records) = (Preview::new(), records_of(&topic));
    preview.lose(Lost::Topic, name);
    preview.lose_many(Lost::Records, name, records);
    for (queue, jobs) in deletion::unfinished_jobs(&client, name).await {
        preview.lose_many(Lost::UnfinishedJobs, queue, jobs);
    }
    let mut warnings = deletion::warnings(&client, name).await;
    warnings.extend(table_warnings::before_delete(&client, name).await);
    if deletes_snapshots(&client, &topic).await {
        let snapshots = format!("{name}{SNAPSHOT_SUFFIX}");
        warnings.push(format!("the brokers would also delete topic {snapshots}"));
        preview.lose(Lost::Topic, snapshots);
    }
    for warning in warnings {
        preview.warn(warning);
    }
    let records = records.map_or_else(
        || "an unknown number of records".to_owned(),
        |records| counted(records, "record"),
    );
    let effect = format!(
        "delete topic {name}{} with {records} in {}",
        target.source.place(),
        counted(topic.partitions.len(), "partition")
    );
    preview.finish(&effect, global.output)
}

/// `None` if a leader has not answered.
fn records_of(topic: &TopicDescription) -> Option<u64> {
    let partitions = topic.partitions.iter();
    partitions
        .map(|it| it.high_watermark?.checked_sub(it.log_start_offset?))
        .sum()
}

/// Whether this is a table whose snapshots the brokers delete after it.
async fn deletes_snapshots(client: &Client, topic: &TopicDescription) -> bool {
    is_compacted(&topic.config)
        && Consent::of(client)
            .await
            .is_ok_and(|it| it.covers(&topic.config))
        && Snapshots::of(client, &topic.name)
            .await
            .is_ok_and(|it| it == Snapshots::Linked)
}

pub(crate) async fn alter(
    name: &str,
    set: Vec<(String, String)>,
    unset: Vec<String>,
    global: &Global,
) -> Result<Exit, CommandError> {
    let changes = settings::changes(settings::unique(set, "--set")?, unset)?;
    if name != GROUPS_NAME {
        checked(name)?;
    }
    let (target, client) = connect_to(global).await?;
    let topic = described_topic(&client, name).await?;
    let mut preview = Preview::new();
    let consent = explained(&client, Consent::of(&client).await).await?;
    if let Some(admin) = TopicAdmin::new(&client, consent) {
        let opened = explained(&client, raw::Topic::open(&client, name).await).await?;
        if let Err(error) = admin.validate_changes(&opened, changes.clone()).await {
            return Err(settings::refused(&client, name, &error).await);
        }
    } else {
        preview
            .warn("below feature level 5, the brokers check settings only when they change them");
    }
    let config = changed(&topic.config, &changes)?;
    let mut losses = Vec::new();
    let (present, new) = (AgeLimit::of(&topic.config), AgeLimit::of(&config));
    if let Some(records) = expiry::note(&mut preview, &client, &topic, &present, &new).await {
        losses.push(format!("{records} by their age"));
    }
    if let Some(bytes) = lowered_size(&topic.config, &config) {
        preview.lose_many(Lost::Records, name, None);
        losses.push(format!(
            "the oldest records of each partition beyond {bytes} bytes"
        ));
    }
    if let Some(replicas @ 1..) = surplus_replicas(&topic, &changes) {
        preview.lose_many(Lost::Replicas, name, Some(replicas));
        losses.push(counted(replicas, "replica"));
    }
    warn_of_tables(&mut preview, &topic, &config, consent);
    let losses = match losses.is_empty() {
        true => "no further records now".to_owned(),
        false => losses.join(" and "),
    };
    let place = target.source.place();
    let effect = format!("change topic {name}{place}, and the brokers would delete {losses}");
    preview.finish(&effect, global.output)
}

/// The settings after the change, with the limits of retention as plain numbers, as brokers store them.
fn changed(present: &Config, changes: &TopicChanges) -> Result<Config, CommandError> {
    let mut config = present.clone();
    config.retain(|key, _| !changes.unset.contains(key));
    for (key, value) in &changes.set {
        let number = match (key.as_str(), value.as_str()) {
            (_, "-1") | (HISTORY_MS, "off") => None,
            ("retention_ms" | HISTORY_MS, _) => Some(qute_input::duration_ms(value)),
            ("retention_bytes", _) => Some(qute_input::size(value)),
            _ => None,
        };
        let number = number
            .transpose()
            .map_err(|error| CommandError::error(format!("topic setting `{key}`: {error}")))?;
        config.insert(
            key.clone(),
            number.map_or_else(|| value.clone(), |it| it.to_string()),
        );
    }
    Ok(config)
}

/// The new limit of size, if it is lower than the one in force. Tables have none.
fn lowered_size(present: &Config, new: &Config) -> Option<u64> {
    let limit = |config: &Config| {
        let bytes = config.get("retention_bytes")?.parse::<u64>().ok();
        bytes.filter(|_| !is_compacted(config))
    };
    limit(new).filter(|bytes| limit(present).is_none_or(|present| *bytes < present))
}

/// How many replicas the topic has beyond a new number for each partition.
fn surplus_replicas(topic: &TopicDescription, changes: &TopicChanges) -> Option<u64> {
    let wanted: usize = match changes.set.get("replicas").map(String::as_str) {
        None if !changes.unset.contains("replicas") => return None,
        // The automatic number is never higher.
        None | Some("auto") => 3,
        Some(number) => number.parse().ok()?,
    };
    let partitions = topic.partitions.iter();
    let surplus: usize = partitions
        .map(|it| it.replicas.len().saturating_sub(wanted))
        .sum();
    u64::try_from(surplus).ok()
}

fn warn_of_tables(preview: &mut Preview, topic: &TopicDescription, new: &Config, consent: Consent) {
    let name = &topic.name;
    if is_compacted(&topic.config) && !is_compacted(new) {
        preview.warn(format!(
            "readers would no longer get the keys that are only in {name}{SNAPSHOT_SUFFIX}"
        ));
    } else if is_compacted(&topic.config) && !consent.covers(&topic.config) && consent.covers(new) {
        preview.warn(format!(
            "agents would compact the table, and retention would then delete its old records; `qute topic compact {name} --dry-run` counts them"
        ));
    }
}
