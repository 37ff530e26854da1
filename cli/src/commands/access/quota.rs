//! `qute quota set|list`.

use qute_client::Quota;
use serde::Serialize;

use super::{describe, explained, warn_without_tls};
use crate::args::{Global, Output, QuotaCommand};
use crate::connection::connect;
use crate::exit::{CommandError, Exit};
use crate::output::preview::{Lost, Preview};
use crate::output::{self, Report, say};
use crate::progress::waiting;

/// Runs `qute quota`.
///
/// # Errors
/// The cluster refuses, or does not answer in time.
pub async fn quota(command: QuotaCommand, global: &Global) -> Result<Exit, CommandError> {
    quota_with(command, false, global).await
}

/// The same, or its dry run.
pub(crate) async fn quota_with(
    command: QuotaCommand,
    dry_run: bool,
    global: &Global,
) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let quotas = describe(&client).await?.quotas;
    let QuotaCommand::Set {
        principal,
        bytes_in,
        bytes_out,
        partitions,
        keep,
    } = command
    else {
        return output::print(
            &Vec::from_iter(quotas.into_iter().map(ListedQuota::from)),
            global.output,
        );
    };
    let mut quota = Quota::new(&principal);
    let present = quotas.into_iter().find(|it| it.principal == principal);
    let present = present.unwrap_or_else(|| quota.clone());
    let (mut dropped, mut replaced) = (Vec::new(), Vec::new());
    for (flag, limit, given, present) in [
        ("--in", &mut quota.bytes_in, bytes_in, present.bytes_in),
        ("--out", &mut quota.bytes_out, bytes_out, present.bytes_out),
        (
            "--partitions",
            &mut quota.partitions,
            partitions,
            present.partitions,
        ),
    ] {
        *limit = given.or(present.filter(|_| keep));
        dropped.extend(
            present
                .filter(|_| limit.is_none())
                .map(|it| format!("{flag} {it}")),
        );
        let differs = |present: &u64| limit.is_some_and(|new| new != *present);
        replaced.extend(present.filter(differs).map(|it| format!("{flag} {it}")));
    }
    if dry_run {
        return preview(&principal, &dropped, &replaced, global.output);
    }
    explained(
        &client,
        waiting("setting the quota", client.set_quota(&quota)).await,
    )
    .await?;
    if quota == Quota::new(&principal) {
        say(format_args!("the quota of {principal} is removed"));
        return Ok(Exit::Done);
    }
    say(format_args!("the quota of {principal} is set"));
    warn_without_tls(global)?;
    if !dropped.is_empty() {
        say(format_args!(
            "note: it no longer has {}; --keep keeps the limits that are not named",
            dropped.join(" ")
        ));
    }
    Ok(Exit::Done)
}

/// `dropped` and `replaced` are present limits, written as flags.
fn preview(
    principal: &str,
    dropped: &[String],
    replaced: &[String],
    output: Output,
) -> Result<Exit, CommandError> {
    let (mut preview, mut changes) = (Preview::new(), Vec::new());
    for (verb, limits) in [("remove", dropped), ("replace", replaced)] {
        if !limits.is_empty() {
            changes.push(format!("{verb} {}", limits.join(" ")));
        }
    }
    if changes.is_empty() {
        let effect = format!("set the quota of {principal}, which loses no limit");
        return preview.finish(&effect, output);
    }
    preview.lose(Lost::Quota, principal);
    let effect = format!("{} in the quota of {principal}", changes.join(" and "));
    preview.finish(&effect, output)
}

/// A quota, as `quota list` shows it. Null: there is no limit.
#[derive(Clone, Debug, Serialize)]
struct ListedQuota {
    principal: String,
    bytes_in_per_second: Option<u64>,
    bytes_out_per_second: Option<u64>,
    partitions_per_hour: Option<u64>,
}

impl From<Quota> for ListedQuota {
    fn from(quota: Quota) -> Self {
        Self {
            principal: quota.principal,
            bytes_in_per_second: quota.bytes_in,
            bytes_out_per_second: quota.bytes_out,
            partitions_per_hour: quota.partitions,
        }
    }
}

impl Report for Vec<ListedQuota> {
    fn headings(&self) -> Vec<&'static str> {
        vec!["WHO", "BYTES IN/S", "BYTES OUT/S", "PARTITIONS/H"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let limit = |limit: Option<u64>| limit.map_or_else(|| "-".to_owned(), |it| it.to_string());
        let row = |quota: &ListedQuota| {
            let limits = [
                quota.bytes_in_per_second,
                quota.bytes_out_per_second,
                quota.partitions_per_hour,
            ];
            let limits = limits.into_iter().map(limit);
            std::iter::once(quota.principal.clone())
                .chain(limits)
                .collect()
        };
        self.iter().map(row).collect()
    }

    fn json_lines(&self) -> serde_json::Result<Vec<String>> {
        self.iter().map(serde_json::to_string).collect()
    }
}
