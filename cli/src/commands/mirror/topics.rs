//! The topics of the destination: each has at least the partitions of its original.

use std::collections::HashMap;
use std::sync::Arc;

use qute_client::{Client, ErrorKind, TopicDescription, TopicSpec};

use super::Mirroring;
use super::copy::{of_destination, of_source};
use crate::exit::CommandError;
use crate::output::say;
use crate::text::counted;
use crate::text::position::StartPosition;

/// The copies that are known to exist.
pub(super) struct Copies<'a> {
    mirroring: &'a Mirroring<'a>,
    /// The name and the number of partitions, by the name of the original.
    known: HashMap<Arc<str>, (Arc<str>, u32)>,
}

impl<'a> Copies<'a> {
    pub(super) fn new(mirroring: &'a Mirroring<'a>) -> Self {
        Self {
            mirroring,
            known: HashMap::new(),
        }
    }

    /// The name of a topic's copy, which has this partition on return.
    pub(super) async fn prepare(
        &mut self,
        topic: &Arc<str>,
        partition: u32,
    ) -> Result<Arc<str>, CommandError> {
        if let Some((name, _)) = self
            .known
            .get(topic)
            .filter(|(_, count)| partition < *count)
        {
            return Ok(Arc::clone(name));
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
        self.check_not_deleted(topic, &name).await?;
        let count = original.key_ranges.partitions().max(partition + 1);
        create_or_grow(destination, &name, &original, count)
            .await
            .map_err(|error| of_destination(&error))?;
        self.known
            .insert(Arc::clone(topic), (Arc::clone(&name), count));
        Ok(name)
    }

    /// A copy that was deleted would begin anew at the group's offsets, without the records before them.
    async fn check_not_deleted(&self, topic: &str, name: &str) -> Result<(), CommandError> {
        let Mirroring {
            source,
            destination,
            args,
            group,
            ..
        } = self.mirroring;
        match destination.describe_topic(name).await {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(of_destination(&error));
            }
            Err(_) if args.offset != StartPosition::Start => return Ok(()),
            Err(_) => {}
        }
        let lags = source
            .groups()
            .lag(group)
            .await
            .map_err(|error| of_source(&error))?;
        let mut lags = lags
            .iter()
            .filter(|it| it.partition.topic.as_deref() == Some(topic));
        if lags.all(|it| it.committed.unwrap_or(0) <= it.bounds.map_or(0, |it| it.log_start_offset))
        {
            return Ok(());
        }
        Err(CommandError::error(format!("destination: {name} is gone, with records that were copied to it")).hint(format!(
            "`qute group reset {group} --topic {topic} --to start --execute` lets the mirror copy them again; or create {name} to go on without them"
        )))
    }
}

async fn create_or_grow(
    destination: &Client,
    name: &str,
    original: &TopicDescription,
    count: u32,
) -> qute_client::Result<()> {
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
        match destination.create_topic(spec).await {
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
    Ok(())
}
