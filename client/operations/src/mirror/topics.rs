//! The topics of the destination: each is linked to its original, and grows as that has.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use qute_client::group::{CommittedOffset, PartitionLag};
use qute_client::{Client, ErrorKind, Position, TopicDescription, TopicPartition, TopicSpec};
use qute_proto::ids::TopicId;
use qute_proto::topic::{is_compacted, retention_groups};

use super::errors::of_destination;
use super::originals::{Original, Originals, partial_table};
use super::receipt::Receipt;
use super::recorder::Recorder;
use super::state::links::{self, Ancestor, Link, LinkKey};
use super::state::runs::Pair;
use super::{Mirroring, copied_offset, growth};
use crate::error::Error;
use crate::history;
use crate::observer::Observer;
use crate::text::counted;

#[derive(Clone)]
struct KnownCopy<'a> {
    original: &'a Original,
    name: Arc<str>,
    id: TopicId,
    partitions: u32,
}

/// The copies that are known to exist.
pub(super) struct Copies<'a> {
    mirroring: &'a Mirroring<'a>,
    originals: &'a Originals,
    recorder: &'a Recorder<'a>,
    /// By the name of the original.
    known: RefCell<BTreeMap<&'a str, KnownCopy<'a>>>,
}

impl<'a> Copies<'a> {
    pub(super) fn new(
        mirroring: &'a Mirroring<'a>,
        originals: &'a Originals,
        recorder: &'a Recorder<'a>,
    ) -> Self {
        Self {
            mirroring,
            originals,
            recorder,
            known: RefCell::default(),
        }
    }

    fn all(&self) -> Vec<KnownCopy<'a>> {
        self.known.borrow().values().cloned().collect()
    }

    /// The name of the copy, if that has this partition.
    pub(super) fn name(&self, place: &TopicPartition) -> Option<Arc<str>> {
        let known = self.known.borrow();
        let copy = known.get(&*place.topic)?;
        (place.partition < copy.partitions).then(|| Arc::clone(&copy.name))
    }

    pub(super) fn pair(&self, place: &TopicPartition) -> Option<Pair> {
        self.known.borrow().get(&*place.topic).map(|it| Pair {
            original: it.original.topic.id.to_string(),
            copy: it.id.to_string(),
            partition: place.partition,
        })
    }

    /// Creates and checks the copies that these partitions belong to.
    pub(super) async fn prepare(&self, partitions: &[TopicPartition]) -> Result<(), Error> {
        let lags = self.mirroring.lags().await?;
        let commits = self.mirroring.commits().await?;
        for original in partitions
            .iter()
            .filter_map(|it| self.originals.get(&*it.topic))
        {
            if !self.known.borrow().contains_key(&*original.topic.name) {
                let copy = self.open(original, &lags, &commits).await?;
                self.known.borrow_mut().insert(&original.topic.name, copy);
            }
        }
        Ok(())
    }

    async fn open(
        &self,
        original: &'a Original,
        lags: &[PartitionLag],
        commits: &[CommittedOffset],
    ) -> Result<KnownCopy<'a>, Error> {
        let (destination, options, topic) = (
            &self.mirroring.destination,
            self.mirroring.options,
            &original.topic,
        );
        let name = format!("{}{}", options.prefix, topic.name);
        let present = match destination.describe_topic(&name).await {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            described => Some(described.map_err(|error| of_destination(&error))?),
        };
        let id = present.as_ref().map(|it| it.id);
        self.check_complete(&topic.name, (&name, id), lags, commits)
            .await?;
        let copy = match present {
            Some(copy) => copy,
            None => {
                self.link(original, None, false).await?;
                let created = create(destination, &name, topic, self.mirroring.observer).await;
                created.map_err(|error| of_destination(&error))?
            }
        };
        let lacks_keys = links::originals(&self.recorder.links.lock().await.entries, &copy)
            .any(|(_, it)| it.lacks_keys);
        if lacks_keys && !options.allow_gaps {
            return Err(partial_table(&topic.name));
        }
        self.link(original, Some(copy.id), false).await?;
        self.note_differences(topic, &copy, lags);
        Ok(KnownCopy {
            original,
            name: name.into(),
            id: copy.id,
            partitions: copy.key_ranges.partitions(),
        })
    }

    async fn link(
        &self,
        original: &Original,
        copy: Option<TopicId>,
        lacks_keys: bool,
    ) -> Result<(), Error> {
        let (topic, mut ancestors) = (&original.topic, original.ancestors.clone());
        ancestors.insert(Ancestor {
            cluster: self.mirroring.source_id.clone(),
            topic: topic.id.to_string(),
            name: topic.name.clone(),
            group: self.mirroring.group.clone(),
            patterns: match self.mirroring.options.regex {
                true => self.mirroring.options.topics.clone(),
                false => Vec::new(),
            },
        });
        let key = LinkKey {
            copy: format!("{}{}", self.mirroring.options.prefix, topic.name),
            original: topic.id.to_string(),
        };
        let link = Link {
            copy_id: copy.map(|it| it.to_string()),
            ancestors,
            retention_groups: self.awaited_groups(topic),
            lacks_keys,
            has_ended: false,
        };
        self.recorder
            .update(&self.recorder.links, |_| {
                vec![(key.clone(), Some(link.clone()))]
            })
            .await
    }

    /// Lets a mirror in the opposite direction start at once.
    pub(super) async fn end_links(&self) -> Result<(), Error> {
        let ending = self.recorder.update(&self.recorder.links, |links| {
            let ended = |link: &Link| Link {
                has_ended: true,
                ..link.clone()
            };
            links
                .iter()
                .map(|(key, link)| (key.clone(), Some(ended(link))))
                .collect()
        });
        ending.await
    }

    fn awaited_groups(&self, topic: &TopicDescription) -> String {
        let groups = topic
            .config
            .get("retention_groups")
            .into_iter()
            .flat_map(|it| retention_groups(it));
        Vec::from_iter(groups.filter(|it| self.mirroring.carries(it))).join(",")
    }

    fn note_differences(
        &self,
        original: &TopicDescription,
        copy: &TopicDescription,
        lags: &[PartitionLag],
    ) {
        let (name, mirroring) = (&copy.name, self.mirroring);
        if !growth::has_same_ranges(&original.key_ranges, &copy.key_ranges) {
            mirroring.note_once(format!(
                "records of {name} keep their partitions, but a producer in the destination would choose others for their keys"
            ));
        }
        if let Some(why) = growth::disorder(
            &original.key_ranges,
            &copy.key_ranges,
            copied(original, lags),
        ) {
            self.warn_of_order(name, why);
        }
        let awaited = self.awaited_groups(original);
        let expires = copy.config.get("retention_ms").is_none_or(|it| it != "-1")
            && !is_compacted(&copy.config);
        if expires && !awaited.is_empty() && self.awaited_groups(copy).is_empty() {
            mirroring.warn_once(format!(
                "the retention of {name} in the destination does not wait for {awaited}: give it a retention_ms that outlasts their unfinished work"
            ));
        }
    }

    fn warn_of_order(&self, name: &str, why: &str) {
        self.mirroring.warn_once(format!(
            "readers of {name} in the destination can get moved keys out of order: {why}"
        ));
    }

    /// Refuses to go on after the source has deleted uncopied records of a compacted topic, also in later runs.
    pub(super) async fn check_gap(&self, topic: &str) -> Result<(), Error> {
        let copy = self.known.borrow().get(topic).cloned();
        let Some(copy) = copy.filter(|it| {
            is_compacted(&it.original.topic.config) && !self.mirroring.options.allow_gaps
        }) else {
            return Ok(());
        };
        self.link(copy.original, Some(copy.id), true).await?;
        Err(partial_table(topic))
    }

    /// Adds the partitions that are due.
    pub(super) async fn grow(&self) -> Result<(), Error> {
        let mut behind = self.all();
        behind.retain(|it| it.partitions < it.original.topic.key_ranges.partitions());
        if behind.is_empty() {
            return Ok(());
        }
        let lags = self.mirroring.lags().await?;
        for mut copy in behind {
            let topic = &copy.original.topic;
            while let Some(step) =
                growth::next_step(&topic.key_ranges, copy.partitions, copied(topic, &lags))
            {
                let grown = self.take_step(&copy.name, &step).await;
                copy.partitions = grown
                    .map_err(|error| of_destination(&error))?
                    .key_ranges
                    .partitions();
                self.mirroring.observer.inform(format_args!(
                    "topic {} has {} in the destination",
                    copy.name,
                    counted(copy.partitions, "partition")
                ));
                self.known.borrow_mut().insert(&topic.name, copy.clone());
            }
        }
        Ok(())
    }

    async fn take_step(
        &self,
        name: &str,
        step: &growth::Step,
    ) -> qute_client::Result<TopicDescription> {
        let destination = &self.mirroring.destination;
        let present = destination.describe_topic(name).await?;
        if present.key_ranges.partitions() >= step.partitions {
            return Ok(present);
        }
        if step.keeps_order {
            match destination.grow_topic(name, step.partitions).await {
                // It is below feature level 4.
                Err(error) if error.kind() == ErrorKind::Invalid => {
                    self.warn_of_order(name, &error.to_string())
                }
                grown => return grown,
            }
        }
        destination.add_partitions(name, step.partitions).await
    }

    /// Forgets the runs whose records the copies have deleted.
    pub(super) async fn prune_runs(&self) -> Result<(), Error> {
        let mut starts = BTreeMap::new();
        for copy in self.all() {
            if let Ok(copy) = self.mirroring.destination.describe_topic(&copy.name).await {
                let partitions = copy.partitions.iter();
                starts.extend(partitions.filter_map(|it| {
                    Some(((copy.id.to_string(), it.partition), it.log_start_offset?))
                }));
            }
        }
        let pruning = self.recorder.update(&self.recorder.runs, |runs| {
            let deleted = runs.iter().filter(|((pair, _), entry)| {
                starts.get(&(pair.copy.clone(), pair.partition)) >= Some(&entry.run().in_copy().end)
            });
            deleted.map(|(key, _)| (key.clone(), None)).collect()
        });
        pruning.await
    }

    /// Fails if a topic has been deleted: the producer would go on with the next one of that name.
    pub(super) async fn check_same(&self) -> Result<(), Error> {
        let mut known = Vec::from_iter(self.all().into_iter().map(|it| (it.name, it.id)));
        known.extend(
            self.recorder
                .topic_id
                .get()
                .map(|id| (self.mirroring.state_topic.as_str().into(), id)),
        );
        let Ok(present) = self.mirroring.destination.list_topics().await else {
            return Ok(());
        };
        let gone = known
            .iter()
            .find(|(_, id)| present.iter().all(|it| it.id != *id));
        gone.map_or(Ok(()), |(name, _)| {
            Err(Error::retriable(format!("destination: {name} was deleted")))
        })
    }

    /// Refuses a copy that was deleted. Unless a receipt names this very topic, it needs the record of the receipt, and an offset
    /// for each record that the group has committed.
    async fn check_complete(
        &self,
        topic: &str,
        (name, id): (&str, Option<TopicId>),
        lags: &[PartitionLag],
        commits: &[CommittedOffset],
    ) -> Result<(), Error> {
        let Mirroring {
            destination,
            options,
            group,
            ..
        } = self.mirroring;
        if options.allow_gaps || options.start != Position::Start {
            return Ok(());
        }
        let id = id.map(|it| it.to_string());
        let (mut queries, mut counts) = (Vec::new(), Vec::new());
        for commit in commits
            .iter()
            .filter(|it| it.partition.topic.as_deref() == Some(topic))
        {
            let receipt = Receipt::of(commit);
            if receipt
                .as_ref()
                .is_some_and(|it| Some(&it.copy_id) == id.as_ref())
            {
                continue;
            }
            let seen = receipt.and_then(|it| it.seen);
            let lag = lags.iter().find(|it| it.partition == commit.partition);
            let bounds = lag.and_then(|it| it.bounds);
            let records = bounds.map_or(0, |it| commit.offset.saturating_sub(it.log_start_offset));
            if records > 0 || seen.is_some() {
                queries.push((name, commit.partition.partition, seen));
                counts.push(records);
            }
        }
        let mut is_complete = true;
        for (copy, records) in history::check_all(destination, &queries)
            .await
            .into_iter()
            .zip(counts)
        {
            is_complete &= match copy {
                Ok(copy) => copy.fork.is_none() && copy.log.end >= records,
                Err(error) if error.kind() == ErrorKind::NotFound => false,
                Err(error) => return Err(of_destination(&error)),
            };
        }
        if is_complete {
            return Ok(());
        }
        let error =
            format!("destination: {name} lacks records that group {group} has committed as copied");
        Err(Error::failed(error).hint(format!(
            "`qute group reset {group} --topic {topic} --to start --execute` lets the mirror copy them again, and --allow-gaps goes on without them"
        )))
    }
}

fn copied(topic: &TopicDescription, lags: &[PartitionLag]) -> impl Fn(u32) -> u64 + use<> {
    let lags = lags.iter().filter(|it| it.partition.topic_id == topic.id);
    let offsets = BTreeMap::from_iter(lags.map(|it| (it.partition.partition, copied_offset(it))));
    move |partition| offsets.get(&partition).copied().unwrap_or(0)
}

async fn create(
    destination: &Client,
    name: &str,
    original: &TopicDescription,
    observer: &dyn Observer,
) -> qute_client::Result<TopicDescription> {
    // It grows as the original has, so that each key belongs to the same partition.
    let mut spec =
        TopicSpec::new(name).partitions(growth::initial_partitions(&original.key_ranges));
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
        Ok(_) => observer.inform(format_args!("created topic {name} in the destination")),
        Err(error) if error.kind() == ErrorKind::Exists => {}
        Err(error) => return Err(error),
    }
    destination.describe_topic(name).await
}
