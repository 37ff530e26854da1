//! The fingerprints of saved commits, and the logs that they are restored for (S38).

use qute_archive::Restore;
use qute_client::{Client, ErrorKind, TopicId};
use qute_proto::internal::{CommitMetadata, Field};
use qute_proto::v1::{Fingerprint, OffsetAnswer};

use super::present_topics;
use super::queues::clip;
use crate::backup::document::ClusterBackup;
use crate::error::{Error, failure};
use crate::observer::Observer;

/// Far fewer than a broker takes in one request.
const POSITIONS_AT_ONCE: usize = 1000;

/// A saved commit.
struct Commit {
    group: String,
    partition: u32,
    offset: u64,
    metadata: String,
    /// Of a queue: the offset below which it knows the jobs.
    queue_end: Option<u64>,
}

impl Commit {
    fn all_in(backup: &ClusterBackup, topic: &str) -> Vec<Self> {
        let mut commits = Vec::new();
        for (group, offsets) in &backup.groups {
            let offsets = offsets.get(topic);
            let queue = backup.queues.get(group).and_then(|it| it.topics.get(topic));
            let metadata = backup.metadata.get(group).and_then(|it| it.get(topic));
            for (&partition, &offset) in offsets.into_iter().flatten() {
                let metadata = metadata.and_then(|it| it.partitions.get(&partition));
                commits.push(Self {
                    group: group.clone(),
                    partition,
                    offset,
                    metadata: metadata.cloned().unwrap_or_default(),
                    queue_end: queue.and_then(|it| it.get(&partition)).map(|it| it.end),
                });
            }
        }
        commits
    }

    fn seen(&self) -> Option<Fingerprint> {
        CommitMetadata::new(&self.metadata).seen()
    }

    /// The offset after the last finished record.
    fn end(&self) -> u64 {
        let finished = CommitMetadata::new(&self.metadata).finished(self.offset);
        let end = self.queue_end.or(finished.last().map(|it| it.end));
        end.unwrap_or(self.offset)
    }

    fn save(self, backup: &mut ClusterBackup, topic: &str, id: TopicId) {
        let offsets = backup.groups.entry(self.group.clone()).or_default();
        let offsets = offsets.entry(topic.to_owned()).or_default();
        offsets.insert(self.partition, self.offset);
        if let Some(end) = self.queue_end
            && let Some(queue) = backup.queues.get_mut(&self.group)
            && let Some(saved) = queue
                .topics
                .get_mut(topic)
                .and_then(|it| it.get_mut(&self.partition))
        {
            saved.jobs = clip(saved, 0..end).jobs;
            saved.end = end;
        }
        let metadata = backup.metadata.entry(self.group).or_default();
        let metadata = metadata.entry(topic.to_owned()).or_default();
        metadata.topic_id = id.to_string();
        metadata.partitions.insert(self.partition, self.metadata);
    }
}

/// Takes each commit that belongs to another history than the loaded records back to the fork. Returns groups and their warnings.
pub(super) async fn rewind_forks(
    client: &Client,
    backup: &mut ClusterBackup,
    topic: &str,
    id: TopicId,
    restore: &Restore,
) -> Result<Vec<(String, String)>, Error> {
    let mut commits = Commit::all_in(backup, topic);
    commits.retain(|it| {
        it.seen()
            .is_some_and(|seen| restore.can_check(it.partition, seen))
    });
    rewind(client, backup, topic, id, commits).await
}

/// The same for the queues of topics that have survived. Other groups keep their saved fingerprints, which their members check.
pub(super) async fn rewind_queues(
    client: &Client,
    backup: &mut ClusterBackup,
    observer: &dyn Observer,
) -> Result<(), Error> {
    for (name, topic) in present_topics(client, observer).await? {
        if backup
            .logs
            .get(&name)
            .is_none_or(|it| it.topic_id != topic.id.to_string())
        {
            continue;
        }
        let mut commits = Commit::all_in(backup, &name);
        commits.retain(|it| {
            it.queue_end.is_some()
                && it.seen().is_some()
                && it.partition < topic.key_ranges.partitions()
        });
        match rewind(client, backup, &name, topic.id, commits).await {
            Ok(warnings) => warnings.iter().for_each(|(_, it)| observer.warn(it)),
            Err(error) => observer.warn(format_args!(
                "the saved queues of topic {name} are not compared with its records: {}",
                error.message
            )),
        }
    }
    Ok(())
}

async fn rewind(
    client: &Client,
    backup: &mut ClusterBackup,
    topic: &str,
    id: TopicId,
    commits: Vec<Commit>,
) -> Result<Vec<(String, String)>, Error> {
    let answers = ask(client, topic, &commits).await?;
    let mut warnings = Vec::new();
    for (mut commit, answer) in commits.into_iter().zip(answers) {
        if let Some(fork) = answer.fork.filter(|it| it.offset < commit.end()) {
            commit.offset = commit.offset.min(fork.offset);
            commit.queue_end = commit.queue_end.and(Some(fork.offset));
            let stays = |field: Option<Field>| {
                field.is_some_and(|it| it == Field::Partitions || it.is_of_plan())
            };
            commit.metadata = CommitMetadata::new(&commit.metadata).rewrite(stays, None);
            let warning = format!(
                "group {} has read other records of {topic}/{} than the log has, as after a forced recovery: its saved position goes back to offset {}",
                commit.group, commit.partition, commit.offset
            );
            warnings.push((commit.group.clone(), warning));
            commit.save(backup, topic, id);
        }
    }
    Ok(warnings)
}

/// Gives the commits, which have been carried to the loaded topic, the fingerprints of its records.
pub(super) async fn renew(
    client: &Client,
    backup: &mut ClusterBackup,
    topic: &str,
    id: TopicId,
) -> Result<(), Error> {
    let mut commits = Commit::all_in(backup, topic);
    // Queues get theirs with their jobs. A commit at 0 has seen nothing, and can be of a partition that was not restored.
    commits.retain(|it| it.queue_end.is_none() && it.end() > 0);
    let answers = ask(client, topic, &commits).await?;
    for (commit, answer) in commits.into_iter().zip(answers) {
        let metadata = with_seen(&commit.metadata, answer.previous);
        if !metadata.is_empty() {
            Commit { metadata, ..commit }.save(backup, topic, id);
        }
    }
    Ok(())
}

/// The texts of other programs stay as they are, and a plan stays at the end.
fn with_seen(text: &str, seen: Option<Fingerprint>) -> String {
    let old = CommitMetadata::new(text);
    let foreign = old.rewrite(|it| matches!(it, None | Some(Field::Kafka)), None);
    let fits = text.len() + CommitMetadata::SEEN_BYTES_MAX <= CommitMetadata::BYTES_MAX;
    let Some(seen) = seen.filter(|_| fits && foreign.is_empty()) else {
        return text.to_owned();
    };
    let mut new = CommitMetadata::default();
    new.push_fields(&old.rewrite(|it| !it.is_some_and(Field::is_of_plan), None));
    new.push_seen(&seen);
    new.push_fields(&old.plan_fields());
    new.into_string()
}

async fn ask(client: &Client, topic: &str, commits: &[Commit]) -> Result<Vec<OffsetAnswer>, Error> {
    let mut answers = Vec::new();
    for commits in commits.chunks(POSITIONS_AT_ONCE) {
        let positions = Vec::from_iter(
            commits
                .iter()
                .map(|it| (topic, it.partition, it.end(), it.seen())),
        );
        for answer in client.check_positions(&positions).await {
            answers.push(match answer {
                // The release of feature level 3 does not know the query.
                Err(error) if error.kind() == ErrorKind::Invalid => OffsetAnswer::default(),
                answer => answer.map_err(|error| failure(&error))?,
            });
        }
    }
    Ok(answers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_joins_only_the_fields_of_native_clients() {
        for (text, expected) in [
            ("", "seen=7@100"),
            (
                "done=1+2;writer=6;limit=0;out=",
                "done=1+2;seen=7@100;writer=6;limit=0;out=",
            ),
            ("kafka=", "kafka="),
            ("mine", "mine"),
        ] {
            assert_eq!(
                with_seen(text, Some(Fingerprint::new(7, 100, None))),
                expected
            );
        }
    }
}
