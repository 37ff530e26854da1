//! The last step of an archived topic, after its groups are back.

use qute_archive::Restore;
use qute_client::Client;

use super::{Options, RestoreAction, RestoredItem, positions};
use crate::backup::document::ClusterBackup;

/// A topic that waits for its groups.
pub(super) struct Loaded {
    pub(super) item: RestoredItem,
    /// `None` after a failure, and in a dry run.
    pub(super) restore: Option<Restore>,
}

impl Loaded {
    /// After the failure of one of its groups, it stays unfinished: age deletes nothing, and the next run replaces the
    /// positions that the group has got meanwhile.
    pub(super) async fn finish(
        mut self,
        client: &Client,
        backup: &ClusterBackup,
        groups: &[RestoredItem],
        options: &Options,
    ) -> RestoredItem {
        let Some(restore) = &self.restore else {
            return self.item;
        };
        let name = self.item.name.clone();
        let readers = positions::readers(backup, &name);
        let failed = groups
            .iter()
            .find(|it| it.action == RestoreAction::Fail && readers.contains(&it.name.as_str()));
        if let Some(group) = failed {
            self.item.notes.push(format!(
                "unfinished until group {} is restored: repeat the command before programs start",
                group.name
            ));
        } else if let Err(error) = restore.finish().await {
            self.item.action = RestoreAction::Fail;
            self.item.notes.push(error.to_string());
        } else if options.accept_loss
            && restore.lacks_keys()
            && let Err(error) = client
                .compactor(name.as_str())
                .accept_loss(true)
                .compact()
                .await
        {
            self.item.action = RestoreAction::Fail;
            self.item.notes.push(format!(
                "tables fail until `qute topic compact {name} --accept-loss` succeeds: {error}"
            ));
        }
        self.item
    }
}
