//! `qute redrive`: writes dead letters back to the topics that they came from.
//!
//! | file | holds |
//! | --- | --- |
//! | `partitions.rs` | reading and committing |
//! | `member.rs` | the same in a group that has members |
//! | `writer.rs` | what becomes of each record |
//! | `selection.rs` | which letters a run takes (pure) |
//! | `progress.rs` | what the group remembers (pure) |
//! | `report.rs` | what is printed |
//!
//! A member cannot choose the metadata of its commits, so a run commits without membership, and holds a lock instead.

mod member;
mod partitions;
mod progress;
mod report;
mod selection;
mod writer;

use std::time::Duration;

use qute_client::{Client, Consumer, ErrorKind, ProducerConfig, TopicDescription, Topics};
use tokio::time::{sleep, timeout};

use crate::args::{Global, REDRIVE_GROUP, Redrive, RedriveOptions};
use crate::connection::{connect, explained, failure};
use crate::exit::{CommandError, Exit};
use crate::interrupt::Interrupt;
use crate::output::{self, say};
use crate::text::counted;
use partitions::Partitions;
pub(crate) use progress::waiting;
pub(crate) use report::Redriven;
use selection::Letter;
pub(crate) use selection::Selection;
use writer::Writer;

/// After a signal, the writes in flight and their commit take this long at most. So does giving up the lock.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// One run.
pub(crate) struct Request {
    pub(crate) topic: String,
    pub(crate) group: String,
    pub(crate) to: Option<String>,
    pub(crate) execute: bool,
    pub(crate) selection: Selection,
    /// Without it, a dry run also lists the causes of letters that cannot go back.
    pub(crate) checks_destinations: bool,
}

impl Request {
    fn destination<'a>(&'a self, letter: &'a Letter<'_>) -> &'a str {
        self.to.as_ref().unwrap_or(&letter.origin.topic)
    }
}

/// Runs the command for all dead letters.
///
/// # Errors
/// An unknown topic, a record that cannot be written, a timeout, or a signal. What was written is committed.
pub async fn run(
    args: Redrive,
    global: &Global,
    interrupt: &Interrupt,
) -> Result<Exit, CommandError> {
    run_with(args, RedriveOptions::default(), global, interrupt).await
}

pub(crate) async fn run_with(
    args: Redrive,
    options: RedriveOptions,
    global: &Global,
    interrupt: &Interrupt,
) -> Result<Exit, CommandError> {
    let Redrive {
        topic,
        group,
        to,
        execute,
    } = args;
    let selection = Selection {
        causes: options.cause,
        origins: options.origin,
        records: options.record,
        ..Selection::default()
    };
    let request = Request {
        topic,
        group,
        to,
        execute,
        selection,
        checks_destinations: true,
    };
    let client = tokio::select! {
        client = connect(global) => client?,
        () = interrupt.wait() => return Err(interrupted()),
    };
    let report = redrive(&request, client, global.delivery_timeout(), interrupt).await?;
    if !request.group.starts_with(REDRIVE_GROUP) {
        say(format_args!(
            "note: if the offsets of group {} expire, all is written again; those of groups named {REDRIVE_GROUP}* do not",
            request.group
        ));
    }
    if report.skipped > 0 {
        let records = counted(report.skipped, "record");
        say(format_args!(
            "warning: skipped {records} without the headers of a dead letter"
        ));
    }
    output::print(&report, global.output)?;
    let others = match report.passed_over {
        0 => String::new(),
        count => format!("; {count} more will wait"),
    };
    match execute {
        true => say(format_args!("wrote {} back{others}", report.written())),
        false => say(format_args!(
            "dry run: --execute writes {} back{others}",
            report.written()
        )),
    }
    let mut problems = report.problems().into_iter().map(CommandError::error);
    let last = problems.next_back();
    problems.for_each(say);
    last.map_or(Ok(Exit::Done), Err)
}

/// `patience` limits each wait for records and each write. Letters that cannot go back are in the report.
pub(crate) async fn redrive(
    request: &Request,
    client: Client,
    patience: Duration,
    interrupt: &Interrupt,
) -> Result<Redriven, CommandError> {
    let prepared = async {
        let topic = explained(&client, client.describe_topic(&request.topic).await).await?;
        if !request.execute {
            return Ok((topic, None, None));
        }
        let producer = client.producer(ProducerConfig::default().delivery_timeout(patience));
        let producer = producer.map_err(|error| failure(&error))?;
        let lock = lock(&client, &request.group, &topic, patience).await?;
        Ok::<_, CommandError>((topic, Some(producer), lock))
    };
    let (topic, producer, lock) = tokio::select! {
        prepared = prepared => prepared?,
        () = interrupt.wait() => return Err(interrupted()),
    };
    let mut writer = Writer::new(request, &client, producer);
    let partitions = Partitions {
        request,
        client: &client,
        patience,
        interrupt,
    };
    let ended = tokio::select! {
        ended = partitions.read_all(&topic, &mut writer) => ended,
        () = async { interrupt.wait().await; sleep(STOP_LIMIT).await } => Err(interrupted()),
    };
    if let Some(lock) = lock {
        // Otherwise it ends with its session.
        let _ = lock.close(STOP_LIMIT).await;
    }
    match ended {
        Ok(()) => Ok(writer.report),
        Err(mut error) => {
            if request.execute {
                error.message = format!("{} (after {})", error.message, writer.report.written());
            }
            Err(error)
        }
    }
}

/// Joins a group under a stable name, for which another run on the same topic has to wait.
async fn lock(
    client: &Client,
    group: &str,
    topic: &TopicDescription,
    patience: Duration,
) -> Result<Option<Consumer>, CommandError> {
    let member = client
        .consumer(Topics::matching(|_| false))
        .group(format!("{group}.lock"));
    match timeout(patience, member.instance(topic.id.to_string()).open()).await {
        Ok(Ok(member)) => Ok(Some(member)),
        // A rule that allows only the group itself is enough for a redrive.
        Ok(Err(error)) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Invalid) => {
            say(format_args!(
                "warning: without group {group}.lock, two runs at once write letters twice: {error}"
            ));
            Ok(None)
        }
        Ok(Err(error)) => Err(failure(&error)),
        Err(_) => {
            let message = format!(
                "another redrive of {} runs, or the coordinator does not answer",
                topic.name
            );
            Err(CommandError::timeout(message).hint("--timeout allows more time"))
        }
    }
}

fn interrupted() -> CommandError {
    CommandError::error("interrupted").hint("another run goes on from here")
}
