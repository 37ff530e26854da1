//! The topics that come back from an archive, with their records.

use std::collections::BTreeMap;

use qute_archive::{Archive, Extent, Restore, Selection};
use qute_client::{Client, TopicId};
use qute_proto::topic::is_compacted;

use super::{
    GroupRules, Options, RestoreAction, RestoredItem, histories, positions, present_topics,
    selection,
};
use crate::backup::document::ClusterBackup;
use crate::error::{Error, failure};
use crate::observer::Observer;
use crate::text::counted;

/// A topic that waits for its groups.
pub(super) struct Loaded {
    item: RestoredItem,
    /// `None` after a failure, and in a dry run.
    restore: Option<Restore>,
}

impl Loaded {
    /// After the failure of one of its groups, it stays unfinished: age deletes nothing, and the next run replaces the
    /// positions that the group has got meanwhile.
    pub(super) async fn finish(
        mut self,
        backup: &ClusterBackup,
        groups: &[RestoredItem],
    ) -> RestoredItem {
        let Some(restore) = &self.restore else {
            return self.item;
        };
        let readers = positions::readers(backup, &self.item.name);
        let mut failed = groups.iter().filter(|it| it.action == RestoreAction::Fail);
        if let Some(group) = failed.find(|it| readers.contains(&it.name.as_str())) {
            self.item.notes.push(format!(
                "unfinished until group {} is restored: repeat the command before programs start",
                group.name
            ));
        } else if let Err(error) = restore.finish().await {
            self.item.action = RestoreAction::Fail;
            self.item.notes.push(error.to_string());
        }
        self.item
    }
}

struct Loading<'a> {
    client: &'a Client,
    archive: &'a Archive,
    backup: &'a mut ClusterBackup,
    options: &'a Options,
    rules: &'a mut GroupRules,
    observer: &'a dyn Observer,
    /// The transforms by their output. Carrying their positions replaces the plans that tell it.
    writers: BTreeMap<String, Vec<String>>,
}

/// Takes the archived topics out of the backup, and leaves it with positions that are true for the restored ones.
pub(super) async fn load(
    client: &Client,
    archive: &Archive,
    backup: &mut ClusterBackup,
    options: &Options,
    rules: &mut GroupRules,
    observer: &dyn Observer,
) -> Result<Vec<Loaded>, Error> {
    let mut archived = observer
        .during(
            "listing the archive",
            selection::topics(archive, backup, &options.topic_ids, observer),
        )
        .await?;
    let present = present_topics(client, observer).await?;
    archived.retain(|name, id| {
        !is_snapshot(backup, name) && present.get(name).is_none_or(|it| it.id != *id)
    });
    let writers = BTreeMap::from_iter(
        backup
            .topics
            .keys()
            .map(|name| (name.clone(), positions::writers(backup, name))),
    );
    for (name, writers) in &writers {
        let log = backup.logs.get(name);
        let has_survived = log
            .zip(present.get(name))
            .is_some_and(|(log, it)| log.topic_id == it.id.to_string());
        if !archived.contains_key(name) && !has_survived && !is_snapshot(backup, name) {
            observer.warn(format_args!(
                "topic {name} is not in the archive, so it gets no records"
            ));
            warn_of_lost_results(name, writers, observer);
        }
    }
    let mut loading = Loading {
        client,
        archive,
        backup,
        options,
        rules,
        observer,
        writers,
    };
    let mut loaded = Vec::new();
    for (name, id) in archived {
        let snapshots = format!("{name}.snapshot");
        if is_snapshot(loading.backup, &snapshots) {
            positions::forget(loading.backup, &snapshots);
        }
        let (action, notes, restore) = match loading.topic(&name, id).await {
            Ok((restore, notes)) if restore.was_finished() => (RestoreAction::Keep, notes, None),
            Ok((restore, notes)) if present.contains_key(&name) => {
                (RestoreAction::Change, notes, Some(restore))
            }
            Ok((restore, notes)) => (RestoreAction::Create, notes, Some(restore)),
            Err(error) => {
                loading.rules.note_failure(loading.backup, &name);
                positions::forget(loading.backup, &name);
                (
                    RestoreAction::Fail,
                    vec![error.message, "its groups get no offsets in it".to_owned()],
                    None,
                )
            }
        };
        loading.backup.topics.remove(&name);
        loaded.push(Loaded {
            item: RestoredItem::new("topic", &name, Ok((action, notes))),
            restore: restore.filter(|_| !options.dry_run),
        });
    }
    Ok(loaded)
}

impl Loading<'_> {
    async fn topic(
        &mut self,
        name: &str,
        mut id: TopicId,
    ) -> Result<(Restore, Vec<String>), Error> {
        if self
            .backup
            .logs
            .get(name)
            .is_some_and(|it| it.topic_id != id.to_string())
        {
            positions::rewind(self.backup, name);
            self.backup.logs.remove(name);
            self.observer.warn(format_args!(
                "the backup has another topic named {name}, so its groups begin at the start"
            ));
        }
        let unfinished = positions::first_unfinished(self.backup, name);
        let mut restore = self.plan(name, id, &unfinished).await?;
        if !restore.was_finished() {
            self.check_members(name).await?;
        }
        if !self.options.dry_run {
            let progress = self.observer.counting(
                format!("restoring topic {name}"),
                records(&restore.extents()),
            );
            let topic = restore.load(&*progress).await?;
            if !restore.keeps_order(&topic) {
                self.observer.warn(format_args!(
                    "topic {name} has grown without barriers, here or before the loss: keys that have moved can be out of order"
                ));
            }
            id = topic.id;
            self.rules
                .loaded
                .extend(Some(id).filter(|_| !restore.was_finished()));
        } else if !restore.was_finished() {
            self.rules.planned.insert(name.to_owned());
        } else {
            id = self
                .client
                .describe_topic(name)
                .await
                .map_err(|error| failure(&error))?
                .id;
        }
        let extents = restore.extents();
        let mut losses = self.carry_positions(name, id, &restore).await?;
        if restore.was_finished() {
            // The groups that an earlier run has restored lose nothing now.
            let listed = self.client.groups().list().await;
            for it in listed.map_err(|error| failure(&error))? {
                losses.remove(&it.group);
            }
            losses
                .values()
                .flatten()
                .for_each(|loss| self.observer.warn(loss));
            return Ok((
                restore,
                vec!["restored before; to load other records, delete it first".to_owned()],
            ));
        }
        restore
            .lost_beginnings()
            .for_each(|loss| self.observer.warn(loss));
        self.warn_of_lost_beginnings(name, &extents);
        self.warn_of_losses(name, &extents, restore.settings(), &unfinished);
        if restore.lacks_keys() {
            self.observer.warn(format_args!(
                "the archive cannot give the whole table {name}: it lacks the beginning of the log, and a snapshot that covers it; \
                 tables fail until `qute topic compact {name} --accept-loss` gives up the keys that were written only there"
            ));
        }
        losses
            .values()
            .flatten()
            .for_each(|loss| self.observer.warn(loss));
        let mut notes = notes(name, &extents, &unfinished);
        if restore.replaces_topic() {
            notes.push(
                "the empty topic is created again, to begin at the archived offsets".to_owned(),
            );
        }
        if !restore.keeps_times() && records(&extents) > 0 {
            notes.push(
                "broker times are not kept, as below feature level 5 or if they lie in the future"
                    .to_owned(),
            );
            if extents.len() > 1 && is_compacted(&*restore.settings()) {
                self.observer.warn(format_args!(
                    "table {name} gets new broker times, so a key that was written to several partitions can have an old value"
                ));
            }
        }
        Ok((restore, notes))
    }

    /// Makes the saved positions true for the restored topic `id`. Returns warnings by group.
    async fn carry_positions(
        &mut self,
        name: &str,
        id: TopicId,
        restore: &Restore,
    ) -> Result<BTreeMap<String, Vec<String>>, Error> {
        let forks = histories::rewind_forks(self.client, self.backup, name, id, restore).await?;
        let offsets = Vec::from_iter(restore.extents().into_iter().map(|it| it.offsets));
        let mut warnings = positions::carry(self.backup, name, id, &offsets);
        for (group, warning) in forks {
            warnings.entry(group).or_default().push(warning);
        }
        if !self.options.dry_run {
            histories::renew(self.client, self.backup, name, id).await?;
        }
        Ok(warnings)
    }

    async fn plan(
        &self,
        name: &str,
        id: TopicId,
        unfinished: &BTreeMap<u32, (u64, String)>,
    ) -> Result<Restore, Error> {
        let load_ms = self
            .options
            .load
            .map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX));
        let kept = unfinished.iter().filter(|_| !self.options.skip_unfinished);
        let selection = Selection {
            since_ms: load_ms.map(|it| selection::time_ms(self.backup).saturating_sub(it)),
            keep_from: kept
                .map(|(partition, (offset, _))| (*partition, *offset))
                .collect(),
        };
        let planning = Restore::plan(self.client, self.archive, name, id, &selection);
        let mut restore = self
            .observer
            .during(format!("listing the archive of {name}"), planning)
            .await?;
        if let Some(saved) = self
            .backup
            .topics
            .get(name)
            .filter(|_| self.options.replace_settings)
        {
            restore.settings().clone_from(&saved.settings);
        }
        Ok(restore)
    }

    /// Members would get any padding, and all records that they had finished.
    async fn check_members(&self, topic: &str) -> Result<(), Error> {
        let readers = positions::readers(self.backup, topic);
        let listed = self
            .client
            .groups()
            .list()
            .await
            .map_err(|error| failure(&error))?;
        match listed
            .iter()
            .find(|it| it.members > 0 && readers.contains(&it.group.as_str()))
        {
            Some(it) => Err(Error::failed(format!(
                "its group {} has members, which have to be stopped first",
                it.group
            ))),
            None => Ok(()),
        }
    }

    /// The archive cannot tell lost first objects from expired ones, but the backup knows what the logs still had.
    fn warn_of_lost_beginnings(&self, name: &str, extents: &[Extent]) {
        if self.backup.topics.contains_key(name) && !self.backup.logs.contains_key(name) {
            self.observer.warn(format_args!(
                "the backup does not describe the log of the archived topic {name}, so the archive cannot be compared with it"
            ));
        }
        for (partition, extent) in (0..).zip(extents) {
            if let Some(log) = positions::saved_log(self.backup, name, partition)
                && log.start < extent.archived_from
            {
                self.observer.warn(format_args!(
                    "the archive lacks the offsets {} to {} of {name}/{partition}, which were not deleted at the backup",
                    log.start,
                    extent.archived_from - 1
                ));
            }
        }
    }

    fn warn_of_losses(
        &self,
        name: &str,
        extents: &[Extent],
        settings: &BTreeMap<String, String>,
        unfinished: &BTreeMap<u32, (u64, String)>,
    ) {
        let end = |partition: &u32| {
            extents
                .get(*partition as usize)
                .map_or(0, |it| it.offsets.end)
        };
        let logs = self
            .backup
            .logs
            .get(name)
            .into_iter()
            .flat_map(|it| &it.partitions);
        if let lost @ 1.. = logs
            .map(|(partition, log)| log.end.saturating_sub(end(partition).max(log.start)))
            .sum::<u64>()
        {
            self.observer.warn(format_args!(
                "the archive lacks the last {} that topic {name} had at the backup",
                counted(lost, "record")
            ));
            warn_of_lost_results(
                name,
                self.writers.get(name).map_or(&[], Vec::as_slice),
                self.observer,
            );
        }
        for (partition, gap) in extents
            .iter()
            .enumerate()
            .filter_map(|(number, it)| Some((number, it.gap.as_ref()?)))
        {
            let ranges = extents[partition].before_gap.iter();
            let ranges = Vec::from_iter(ranges.map(|it| format!("{} to {}", it.start, it.end - 1)));
            let left_out = match ranges.is_empty() {
                true => String::new(),
                false => format!(
                    ", without the archived records at the offsets {}; `qute consume --archive` reads these",
                    ranges.join(", ")
                ),
            };
            self.observer.warn(format_args!(
                "the offsets {} to {} of {name}/{partition} were never archived, so its log begins after them{left_out}",
                gap.start,
                gap.end - 1
            ));
        }
        let has_size_limit = settings.get("retention_bytes").is_some_and(|it| it != "-1");
        if !is_compacted(settings)
            && has_size_limit
            && unfinished
                .iter()
                .any(|(partition, (offset, _))| *offset < end(partition))
        {
            self.observer.warn(format_args!(
                "the retention_bytes of topic {name} can delete restored records that its groups have not finished"
            ));
        }
    }
}

/// Snapshots name the id of their topic, so its restore copies those that it needs.
fn is_snapshot(backup: &ClusterBackup, name: &str) -> bool {
    let topic = name
        .strip_suffix(".snapshot")
        .and_then(|it| backup.topics.get(it));
    topic.is_some_and(|it| is_compacted(&it.settings))
}

fn warn_of_lost_results(topic: &str, transforms: &[String], observer: &dyn Observer) {
    for group in transforms {
        observer.warn(format_args!(
            "transform {group} can have lost results in {topic}; `qute group reset {group}` lets it compute them again"
        ));
    }
}

fn records(extents: &[Extent]) -> u64 {
    extents
        .iter()
        .map(|it| it.offsets.end - it.offsets.start)
        .sum()
}

fn notes(name: &str, extents: &[Extent], unfinished: &BTreeMap<u32, (u64, String)>) -> Vec<String> {
    let mut notes = vec![format!(
        "{} with {}",
        counted(extents.len(), "partition"),
        counted(records(extents), "archived record")
    )];
    if let older @ 1.. = extents
        .iter()
        .map(|it| it.offsets.start.saturating_sub(it.archived_from))
        .sum::<u64>()
    {
        notes.push(format!("{} not loaded", counted(older, "older offset")));
    }
    for (partition, (offset, group)) in unfinished {
        if let Some(it) = extents
            .get(*partition as usize)
            .filter(|it| it.offsets.start.max(*offset) < it.recent_from)
        {
            notes.push(format!("{name}/{partition}: loaded from offset {} on, for the unfinished records of {group}", it.offsets.start));
        }
    }
    notes
}
