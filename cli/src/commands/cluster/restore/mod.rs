//! `qute cluster restore`: creates what a backup has and the cluster lacks.
//!
//! Topics and their archived records come first, because groups commit offsets of their partitions. What is refused for one topic or group does
//! not hold up the others, and whatever is restored already stays as it is when the command is repeated.

mod access;
mod copies;
mod groups;
mod positions;
mod queues;
mod records;
mod selection;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use qute_archive::Archive;
use qute_client::{Client, TopicDescription, TopicId};
use qute_proto::topic::COMPACT_GROUP;
use serde::Serialize;

use super::backup::FILE_BYTES_MAX;
use crate::args::{Global, Restore, RestoreOptions};
use crate::connection::{connect, failure};
use crate::exit::{CommandError, Exit};
use crate::output::{self, Report, say};
use crate::progress::waiting;
use crate::text::cluster_backup::ClusterBackup;
use crate::text::counted;

/// What the command does with a topic or a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum RestoreAction {
    Create,
    Change,
    Keep,
    Fail,
}

impl fmt::Display for RestoreAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Create => "create",
            Self::Change => "change",
            Self::Keep => "keep",
            Self::Fail => "fail",
        })
    }
}

/// An action and what is worth knowing about it.
type Outcome = (RestoreAction, Vec<String>);

fn has_members(members: u32) -> Outcome {
    let members = counted(members, "member");
    let note = format!("the group has {members}, which have to be stopped first");
    (RestoreAction::Fail, vec![note])
}

/// A topic or a group of the backup, as `cluster restore` shows it.
#[derive(Clone, Debug, Serialize)]
struct RestoredItem {
    /// `topic`, `group`, `user`, `rule` or `quota`.
    kind: &'static str,
    name: String,
    action: RestoreAction,
    notes: Vec<String>,
}

impl RestoredItem {
    fn new(kind: &'static str, name: &str, outcome: qute_client::Result<Outcome>) -> Self {
        let (action, notes) =
            outcome.unwrap_or_else(|error| (RestoreAction::Fail, vec![error.to_string()]));
        Self {
            kind,
            name: name.to_owned(),
            action,
            notes,
        }
    }
}

/// How groups are restored.
struct GroupRules {
    dry_run: bool,
    replace_offsets: bool,
    /// The topics whose restore from an archive this run completes. An earlier run may have left their groups half done.
    loaded: BTreeSet<TopicId>,
    /// The topics that a dry run would have loaded.
    planned: BTreeSet<String>,
    /// By group: one of its topics that could not be restored.
    failed_topics: BTreeMap<String, String>,
}

impl GroupRules {
    fn note_failure(&mut self, backup: &ClusterBackup, topic: &str) {
        for group in positions::readers(backup, topic) {
            self.failed_topics
                .insert(group.to_owned(), topic.to_owned());
        }
    }

    fn replaces(&self, topic: TopicId) -> bool {
        self.replace_offsets || self.loaded.contains(&topic)
    }
}

fn warn(text: impl fmt::Display) {
    say(format_args!("warning: {text}"));
}

pub(crate) async fn run(
    args: &Restore,
    options: &RestoreOptions,
    global: &Global,
) -> Result<Exit, CommandError> {
    run_from(options.source.open()?, args, options, global).await
}

pub(crate) async fn run_from(
    archive: Option<Archive>,
    args: &Restore,
    options: &RestoreOptions,
    global: &Global,
) -> Result<Exit, CommandError> {
    let (client, mut backup) = match (&archive, args.file.as_os_str().is_empty()) {
        (None, true) => return Err(CommandError::usage("the name of the file is empty")),
        (Some(archive), true) => {
            let client = connect(global).await?;
            let backup = waiting(
                "reading the backup",
                selection::backup(&client, archive, options),
            )
            .await?;
            (client, backup)
        }
        (_, false) => {
            // Before anything connects: a file that is no backup needs no cluster.
            let backup = read(&args.file)?;
            (connect(global).await?, backup)
        }
    };
    if args.with_access && backup.access.is_none() {
        return Err(
            CommandError::error("the backup has no users, rules and quotas")
                .hint("nothing was changed; `qute cluster backup --with-access` saves them"),
        );
    }
    if backup.partial {
        warn(
            "the backup was made without the right to describe all topics and groups, and may lack some",
        );
    }
    // Its offsets let retention delete records, and only a compactor knows whether snapshots have them.
    backup.groups.remove(COMPACT_GROUP);
    let mut rules = GroupRules {
        dry_run: args.dry_run,
        replace_offsets: args.replace_offsets,
        loaded: BTreeSet::new(),
        planned: BTreeSet::new(),
        failed_topics: BTreeMap::new(),
    };
    let loaded = match &archive {
        Some(archive) => {
            records::load(&client, archive, &mut backup, args, options, &mut rules).await?
        }
        None => Vec::new(),
    };
    if !options.same_offsets {
        copies::check(&client, &mut backup).await?;
    }
    let mut items = topics::restore(&client, &backup, args).await?;
    for failed in items.iter().filter(|it| it.action == RestoreAction::Fail) {
        rules.note_failure(&backup, &failed.name);
    }
    let groups = groups::restore(&client, &backup, &rules).await?;
    for topic in loaded {
        items.push(topic.finish(&backup, &groups).await);
    }
    items.sort_by(|a, b| a.name.cmp(&b.name));
    items.extend(groups);
    match &backup.access {
        Some(saved) if args.with_access => {
            items.extend(access::restore(&client, saved, args.dry_run).await?)
        }
        Some(_) => say("note: the backup has users, rules and quotas; --with-access restores them"),
        None => {}
    }
    output::print(&items, global.output)?;
    conclude(&items, args.dry_run)
}

fn conclude(items: &[RestoredItem], dry_run: bool) -> Result<Exit, CommandError> {
    if dry_run {
        say("nothing was changed: this was a dry run");
    }
    let failed = items.iter().filter(|it| it.action == RestoreAction::Fail);
    let failed: Vec<String> = failed
        .map(|it| format!("{} {}", it.kind, it.name))
        .collect();
    if failed.is_empty() {
        return Ok(Exit::Done);
    }
    let error = CommandError::error(format!("can't restore {}", failed.join(", ")));
    Err(error.hint("the notes say why; the command can be repeated, and keeps what is restored"))
}

fn read(path: &Path) -> Result<ClusterBackup, CommandError> {
    let shown = path.display();
    let backup = match qute_input::file::read_text(path, FILE_BYTES_MAX) {
        Err(error) => Err(format!("can't read {shown}: {error}")),
        Ok(text) => ClusterBackup::parse(&text).map_err(|error| format!("{shown}: {error}")),
    };
    backup.map_err(|error| {
        CommandError::error(error)
            .hint("nothing was changed; name a file that `qute cluster backup FILE` has written")
    })
}

async fn present_topics(
    client: &Client,
) -> Result<BTreeMap<String, TopicDescription>, CommandError> {
    let topics = waiting("listing topics", client.list_topics()).await;
    let topics = topics.map_err(|error| failure(&error))?.into_iter();
    Ok(topics.map(|topic| (topic.name.clone(), topic)).collect())
}

impl Report for Vec<RestoredItem> {
    fn headings(&self) -> Vec<&'static str> {
        vec!["KIND", "NAME", "ACTION", "NOTE"]
    }

    /// A row for each note.
    fn rows(&self) -> Vec<Vec<String>> {
        let rows = |item: &RestoredItem| {
            let row = |note: &str| {
                let action = item.action.to_string();
                vec![
                    item.kind.to_owned(),
                    item.name.clone(),
                    action,
                    note.to_owned(),
                ]
            };
            match item.notes.as_slice() {
                [] => vec![row("")],
                notes => notes.iter().map(|note| row(note)).collect(),
            }
        };
        self.iter().flat_map(rows).collect()
    }

    fn json_lines(&self) -> serde_json::Result<Vec<String>> {
        self.iter().map(serde_json::to_string).collect()
    }
}
