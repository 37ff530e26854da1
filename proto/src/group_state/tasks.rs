//! The tasks of a group. [`crate::task`] has the rules of a single one.

use std::collections::BTreeMap;
use std::ops::Bound;

use prost::Message as _;

use super::Groups;
use super::refusal::{refuse, refused_item};
use crate::ids::TopicId;
use crate::internal::{GroupsReply, RecordTasks};
use crate::task::{self, TASKS_MAX};
use crate::topic::COMPACT_GROUP;
use crate::v1::{self, ErrorCode, Task};

/// The tasks of the compactors' group. It is a part of the format.
const TABLES_MAX: usize = 50_000;
/// A page ends with the task that exceeds this.
const PAGE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone, Default)]
pub(super) struct Tasks {
    // Boxed, because the nodes of a B-tree are partly empty.
    by_id: BTreeMap<String, Box<Task>>,
    bytes: usize,
}

impl Tasks {
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The tables that have a task.
    pub(super) fn topics(&self) -> impl Iterator<Item = TopicId> {
        self.by_id
            .values()
            .filter_map(|it| TopicId::from_wire(&it.topic_id))
    }

    pub(super) fn insert(&mut self, task: Task) {
        self.bytes += bytes_of(&task);
        if let Some(replaced) = self.by_id.insert(task.id.clone(), Box::new(task)) {
            self.bytes -= bytes_of(&replaced);
        }
    }

    fn remove(&mut self, id: &str) -> Option<Task> {
        let task = self.by_id.remove(id)?;
        self.bytes -= bytes_of(&task);
        Some(*task)
    }

    pub(super) fn record(&mut self, command: &RecordTasks) -> GroupsReply {
        let results = command.reports.iter().map(|report| {
            match self.record_one(&command.group, report, command.now_ms) {
                Ok(()) => v1::OffsetCommitted::default(),
                Err(refused) => refused_item(refused),
            }
        });
        GroupsReply {
            offsets: results.collect(),
            ..GroupsReply::default()
        }
    }

    fn record_one(
        &mut self,
        group: &str,
        report: &v1::TaskReport,
        now_ms: u64,
    ) -> Result<(), v1::Error> {
        task::check(group, report)?;
        let limit = if group == COMPACT_GROUP {
            TABLES_MAX
        } else {
            TASKS_MAX
        };
        let stored = self.remove(&report.id);
        if stored.is_none() && self.by_id.len() >= limit {
            let text = format!(
                "group `{group}` has {limit} tasks, and no more are allowed: remove retired ones with `qute task forget`"
            );
            return refuse(ErrorCode::GroupLimit, text);
        }
        self.insert(task::record(stored, report, now_ms));
        Ok(())
    }

    pub(super) fn forget(&mut self, id: &str) -> GroupsReply {
        GroupsReply {
            changed: self.remove(id).is_some().into(),
            ..GroupsReply::default()
        }
    }

    pub(super) fn forget_topics(&mut self, deleted: &[TopicId]) {
        self.by_id.retain(|_, task| {
            let topic = TopicId::from_wire(&task.topic_id);
            let is_deleted = topic.is_some_and(|it| deleted.contains(&it));
            if is_deleted {
                self.bytes -= bytes_of(task);
            }
            !is_deleted
        });
    }
}

fn bytes_of(task: &Task) -> usize {
    size_of::<Task>() + size_of_val(task.failures.as_slice()) + task.id.len() + task.encoded_len()
}

impl Groups {
    /// All tasks with the names of their groups, by group and id.
    pub fn tasks(&self) -> impl Iterator<Item = (&str, &Task)> {
        self.tasks_after("", "")
    }

    pub(super) fn periodic_tasks(&self, group: &str) -> Vec<Task> {
        let tasks = self
            .get(group)
            .into_iter()
            .flat_map(|it| it.tasks.by_id.values());
        let periodic = tasks.filter(|it| it.periodic.is_some());
        periodic.map(|it| Task::clone(it)).collect()
    }

    fn tasks_after<'a>(
        &'a self,
        group: &'a str,
        id: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Task)> {
        let from = (Bound::Included(group), Bound::Unbounded);
        let groups = self.groups.range::<str, _>(from);
        groups.flat_map(move |(name, one)| {
            let name: &str = name;
            let after = Bound::Excluded(if name == group { id } else { "" });
            let tasks = one.tasks.by_id.range::<str, _>((after, Bound::Unbounded));
            tasks.map(move |(_, task)| (name, &**task))
        })
    }

    /// A page of at most `limit` tasks. `is_visible` gets the group and the id of each one.
    #[must_use]
    pub fn list_tasks(
        &self,
        request: &v1::ListTasksRequest,
        limit: usize,
        now_ms: u64,
        is_visible: &dyn Fn(&str, &str) -> bool,
    ) -> v1::ListTasksResponse {
        let mut page = v1::ListTasksResponse {
            now_ms,
            ..Default::default()
        };
        let mut bytes = 0;
        let rest = self.tasks_after(&request.after_group, &request.after_id);
        for (group, task) in rest.filter(|(group, task)| is_visible(group, &task.id)) {
            if page.tasks.len() >= limit || bytes > PAGE_BYTES_MAX {
                page.more = true;
                break;
            }
            bytes += task.encoded_len();
            page.tasks.push(v1::ListedTask {
                group: group.to_owned(),
                task: Some(task.clone()),
                is_late: task::is_late(task, now_ms),
                behind_ms: task::behind_ms(task, now_ms),
            });
        }
        page
    }
}
