//! `qute user add|list|remove`.

use std::path::Path;
use std::time::Duration;

use qute_client::{AccessDescription, AccessRule, Client, Quota, UserDescription};
use serde::Serialize;

use super::{RULES_AT_ONCE, describe, explained, warn_without_tls};
use crate::args::{Global, Output, TokenOptions, UserCommand};
use crate::connection::connect;
use crate::exit::{CommandError, Exit};
use crate::output::preview::{Lost, Preview};
use crate::output::{self, Report, say, shown};
use crate::progress::waiting;
use crate::text::counted;
use crate::text::time::{shown_time, unix_ms};
use crate::whole_file;

/// Runs `qute user`.
///
/// # Errors
/// The cluster refuses, or does not answer in time.
pub async fn user(command: UserCommand, global: &Global) -> Result<Exit, CommandError> {
    user_with(command, false, global).await
}

/// The same, or its dry run.
pub(crate) async fn user_with(
    command: UserCommand,
    dry_run: bool,
    global: &Global,
) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    match command {
        UserCommand::Add {
            name,
            valid,
            options,
        } => {
            warn_without_tls(global)?;
            add(&client, name, valid, options, dry_run, global).await
        }
        UserCommand::List => {
            let users = describe(&client)
                .await?
                .users
                .into_iter()
                .map(ListedUser::from);
            output::print(&Vec::from_iter(users), global.output)
        }
        UserCommand::Remove { name, with_rules } if dry_run => {
            preview_remove(&describe(&client).await?, &name, with_rules, global.output)
        }
        UserCommand::Remove { name, with_rules } => remove(&client, &name, with_rules).await,
    }
}

async fn add(
    client: &Client,
    name: String,
    valid: Option<Duration>,
    options: TokenOptions,
    dry_run: bool,
    global: &Global,
) -> Result<Exit, CommandError> {
    let access = describe(client).await?;
    let exists = access.users.iter().any(|it| it.name == name);
    if exists && options.no_replace {
        return Err(CommandError::error(format!("the user {name} exists"))
            .hint("--overlap DURATION makes a new token and keeps the present one for a while"));
    }
    // First, because the present token must not end if the new one cannot be saved.
    if let Some(file) = &options.save {
        whole_file::check_replaceable(file).map_err(|error| not_saved(file, &error))?;
    }
    if dry_run {
        return preview_add(&name, exists, &options, global.output);
    }
    let added = match options.overlap {
        Some(overlap) => {
            waiting(
                "rotating the token",
                client.rotate_token(&name, valid, overlap),
            )
            .await
        }
        None => waiting("adding the user", client.add_user(&name, valid)).await,
    };
    let token = explained(client, added).await?;
    match (exists, options.overlap, rules_of(&access, &name).len()) {
        (true, Some(overlap), _) => {
            let overlap = humantime::format_duration(overlap);
            say(format_args!(
                "{name} has a new token; the former one stays valid for {overlap} at most"
            ));
        }
        (true, None, _) => say(format_args!(
            "note: {name} existed, and its former token has ended; --overlap keeps it for a while, and --no-replace refuses"
        )),
        (false, _, 0) => {}
        (false, _, rules) => say(format_args!(
            "note: {name} has {} already: see `qute acl list`",
            counted(rules, "rule")
        )),
    }
    let Some(file) = options.save else {
        return output::print(&AddedUser { name, token }, global.output);
    };
    whole_file::replace(&file, &format!("{token}\n")).map_err(|error| {
        not_saved(&file, &error).hint("the user's new token is lost: run the command again")
    })?;
    say(format_args!(
        "saved the token of {name} to {}",
        file.display()
    ));
    Ok(Exit::Done)
}

fn preview_add(
    name: &str,
    exists: bool,
    options: &TokenOptions,
    output: Output,
) -> Result<Exit, CommandError> {
    let mut preview = Preview::new();
    let mut effect = match (exists, options.overlap) {
        (false, _) => format!("add user {name}"),
        (true, None) => format!("give {name} a new token, and revoke the present one at once"),
        (true, Some(overlap)) => format!(
            "give {name} a new token, and revoke the present one within {}",
            humantime::format_duration(overlap)
        ),
    };
    if exists {
        preview.lose(Lost::Token, name);
    }
    if let Some(file) = options.save.as_ref().filter(|file| file.exists()) {
        preview.lose(Lost::File, file.display());
        effect += &format!("; it would overwrite {}", file.display());
    }
    preview.finish(&effect, output)
}

fn not_saved(file: &Path, error: &std::io::Error) -> CommandError {
    CommandError::error(format!("can't write {}: {error}", file.display()))
}

async fn remove(client: &Client, name: &str, with_rules: bool) -> Result<Exit, CommandError> {
    let access = describe(client).await?;
    explained(
        client,
        waiting("removing the user", client.remove_user(name)).await,
    )
    .await?;
    match access.users.iter().any(|it| it.name == name) {
        true => say(format_args!("removed user {name}")),
        false => say(format_args!("there is no user {name}")),
    }
    let rules = rules_of(&access, name);
    let has_quota = has_quota(&access, name);
    if rules.is_empty() && !has_quota {
        return Ok(Exit::Done);
    }
    let tied = counted(rules.len(), "rule") + if has_quota { " and the quota" } else { "" };
    if !with_rules {
        say(format_args!(
            "note: kept {tied} of {name} for the next user of this name; the same command with --with-rules removes them"
        ));
        return Ok(Exit::Done);
    }
    for rules in rules.chunks(RULES_AT_ONCE) {
        explained(client, client.change_access(&[], rules).await).await?;
    }
    if has_quota {
        explained(client, client.set_quota(&Quota::new(name)).await).await?;
    }
    say(format_args!("removed {tied} of {name}"));
    Ok(Exit::Done)
}

/// A user that does not exist is no error, because its rules can still be there.
fn preview_remove(
    access: &AccessDescription,
    name: &str,
    with_rules: bool,
    output: Output,
) -> Result<Exit, CommandError> {
    let (mut preview, mut removed) = (Preview::new(), Vec::new());
    if access.users.iter().any(|it| it.name == name) {
        preview.lose(Lost::User, name);
        removed.push(format!("user {name}"));
    } else {
        preview.warn(format!("there is no user {name}"));
    }
    let rules = rules_of(access, name);
    if with_rules && !rules.is_empty() {
        removed.push(counted(rules.len(), "rule"));
        for rule in rules {
            preview.lose(Lost::Rule, rule);
        }
    }
    if with_rules && has_quota(access, name) {
        preview.lose(Lost::Quota, name);
        removed.push("the quota".to_owned());
    }
    match removed.is_empty() {
        true => preview.finish("remove nothing", output),
        false => preview.finish(&format!("remove {}", removed.join(" and ")), output),
    }
}

/// The default quota does not count.
fn has_quota(access: &AccessDescription, name: &str) -> bool {
    name != "*" && access.quotas.iter().any(|it| it.principal == name)
}

/// Without those for everybody.
fn rules_of(access: &AccessDescription, name: &str) -> Vec<AccessRule> {
    let rules = access
        .rules
        .iter()
        .filter(|it| name != "*" && it.principal() == name);
    rules.cloned().collect()
}

/// A user that was added, with the token.
#[derive(Clone, Debug, Serialize)]
struct AddedUser {
    name: String,
    token: String,
}

impl Report for AddedUser {
    fn headings(&self) -> Vec<&'static str> {
        vec![]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        vec![vec![self.token.clone()]]
    }
}

/// A user, as `user list` shows it.
#[derive(Clone, Debug, Serialize)]
struct ListedUser {
    name: String,
    /// Unix milliseconds; null: never.
    expires_ms: Option<u64>,
    /// Until when a rotated token is valid; null: none is.
    overlap_until_ms: Option<u64>,
}

impl From<UserDescription> for ListedUser {
    fn from(user: UserDescription) -> Self {
        Self {
            name: user.name,
            expires_ms: user.expires.map(unix_ms),
            overlap_until_ms: user.overlap_until.map(unix_ms),
        }
    }
}

impl Report for Vec<ListedUser> {
    fn headings(&self) -> Vec<&'static str> {
        vec!["NAME", "VALID UNTIL", "FORMER TOKEN UNTIL"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let until = |user: &ListedUser| {
            user.expires_ms
                .map_or_else(|| "for ever".to_owned(), shown_time)
        };
        self.iter()
            .map(|user| {
                vec![
                    user.name.clone(),
                    until(user),
                    shown(user.overlap_until_ms.map(shown_time)),
                ]
            })
            .collect()
    }

    fn json_lines(&self) -> serde_json::Result<Vec<String>> {
        self.iter().map(serde_json::to_string).collect()
    }
}
