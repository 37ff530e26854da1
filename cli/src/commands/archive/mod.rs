//! `qute archive`: runs an [`Archiver`], and shows its progress and its metrics.

mod verify;

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use indicatif::BinaryBytes;
use qute_archive::{Archive, Archiver, Status};
use qute_client::Client;
use qute_metrics::{Scrape, archiver as metrics};
use qute_operations::backup;
use regex_lite::Regex;
use tokio::sync::watch;

use super::exporter::server;
use crate::args::{ArchiveCommand, Global};
use crate::connection::connect;
use crate::exit::{CommandError, Exit};
use crate::interrupt::Listen;
use crate::output::say;
use crate::progress::RecordProgress;
use crate::text::counted;

const REPORT_EVERY: Duration = Duration::from_millis(250);

pub(crate) async fn run(
    args: &ArchiveCommand,
    global: &Global,
    listen: impl Listen,
) -> Result<Exit, CommandError> {
    let (patterns, archive) = (patterns(args)?, args.open()?);
    if args.verify {
        return verify::run(args, &archive, global).await;
    }
    let client = connect(global).await?;
    if !args.no_backup {
        backup::hidden_warnings(&client).await.iter().for_each(say);
    }
    let archiver = archiver(args, patterns, client, archive.clone());
    let (publish, published) = watch::channel(scrape(args, Status::default()));
    let interrupt = listen()?;
    if let Some(address) = &args.listen {
        tokio::spawn(server::serve(server::listen(address).await?, published));
    }
    if !args.end {
        say(format_args!(
            "archiving to {archive} every {}",
            humantime::format_duration(args.every)
        ));
    }
    let ended = tokio::select! {
        ended = archiver.run_to_end(), if args.end => ended.map_err(CommandError::from),
        ended = archiver.run(), if !args.end => ended.map_err(CommandError::from),
        () = interrupt.wait() => match args.end {
            true => Err(CommandError::error("interrupted before the end").hint("the next run goes on from here")),
            false => Ok(()),
        },
        never = report(args, &archiver, &publish) => match never {},
    };
    let status = archiver.status();
    if ended.is_ok() || status.objects > 0 {
        let (records, objects) = (
            counted(status.records, "record"),
            counted(status.objects, "object"),
        );
        say(format_args!(
            "archived {records} ({}) in {objects} to {archive}",
            BinaryBytes(status.bytes)
        ));
    }
    ended.map(|()| Exit::Done)
}

/// Checks the topics as names, or reads them as patterns.
fn patterns(args: &ArchiveCommand) -> Result<Vec<Regex>, CommandError> {
    let mut patterns = Vec::new();
    for topic in &args.topics {
        let wrong =
            |cause: &dyn std::error::Error| CommandError::usage(format!("`{topic}`: {cause}"));
        match args.regex {
            true => patterns.push(Regex::new(topic).map_err(|it| wrong(&it))?),
            false => qute_proto::topic::check_name(topic).map_err(|it| wrong(&it))?,
        }
    }
    Ok(patterns)
}

fn archiver(
    args: &ArchiveCommand,
    patterns: Vec<Regex>,
    client: Client,
    archive: Archive,
) -> Archiver {
    let names = args.topics.iter().filter(|_| !args.regex);
    let mut archiver = Archiver::new(&client, archive, names)
        .group(&args.group)
        .every(args.every)
        .allow_gaps(args.allow_gaps)
        .object_bytes(args.object_bytes)
        .on_warning(warn);
    if args.regex {
        archiver = archiver.matching(move |name| patterns.iter().any(|it| it.is_match(name)));
    }
    if !args.no_backup {
        let with_access = args.with_access;
        archiver = archiver.backup(move || backup::for_archive(client.clone(), with_access));
    }
    archiver
}

fn warn(warning: &str) {
    say(format_args!("warning: {warning}"));
}

async fn report(
    args: &ArchiveCommand,
    archiver: &Archiver,
    publish: &watch::Sender<Bytes>,
) -> Infallible {
    let (mut shown, mut progress, mut failures) = (Status::default(), None, 0);
    loop {
        tokio::time::sleep(REPORT_EVERY).await;
        let status = archiver.status();
        publish.send_replace(scrape(args, status));
        if let total @ 1.. = status.records + status.pending_records {
            let line = progress.get_or_insert_with(|| {
                RecordProgress::records("archiving", args.end.then_some(total))
            });
            line.add(status.records - shown.records, status.bytes - shown.bytes);
        }
        let finished = |it: Status| {
            if args.no_backup {
                it.complete_ms
            } else {
                it.backup_ms
            }
        };
        if finished(status) != finished(shown) && failures < status.failures {
            failures = status.failures;
            say("the archive has caught up");
        }
        shown = status;
    }
}

fn scrape(args: &ArchiveCommand, status: Status) -> Bytes {
    let (mut scrape, seconds) = (Scrape::default(), |time_ms: Option<u64>| {
        time_ms.unwrap_or(0) / 1000
    });
    scrape.add(&metrics::COMPLETE, [], seconds(status.complete_ms));
    if !args.no_backup {
        scrape.add(&metrics::BACKUP, [], seconds(status.backup_ms));
    }
    scrape.add(&metrics::INTERVAL, [], args.every.as_secs_f64());
    scrape.add(&metrics::PENDING, [], status.pending_records);
    scrape.add(&metrics::RECORDS, [], status.records);
    scrape.add(&metrics::BYTES, [], status.bytes);
    scrape.add(&metrics::OBJECTS, [], status.objects);
    scrape.add(&metrics::LOST, [], status.lost_records);
    scrape.add(&metrics::FAILURES, [], status.failures);
    scrape.to_string().into()
}
