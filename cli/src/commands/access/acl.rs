//! `qute acl add|list|remove|test`.

use qute_client::AccessRule;
use serde::Serialize;

use super::{describe, explained, warn_without_tls};
use crate::args::{AclCommand, Global, Rule};
use crate::connection::{connect, failure};
use crate::exit::{CommandError, Exit};
use crate::output::{self, Report, say};
use crate::progress::waiting;

/// Runs `qute acl`.
///
/// # Errors
/// The cluster refuses, or does not answer in time; there is no such operation or resource.
pub async fn acl(command: AclCommand, global: &Global) -> Result<Exit, CommandError> {
    let parse = |rule: &Rule, deny: bool| {
        let new = if deny {
            AccessRule::deny
        } else {
            AccessRule::allow
        };
        new(&rule.principal, &rule.operation, &rule.resource).map_err(|error| failure(&error))
    };
    match command {
        AclCommand::Add { rule, deny } => {
            let rule = parse(&rule, deny)?;
            let client = connect(global).await?;
            let changed = client.change_access(std::slice::from_ref(&rule), &[]);
            explained(&client, waiting("adding the rule", changed).await).await?;
            say(format_args!("added: {rule}"));
            note_unlikely_names(&rule);
            warn_without_tls(global)?;
            Ok(Exit::Done)
        }
        AclCommand::Remove { rule, deny } => {
            let rule = parse(&rule, deny)?;
            let client = connect(global).await?;
            let access = describe(&client).await?;
            if !access.rules.contains(&rule) {
                return Err(CommandError::error(format!("there is no rule '{rule}'"))
                    .hint("`qute acl list` shows them"));
            }
            let changed = client.change_access(&[], std::slice::from_ref(&rule));
            explained(&client, waiting("removing the rule", changed).await).await?;
            say(format_args!("removed: {rule}"));
            Ok(Exit::Done)
        }
        AclCommand::List => {
            let client = connect(global).await?;
            let access = describe(&client).await?;
            let rules: Vec<ListedRule> = access.rules.iter().map(ListedRule::from).collect();
            output::print(&rules, global.output)
        }
        AclCommand::Test { rule } => {
            parse(&rule, false)?;
            let client = connect(global).await?;
            let access = describe(&client).await?;
            warn_without_tls(global)?;
            let decided = access.decide(&rule.principal, &rule.operation, &rule.resource);
            let (is_allowed, decides) = decided.map_err(|error| failure(&error))?;
            let why = match decides {
                Some(rule) => format!("by the rule '{rule}'"),
                None => "because no rule allows it".to_owned(),
            };
            say(format_args!(
                "{} {why}",
                if is_allowed { "allowed" } else { "denied" }
            ));
            Ok(if is_allowed { Exit::Done } else { Exit::Error })
        }
    }
}

/// Names of groups and callers can have any of these characters, so such a rule is valid, but hardly what was meant.
fn note_unlikely_names(rule: &AccessRule) {
    if rule.principal() != "*" && rule.principal().contains('*') {
        say("note: the rule is for a caller with a * in its name; only * alone is a wildcard");
    }
    let name = rule.principal();
    if name.contains(',') || name.starts_with("user:") || name != name.trim() {
        say(format_args!(
            "warning: the rule is only for a caller whose whole name is '{name}'; write one name, without `user:`"
        ));
    }
    let resource = rule.resource();
    if resource
        .strip_suffix('*')
        .unwrap_or(&resource)
        .contains(['*', ','])
    {
        say(
            "note: the rule is for a group with exactly this name; * is a wildcard only at the end, and a comma never",
        );
    }
}

/// A rule, as `acl list` shows it.
#[derive(Clone, Debug, Serialize)]
struct ListedRule {
    principal: String,
    /// `allow` or `deny`.
    effect: &'static str,
    operation: String,
    resource: String,
}

impl From<&AccessRule> for ListedRule {
    fn from(rule: &AccessRule) -> Self {
        Self {
            principal: rule.principal().to_owned(),
            effect: if rule.is_denial() { "deny" } else { "allow" },
            operation: rule.operation(),
            resource: rule.resource(),
        }
    }
}

impl Report for Vec<ListedRule> {
    fn headings(&self) -> Vec<&'static str> {
        vec!["WHO", "", "OPERATION", "RESOURCE"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |rule: &ListedRule| {
            let effect = rule.effect.to_owned();
            let (operation, resource) = (rule.operation.clone(), rule.resource.clone());
            vec![rule.principal.clone(), effect, operation, resource]
        };
        self.iter().map(row).collect()
    }

    fn json_lines(&self) -> serde_json::Result<Vec<String>> {
        self.iter().map(serde_json::to_string).collect()
    }
}
