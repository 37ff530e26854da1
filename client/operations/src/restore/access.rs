//! The users, rules and quotas of a backup. Denials come first and users last, so nobody has more rights on the way than at the end.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use qute_client::{AccessDescription, AccessRule, Client, ErrorKind, Quota};

use super::{Outcome, RestoreAction, RestoredItem};
use crate::backup::document::{SavedAccess, SavedQuota, SavedRule, SavedUser};
use crate::error::{Error, failure};

struct Restoring<'a> {
    client: &'a Client,
    present: AccessDescription,
    dry_run: bool,
}

pub(super) async fn restore(
    client: &Client,
    saved: &SavedAccess,
    dry_run: bool,
) -> Result<Vec<RestoredItem>, Error> {
    let present = client
        .describe_access()
        .await
        .map_err(|error| failure(&error))?;
    let restoring = Restoring {
        client,
        present,
        dry_run,
    };
    let mut items = Vec::new();
    let mut rules = Vec::from_iter(&saved.rules);
    rules.sort_by_key(|it| !it.deny);
    for it in rules {
        let effect = if it.deny { "deny" } else { "allow" };
        let name = format!("{effect} {} {} {}", it.principal, it.operation, it.resource);
        let outcome = restoring.rule(it).await;
        // A rule that is refused as invalid would have decided nothing.
        if let Some(error) = outcome
            .as_ref()
            .err()
            .filter(|error| it.deny && error.kind() != ErrorKind::Invalid)
        {
            return Err(failure(error));
        }
        items.push(RestoredItem::new("rule", &name, outcome));
    }
    for (name, quota) in &saved.quotas {
        items.push(RestoredItem::new(
            "quota",
            name,
            restoring.quota(name, quota).await,
        ));
    }
    for (name, user) in &saved.users {
        items.push(RestoredItem::new(
            "user",
            name,
            restoring.user(name, user).await,
        ));
    }
    Ok(items)
}

impl Restoring<'_> {
    async fn rule(&self, saved: &SavedRule) -> qute_client::Result<Outcome> {
        let new = if saved.deny {
            AccessRule::deny
        } else {
            AccessRule::allow
        };
        let rule = [new(&saved.principal, &saved.operation, &saved.resource)?];
        let is_same = self.present.rules.contains(&rule[0]).then_some(true);
        self.create(is_same, self.client.change_access(&rule, &[]))
            .await
    }

    async fn quota(&self, name: &str, saved: &SavedQuota) -> qute_client::Result<Outcome> {
        let mut quota = Quota::new(name);
        quota.bytes_in = saved.bytes_in_per_second;
        quota.bytes_out = saved.bytes_out_per_second;
        quota.partitions = saved.partitions_per_hour;
        let present = self.present.quotas.iter().find(|it| it.principal == name);
        self.create(
            present.map(|it| *it == quota),
            self.client.set_quota(&quota),
        )
        .await
    }

    async fn user(&self, name: &str, saved: &SavedUser) -> qute_client::Result<Outcome> {
        let Some(hash) = STANDARD
            .decode(&saved.token_sha256)
            .ok()
            .and_then(|it| it.try_into().ok())
        else {
            return Ok((
                RestoreAction::Fail,
                vec!["`token_sha256` is not 32 bytes in base64".to_owned()],
            ));
        };
        let expires = saved
            .expires_ms
            .map(|ms| UNIX_EPOCH + Duration::from_millis(ms));
        let present = self.present.users.iter().find(|it| it.name == name);
        let is_same = present.map(|it| it.token_hash == Some(hash));
        if is_same == Some(false) {
            let note = "it has another token than in the backup; for that one, remove the user and restore again";
            return Ok((RestoreAction::Keep, vec![note.to_owned()]));
        }
        self.create(is_same, self.client.import_user(name, hash, expires))
            .await
    }

    /// `is_same` is `None` for something that is missing.
    async fn create(
        &self,
        is_same: Option<bool>,
        create: impl Future<Output = qute_client::Result<()>>,
    ) -> qute_client::Result<Outcome> {
        match is_same {
            Some(true) => Ok((RestoreAction::Keep, Vec::new())),
            Some(false) => Ok((
                RestoreAction::Keep,
                vec!["it differs from the backup".to_owned()],
            )),
            None if self.dry_run => Ok((RestoreAction::Create, Vec::new())),
            None => create.await.map(|()| (RestoreAction::Create, Vec::new())),
        }
    }
}
