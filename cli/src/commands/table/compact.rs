//! `qute topic compact`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use qute_client::table::{Compaction, Outcome, Settings};
use qute_client::{Client, ErrorKind, TopicDescription};
use qute_operations::compact::{Options, keep};
use qute_proto::topic::{SNAPSHOT_SUFFIX, is_compacted};
use serde::Serialize;
use tokio::sync::watch;

use super::explain;
use crate::args::{Compact, Global};
use crate::commands::topic::expiry::{self, AgeLimit};
use crate::connection::{connect, explained};
use crate::exit::{CommandError, Exit};
use crate::output::preview::Preview;
use crate::output::{self, Report, say};
use crate::progress::waiting;
use crate::text::counted;

#[derive(Debug, Serialize)]
struct Compacted {
    partition: u32,
    outcome: &'static str,
    cut: u64,
    keys: u64,
    keyless_records: u64,
}

impl From<&Compaction> for Compacted {
    fn from(it: &Compaction) -> Self {
        let outcome = match it.outcome {
            Outcome::Written => "written",
            Outcome::Conflict => "conflict",
            _ => "not_due",
        };
        Self {
            partition: it.partition,
            outcome,
            cut: it.cut,
            keys: it.keys,
            keyless_records: it.keyless_records,
        }
    }
}

impl Report for Vec<Compacted> {
    fn headings(&self) -> Vec<&'static str> {
        vec!["PARTITION", "OUTCOME", "CUT", "KEYS"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |it: &Compacted| {
            vec![
                it.partition.to_string(),
                it.outcome.to_owned(),
                it.cut.to_string(),
                it.keys.to_string(),
            ]
        };
        self.iter().map(row).collect()
    }

    fn json_lines(&self) -> serde_json::Result<Vec<String>> {
        self.iter().map(serde_json::to_string).collect()
    }
}

pub(super) async fn run(args: &Compact, global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    check(&client, args).await?;
    if let Some(every) = args.every {
        return repeat(&client, args, every, global).await;
    }
    let compactor = client
        .compactor(&args.name)
        .bytes_max(args.bytes_max)
        .force(args.force)
        .accept_loss(args.accept_loss);
    match waiting(
        format!("compacting topic {}", args.name),
        compactor.compact(),
    )
    .await
    {
        Ok(partitions) => report(&partitions, global),
        Err(error) => Err(explain(&client, &error).await),
    }
}

async fn repeat(
    client: &Client,
    args: &Compact,
    every: Duration,
    global: &Global,
) -> Result<Exit, CommandError> {
    let options = Options {
        bytes_max: Some(args.bytes_max.max(Settings::BYTES_MIN)),
        is_forced: args.force,
        is_automatic: false,
        ..Options::new("qute topic compact", every)
    };
    let (_sender, tables) = watch::channel(BTreeSet::from([args.name.clone()]));
    let mut rounds = keep(client, options, tables);
    while let Some(ended) = rounds.next().await {
        match ended.result {
            Ok(partitions) => _ = report(&partitions, global)?,
            Err(error) if error.is_retriable() => say(format_args!("warning: {error}; retrying")),
            Err(error) => return Err(explain(client, &error).await),
        }
    }
    Ok(Exit::Done)
}

/// The dry run. It reads no records, and so it assumes that each partition gets a snapshot.
pub(crate) async fn preview(args: &Compact, global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let topic = compacted_topic(&client, &args.name).await?;
    let (mut preview, present) = (Preview::new(), AgeLimit::of(&topic.config));
    let new = present.clone().after_compaction();
    let records = expiry::note(&mut preview, &client, &topic, &present, &new).await;
    if args.accept_loss {
        preview.warn("if records were lost, the table would go on with missing or stale keys");
    }
    let effect = format!(
        "write the snapshots of topic {} that are due, and let retention delete {}; tables keep every key, but plain consumers do not",
        args.name,
        records.unwrap_or_else(|| "no further records now".to_owned())
    );
    preview.finish(&effect, global.output)
}

async fn compacted_topic(client: &Client, name: &str) -> Result<TopicDescription, CommandError> {
    let topic = explained(client, client.describe_topic(name).await).await?;
    let settings = &topic.config;
    if !is_compacted(settings) {
        let hint = format!("`qute topic alter {name} --set cleanup=compact` changes that");
        return Err(CommandError::error(format!("topic {name} is not compacted")).hint(hint));
    }
    if settings.get("retention_ms").is_some_and(|it| it == "-1") {
        say(format_args!(
            "warning: topic {name} has retention_ms=-1, so snapshots speed up loading but free no disk space"
        ));
    }
    Ok(topic)
}

/// Until its first compaction, a topic keeps every record, and programs may depend on that.
async fn check(client: &Client, args: &Compact) -> Result<(), CommandError> {
    let name = &args.name;
    compacted_topic(client, name).await?;
    if args.yes {
        return Ok(());
    }
    match client.describe_topic(&format!("{name}{SNAPSHOT_SUFFIX}")).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Err(CommandError::error(format!(
            "once {name} has snapshots, retention deletes its old records: tables keep every key, but plain consumers do not"
        ))
        .hint("confirm this with --yes")),
        described => explained(client, described).await.map(drop),
    }
}

fn report(partitions: &[Compaction], global: &Global) -> Result<Exit, CommandError> {
    let keyless: u64 = partitions.iter().map(|it| it.keyless_records).sum();
    if keyless > 0 {
        say(format_args!(
            "warning: the snapshots leave out {} without a key",
            counted(keyless, "record")
        ));
    }
    output::print(
        &Vec::from_iter(partitions.iter().map(Compacted::from)),
        global.output,
    )
}
