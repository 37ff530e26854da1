//! `qute archive`: runs an [`Archiving`], and shows its progress and its metrics.

pub(super) mod metrics;
mod verify;

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use indicatif::BinaryBytes;
use qute_metrics::Scrape;
use qute_operations::archive::{Archiving, Options, Status};
use tokio::sync::watch;

use super::exporter::server;
use super::operation::Terminal;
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
    let options = options(args);
    options.selection()?;
    let archive = args.open()?;
    if args.verify {
        return verify::run(args, &archive, global).await;
    }
    let client = connect(global).await?;
    let archiver = Archiving::new(&client, archive.clone(), &options)?;
    let (publish, published) = watch::channel(scrape(&options, &archiver));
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
        ended = archiver.run(&Terminal) => ended.map_err(CommandError::from),
        () = interrupt.wait() => match args.end {
            true => Err(CommandError::error("interrupted before the end").hint("the next run goes on from here")),
            false => Ok(()),
        },
        never = report(&options, &archiver, &publish) => match never {},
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

fn options(args: &ArchiveCommand) -> Options {
    Options {
        topics: args.topics.clone(),
        regex: args.regex,
        group: args.group.clone(),
        every: args.every,
        allow_gaps: args.allow_gaps,
        object_bytes: args.object_bytes,
        object_lifetime: args.object_lifetime,
        backup: !args.no_backup,
        with_access: args.with_access,
        end: args.end,
        ..Options::default()
    }
}

async fn report(
    options: &Options,
    archiver: &Archiving,
    publish: &watch::Sender<Bytes>,
) -> Infallible {
    let (mut shown, mut progress, mut failures) = (Status::default(), None, 0);
    loop {
        tokio::time::sleep(REPORT_EVERY).await;
        let status = archiver.status();
        publish.send_replace(scrape(options, archiver));
        if let total @ 1.. = status.records + status.pending_records {
            let line = progress.get_or_insert_with(|| {
                RecordProgress::records("archiving", options.end.then_some(total))
            });
            line.add(status.records - shown.records, status.bytes - shown.bytes);
        }
        let finished = |it: Status| {
            if options.backup {
                it.backup_ms
            } else {
                it.complete_ms
            }
        };
        if finished(status) != finished(shown)
            && failures < status.failures
            && status.failing_topics == 0
        {
            failures = status.failures;
            say("the archive has caught up");
        }
        shown = status;
    }
}

fn scrape(options: &Options, archiver: &Archiving) -> Bytes {
    let mut scrape = Scrape::default();
    metrics::add(&mut scrape, options, archiver);
    scrape.to_string().into()
}
