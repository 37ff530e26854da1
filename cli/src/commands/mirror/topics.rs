//! The topics of the destination: each has at least the partitions of its original.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use qute_client::{Client, ErrorKind, OffsetSpec, TopicDescription, TopicSpec};
use qute_proto::ids::TopicId;

use super::Mirroring;
use super::copy::{of_destination, of_source};
use crate::exit::CommandError;
use crate::output::say;
use crate::text::counted;
use crate::text::position::StartPosition;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

struct KnownCopy {
    name: Arc<str>,
    id: TopicId,
    partitions: u32,
}

/// The copies that are known to exist.
pub(super) struct Copies<'a> {
    mirroring: &'a Mirroring<'a>,
    /// By the name of the original.
    known: RefCell<HashMap<Arc<str>, KnownCopy>>,
}

impl<'a> Copies<'a> {
    pub(super) fn new(mirroring: &'a Mirroring<'a>) -> Self {
        Self {
            mirroring,
            known: RefCell::default(),
        }
    }

    /// The name of a topic's copy, which has this partition on return.
    pub(super) async fn prepare(
        &self,
        topic: &Arc<str>,
        partition: u32,
    ) -> Result<Arc<str>, CommandError> {
        if let Some(copy) = self
            .known
            .borrow()
            .get(topic)
            .filter(|it| partition < it.partitions)
        {
            return Ok(Arc::clone(&copy.name));
        }
        let Mirroring {
            source,
            destination,
            args,
            ..
        } = self.mirroring;
        let name: Arc<str> = format!("{}{topic}", args.prefix).into();
        let original = match source.describe_topic(topic).await {
            Ok(original) => original,
            // The next attempt does not get its partitions.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(CommandError::timeout(format!("source: {error}")));
            }
            Err(error) => return Err(of_source(&error)),
        };
        self.check_complete(topic, &name).await?;
        let partitions = original.key_ranges.partitions().max(partition + 1);
        let id = create_or_grow(destination, &name, &original, partitions).await;
        let copy = KnownCopy {
            name: Arc::clone(&name),
            id: id.map_err(|error| of_destination(&error))?,
            partitions,
        };
        self.known.borrow_mut().insert(Arc::clone(topic), copy);
        Ok(name)
    }

    /// Returns when a copy has been deleted: the producer would go on with the next topic of that name.
    pub(super) async fn deleted(&self) -> CommandError {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Err(deleted) = self.check_same().await {
                return deleted;
            }
        }
    }

    pub(super) async fn check_same(&self) -> Result<(), CommandError> {
        let known = Vec::from_iter(
            self.known
                .borrow()
                .values()
                .map(|it| (Arc::clone(&it.name), it.id)),
        );
        let Ok(present) = self.mirroring.destination.list_topics().await else {
            return Ok(());
        };
        let gone = known
            .iter()
            .find(|(_, id)| present.iter().all(|it| it.id != *id));
        gone.map_or(Ok(()), |(name, _)| {
            Err(CommandError::timeout(format!(
                "destination: {name} was deleted"
            )))
        })
    }

    /// A copy has at least one offset for each record that the group has committed, unless it was deleted.
    async fn check_complete(&self, topic: &str, name: &str) -> Result<(), CommandError> {
        let Mirroring {
            source,
            destination,
            args,
            group,
            ..
        } = self.mirroring;
        if args.allow_gaps || args.offset != StartPosition::Start {
            return Ok(());
        }
        let lags = source.groups().lag(group).await;
        let lags = lags.map_err(|error| of_source(&error))?.into_iter();
        let copied = lags
            .filter(|it| it.partition.topic.as_deref() == Some(topic))
            .filter_map(|it| {
                let records = it.committed?.saturating_sub(it.bounds?.log_start_offset);
                (records > 0).then_some((it.partition.partition, records))
            });
        let copied = Vec::from_iter(copied);
        let queries = Vec::from_iter(
            copied
                .iter()
                .map(|(partition, _)| (*partition, OffsetSpec::End)),
        );
        let is_complete = copied.is_empty()
            || match destination.list_offsets(name, &queries).await {
                Ok(ends) => ends
                    .iter()
                    .zip(&copied)
                    .all(|(end, (_, records))| end.offset >= *records),
                Err(error) if error.kind() == ErrorKind::NotFound => false,
                Err(error) => return Err(of_destination(&error)),
            };
        if is_complete {
            return Ok(());
        }
        let error =
            format!("destination: {name} lacks records that group {group} has committed as copied");
        Err(CommandError::error(error).hint(format!(
            "`qute group reset {group} --topic {topic} --to start --execute` lets the mirror copy them again, and --allow-gaps goes on without them"
        )))
    }
}

async fn create_or_grow(
    destination: &Client,
    name: &str,
    original: &TopicDescription,
    count: u32,
) -> qute_client::Result<TopicId> {
    let mut copy = destination.describe_topic(name).await;
    if copy
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::NotFound)
    {
        // It grows as the original has, so that each key belongs to the same partition.
        let mut spec = TopicSpec::new(name).partitions(original.key_ranges.grown_from());
        spec.config = original.config.clone();
        // The destination has its own number of brokers.
        spec.config.remove("replicas");
        // These groups commit in the source, so the copy would keep its records for ever.
        spec.config.remove("retention_groups");
        let mut created = destination.create_topic(spec.clone()).await;
        // A destination below feature level 4 refuses this setting.
        if created
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::Invalid)
            && spec.config.remove("batch_bytes").is_some()
        {
            created = destination.create_topic(spec).await;
        }
        match created {
            Ok(_) => say(format_args!("created topic {name} in the destination")),
            Err(error) if error.kind() == ErrorKind::Exists => {}
            Err(error) => return Err(error),
        }
        copy = destination.describe_topic(name).await;
    }
    let mut copy = copy?;
    if copy.key_ranges.partitions() < count {
        copy = destination.add_partitions(name, count).await?;
        say(format_args!(
            "topic {name} has {} in the destination",
            counted(count, "partition")
        ));
    }
    if copy.key_ranges != original.key_ranges {
        say(format_args!(
            "note: records of {name} keep their partitions, but a producer in the destination would choose others for their keys"
        ));
    }
    Ok(copy.id)
}
