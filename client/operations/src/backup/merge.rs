//! Puts parts of one backup into another. Pure.

use qute_archive::Restore;
use qute_client::TopicId;

use super::document::{ClusterBackup, PartitionBackup, QueueBackup};

impl ClusterBackup {
    pub(crate) fn has_topic(&self, name: &str, id: TopicId) -> bool {
        self.logs
            .get(name)
            .is_some_and(|it| it.topic_id == id.to_string())
    }

    /// Whether both have the same topic of this name.
    pub(crate) fn shares_topic(&self, other: &Self, name: &str) -> bool {
        let logs = self.logs.get(name).zip(other.logs.get(name));
        logs.is_some_and(|(own, other)| own.topic_id == other.topic_id)
    }

    /// Whether the topic was being restored. Then neither its settings nor its positions count.
    pub(crate) fn is_unfinished(&self, topic: &str) -> bool {
        self.topics
            .get(topic)
            .is_some_and(|it| Restore::is_unfinished(&it.settings))
    }

    /// Takes a topic with the positions of its groups.
    pub(crate) fn take_topic(&mut self, source: &Self, name: &str) {
        self.topics.extend(
            source
                .topics
                .get(name)
                .map(|it| (name.to_owned(), it.clone())),
        );
        self.logs.extend(
            source
                .logs
                .get(name)
                .map(|it| (name.to_owned(), it.clone())),
        );
        for metadata in self.metadata.values_mut() {
            metadata.remove(name);
        }
        for group in source.groups.keys() {
            self.take_positions(source, group, name);
        }
    }

    /// Takes an unread group with its tasks, and its positions in the topics that both have.
    pub(crate) fn take_group(&mut self, source: &Self, group: &str) {
        self.unread.groups.remove(group);
        self.groups.entry(group.to_owned()).or_default();
        for topic in source.topics.keys() {
            if self.shares_topic(source, topic) {
                self.take_positions(source, group, topic);
            }
        }
        if self.tasks.iter().all(|it| it.group != group) {
            self.tasks
                .extend(source.tasks.iter().filter(|it| it.group == group).cloned());
        }
    }

    fn take_positions(&mut self, source: &Self, group: &str, topic: &str) {
        let Some(offsets) = source.groups.get(group).and_then(|it| it.get(topic)) else {
            return;
        };
        let own = self.groups.entry(group.to_owned()).or_default();
        own.insert(topic.to_owned(), offsets.clone());
        if let Some(metadata) = source.metadata.get(group).and_then(|it| it.get(topic)) {
            let own = self.metadata.entry(group.to_owned()).or_default();
            own.insert(topic.to_owned(), metadata.clone());
        }
        // A group with positions in other topics keeps its kind.
        let saved = source.queues.get(group);
        if let Some(saved) = saved.filter(|_| own.len() == 1) {
            let new = QueueBackup {
                paused: saved.paused,
                ..QueueBackup::default()
            };
            self.queues.entry(group.to_owned()).or_insert(new);
        }
        if let Some(queue) = self.queues.get_mut(group) {
            let without_jobs = offsets.iter().map(|(&number, &end)| {
                (
                    number,
                    PartitionBackup {
                        end,
                        jobs: Vec::new(),
                    },
                )
            });
            let partitions = saved.and_then(|it| it.topics.get(topic)).cloned();
            queue.topics.insert(
                topic.to_owned(),
                partitions.unwrap_or_else(|| without_jobs.collect()),
            );
            queue.topic_ids.extend(
                source
                    .logs
                    .get(topic)
                    .map(|it| (topic.to_owned(), it.topic_id.clone())),
            );
        }
    }
}
