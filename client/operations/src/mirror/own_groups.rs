//! Recognizes the groups of mirrors, archivers, compactors and agents. Their commits say nothing about a copy, and could free its log.

use qute_client::group::CommittedOffset;
use qute_client::raw::tasks::{self, AGENT_GROUP};
use qute_proto::ids::ClusterId;
use qute_proto::internal::{CommitMetadata, Field};
use qute_proto::topic::{COMPACT_GROUP, retention_groups};

use super::Mirroring;
use super::settings::Settings;

const NAMED_PREFIX: &str = "qute-mirror-";

/// The group of an agent's mirror. Unlike that of the command, it is known while the destination is down.
#[must_use]
pub fn named_group(name: &str) -> String {
    format!("{NAMED_PREFIX}{name}")
}

/// Whether the name shows it.
pub(crate) fn is_own_group(group: &str) -> bool {
    let id = group.len().checked_sub(36).and_then(|at| group.get(at..));
    (group.starts_with("mirror-") && id.is_some_and(|it| it.parse::<ClusterId>().is_ok()))
        || group.starts_with(NAMED_PREFIX)
        || group.starts_with("qute-archive")
        || [COMPACT_GROUP, AGENT_GROUP].contains(&group)
}

pub(super) fn is_own_commit(commit: &CommittedOffset) -> bool {
    let metadata = CommitMetadata::new(&commit.metadata);
    metadata.receipt().is_some() || metadata.get(Field::Archive).is_some()
}

impl Mirroring<'_> {
    pub(super) fn carries(&self, group: &str) -> bool {
        !(group == self.group
            || is_own_group(group)
            || self.own_groups.borrow().get(group) == Some(&true))
    }

    /// The groups of programs in a topic's `retention_groups`, with commas.
    pub(super) fn awaited_groups(&self, settings: &Settings) -> String {
        let groups = settings
            .get("retention_groups")
            .into_iter()
            .flat_map(|it| retention_groups(it));
        Vec::from_iter(groups.filter(|it| self.carries(it))).join(",")
    }

    /// Looks once at each awaited group. One that cannot be described counts as that of a program.
    pub(super) async fn find_own_groups(&self, settings: &Settings) {
        let awaited = self.awaited_groups(settings);
        for group in retention_groups(&awaited) {
            if self.own_groups.borrow().contains_key(group) {
                continue;
            }
            let commits = self
                .source
                .groups()
                .offsets(group)
                .await
                .unwrap_or_default();
            let is_own = match commits.is_empty() {
                true => tasks::list(&self.source)
                    .await
                    .tasks
                    .iter()
                    .any(|it| it.group == group && it.kind != tasks::Kind::Periodic),
                false => commits.iter().any(is_own_commit),
            };
            self.own_groups
                .borrow_mut()
                .insert(group.to_owned(), is_own);
        }
    }
}
