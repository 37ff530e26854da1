//! The topics of the destination: each is linked to its original, and grows as that has.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use qute_client::group::{CommittedOffset, PartitionLag};
use qute_client::{
    Client, ConsumedRecord, ErrorKind, Position, Record, TopicDescription, TopicPartition,
    TopicSpec,
};
use qute_proto::ids::TopicId;

use super::errors::{of_destination, partial_table};
use super::originals::Original;
use super::receipt::Receipt;
use super::recorder::Recorder;
use super::settings::{self, Consents, Settings};
use super::state::links::{self, Ancestor, Followed, Link, LinkKey};
use super::state::runs::Pair;
use super::{Mirroring, copied_offset, growth};
use crate::error::Error;
use crate::history;
use crate::observer::Observer;
use crate::text::counted;
use crate::text::time::from_unix_ms;

#[derive(Clone)]
pub(super) struct KnownCopy<'a> {
    pub(super) original: &'a Original,
    pub(super) name: Arc<str>,
    pub(super) id: TopicId,
    partitions: u32,
}

/// The copies that are known to exist.
pub(super) struct Copies<'a> {
    mirroring: &'a Mirroring<'a>,
    recorder: &'a Recorder<'a>,
    /// By the name of the original.
    known: RefCell<BTreeMap<&'a str, KnownCopy<'a>>>,
    /// By the id of the copy. The lock orders the changes of settings.
    pub(super) following: tokio::sync::Mutex<BTreeMap<TopicId, settings::Following>>,
}

impl<'a> Copies<'a> {
    pub(super) fn new(mirroring: &'a Mirroring<'a>, recorder: &'a Recorder<'a>) -> Self {
        Self {
            mirroring,
            recorder,
            known: RefCell::default(),
            following: Default::default(),
        }
    }

    pub(super) fn all(&self) -> Vec<KnownCopy<'a>> {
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

    /// Creates or checks a copy. Returns false if another topic has replaced the known one.
    pub(super) async fn open(
        &self,
        original: &'a Original,
        consents: Consents,
        lags: &[PartitionLag],
        commits: &[CommittedOffset],
    ) -> Result<bool, Error> {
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
        if self
            .known
            .borrow()
            .get(&*topic.name)
            .is_some_and(|it| Some(it.id) != id)
        {
            return Ok(false);
        }
        self.check_complete(&topic.name, (&name, id), lags, commits)
            .await?;
        let wanted = consents.wanted(&topic.config);
        let (applied, copy) = match present {
            // Unless its link says otherwise, an operator has made all differences.
            Some(copy) => (wanted, copy),
            None => {
                self.link(original, None, None).await?;
                let created =
                    create(destination, &name, topic, wanted, self.mirroring.observer).await;
                let copy = created.map_err(|error| of_destination(&error))?;
                (settings::carried(copy.config.clone()), copy)
            }
        };
        let lacks_keys = links::originals(&self.recorder.links.lock().await.entries, &copy)
            .any(|(_, it)| it.lacks_keys);
        if lacks_keys && !options.allow_gaps {
            return Err(partial_table(self.mirroring, &topic.name));
        }
        let first = Followed {
            applied,
            overrides: BTreeMap::new(),
        };
        self.link(original, Some(copy.id), Some(first.clone()))
            .await?;
        let followed = self.stored_link(topic).await.and_then(|it| it.settings);
        let following = settings::Following::new(followed.unwrap_or(first));
        self.following.lock().await.insert(copy.id, following);
        self.note_differences(topic, &copy, lags);
        let copy = KnownCopy {
            original,
            name: name.into(),
            id: copy.id,
            partitions: copy.key_ranges.partitions(),
        };
        self.known.borrow_mut().insert(&topic.name, copy);
        Ok(true)
    }

    fn link_key(&self, original: &TopicDescription) -> LinkKey {
        LinkKey {
            copy: format!("{}{}", self.mirroring.options.prefix, original.name),
            original: original.id.to_string(),
        }
    }

    pub(super) async fn stored_link(&self, original: &TopicDescription) -> Option<Link> {
        let links = self.recorder.links.lock().await;
        links
            .entries
            .get(&self.link_key(original))
            .filter(|_| self.recorder.is_usable())
            .cloned()
    }

    pub(super) async fn change_link(
        &self,
        topic: &str,
        change: &dyn Fn(&mut Link),
    ) -> Result<(), Error> {
        let key = self
            .known
            .borrow()
            .get(topic)
            .map(|it| self.link_key(&it.original.topic));
        let Some(key) = key else { return Ok(()) };
        let changing = self.recorder.update(&self.recorder.links, |links| {
            let mut link = links.get(&key).cloned();
            if let Some(link) = &mut link {
                change(link);
            }
            vec![(key.clone(), link)]
        });
        changing.await
    }

    async fn link(
        &self,
        original: &Original,
        copy: Option<TopicId>,
        settings: Option<Followed>,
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
        let key = self.link_key(topic);
        let copy_id = copy.map(|it| it.to_string());
        let linking = self.recorder.update(&self.recorder.links, |links| {
            let stored = links.get(&key).filter(|it| it.copy_id == copy_id);
            let link = Link {
                copy_id: copy_id.clone(),
                ancestors: ancestors.clone(),
                retention_groups: self.mirroring.awaited_groups(&topic.config),
                lacks_keys: false,
                has_ended: false,
                settings: stored
                    .and_then(|it| it.settings.as_ref())
                    .or(settings.as_ref())
                    .cloned(),
                seeds: stored.map(|it| it.seeds.clone()).unwrap_or_default(),
                kafka_groups: stored.map(|it| it.kafka_groups.clone()).unwrap_or_default(),
                periodic: stored.map(|it| it.periodic.clone()).unwrap_or_default(),
                has_transactions: stored.is_some_and(|it| it.has_transactions),
            };
            vec![(key.clone(), Some(link))]
        });
        linking.await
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
            // A leader that does not answer is no reason to warn.
            by_partition(original, lags, |it| match it.error {
                Some(_) => it.committed.unwrap_or(0),
                None => copied_offset(it),
            }),
        ) {
            self.warn_of_order(name, why);
        }
    }

    fn warn_of_order(&self, name: &str, why: &str) {
        self.mirroring.warn_once(format!(
            "readers of {name} in the destination can get moved keys out of order: {why}"
        ));
    }

    /// The originals that have more partitions than their copies.
    pub(super) fn behind(&self) -> Vec<&'a str> {
        let known = self.known.borrow();
        let behind = known
            .iter()
            .filter(|(_, it)| it.partitions < it.original.topic.key_ranges.partitions());
        behind.map(|(topic, _)| *topic).collect()
    }

    /// Adds the partitions that are due.
    pub(super) async fn grow(&self, topic: &str, lags: &[PartitionLag]) -> Result<(), Error> {
        let known = self.known.borrow().get(topic).cloned();
        if let Some(mut copy) = known {
            let topic = &copy.original.topic;
            let copied = by_partition(topic, lags, copied_offset);
            while let Some(step) = growth::next_step(&topic.key_ranges, copy.partitions, &copied) {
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
                // It is below feature level 4, or the partitioner ignores ranges.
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
        let copies = self.all();
        let places = Vec::from_iter(
            copies
                .iter()
                .flat_map(|copy| (0..copy.partitions).map(move |it| (copy, it))),
        );
        let queries = Vec::from_iter(
            places
                .iter()
                .map(|(copy, partition)| (&*copy.name, *partition, None)),
        );
        let answers = history::check_all(&self.mirroring.destination, &queries).await;
        let starts = BTreeMap::from_iter(places.iter().zip(answers).filter_map(
            |((copy, partition), answer)| {
                Some(((copy.id.to_string(), *partition), answer.ok()?.log.start))
            },
        ));
        let pruning = self.recorder.update(&self.recorder.runs, |runs| {
            let deleted = runs.iter().filter(|((pair, _), entry)| {
                starts.get(&(pair.copy.clone(), pair.partition)) >= Some(&entry.end())
            });
            deleted.map(|(key, _)| (key.clone(), None)).collect()
        });
        pruning.await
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
        let mut error =
            format!("destination: {name} lacks records that group {group} has committed as copied");
        if id.is_none() {
            error += ", because it does not exist";
        }
        let runner = if options.keep_running {
            "all agents with this mirror"
        } else {
            "the mirror"
        };
        Err(Error::failed(error).hint(format!(
            "a new prefix or destination needs a new group; or stop {runner} and run `qute group reset {group} --topic {topic} --to start --execute` to copy them again; --allow-gaps goes on without them"
        )))
    }
}

fn by_partition(
    topic: &TopicDescription,
    lags: &[PartitionLag],
    offset_of: fn(&PartitionLag) -> u64,
) -> impl Fn(u32) -> u64 + use<> {
    let lags = lags.iter().filter(|it| it.partition.topic_id == topic.id);
    let offsets = BTreeMap::from_iter(lags.map(|it| (it.partition.partition, offset_of(it))));
    move |partition| offsets.get(&partition).copied().unwrap_or(0)
}

pub(super) fn copy_of(record: &ConsumedRecord, topic: &Arc<str>) -> Record {
    let mut copy = Record::to(topic);
    copy.partition = Some(record.partition);
    (copy.key, copy.value) = (record.key.clone(), record.value.clone());
    (copy.headers, copy.timestamp) = (record.headers.clone(), from_unix_ms(record.timestamp_ms));
    copy.mark_copy(|| Some(Arc::clone(&record.topic)));
    copy
}

async fn create(
    destination: &Client,
    name: &str,
    original: &TopicDescription,
    settings: Settings,
    observer: &dyn Observer,
) -> qute_client::Result<TopicDescription> {
    // It grows as the original has, so that each key belongs to the same partition.
    let mut spec =
        TopicSpec::new(name).partitions(growth::initial_partitions(&original.key_ranges));
    spec.config = settings;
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
