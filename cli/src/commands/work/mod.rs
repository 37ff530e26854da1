//! `qute work`: runs a command for each record, as a member of a group or a queue.
//!
//! | file | holds |
//! | --- | --- |
//! | `job.rs` | one run of the command, and its process group |

mod job;

use std::sync::Arc;

use qute_client::{Client, Consumer, Position, Record, RunPolicy, RunReport};

use super::consume::source::start;
use crate::args::{Global, Work};
use crate::connection::{connect, explain, explained};
use crate::exit::{CommandError, Exit};
use crate::interrupt::Interrupt;
use crate::output::say;
use crate::progress::waiting;
use crate::text::counted;
use job::Program;

/// Runs the command.
///
/// # Errors
/// An unknown topic, a command that cannot start, or a record that is given up without a topic for dead letters.
pub async fn run(args: Work, global: &Global, interrupt: &Interrupt) -> Result<Exit, CommandError> {
    for (flag, topic) in [("--to", &args.to), ("--dead-letters", &args.dead_letters)] {
        if topic.as_ref() == Some(&args.topic) {
            let message =
                format!("{flag} names the topic that is read, so the work would never end");
            return Err(CommandError::usage(message));
        }
    }
    let (client, consumer) = tokio::select! {
        opened = open(&args, global) => opened?,
        () = interrupt.wait() => return Ok(Exit::Done),
    };
    Interrupt::before_exit(job::kill_all);
    let program = Arc::new(Program::new(&args.command, args.to.is_some()));
    let stop = async {
        tokio::select! {
            () = interrupt.wait() => say("stopping after the running commands; another signal kills them"),
            () = program.has_failed() => {}
        }
    };
    let (handler, policy) = (Arc::clone(&program), policy(&args));
    let ended = match args.to.as_deref().map(Arc::<str>::from) {
        None => {
            let handle = move |record| {
                let ran = Arc::clone(&handler).run(record);
                async move { ran.await.map(drop) }
            };
            consumer.run(policy, handle, stop).await
        }
        Some(to) => {
            let handle = move |record: qute_client::ConsumedRecord| {
                let mut result = Record::to(&to);
                result.key.clone_from(&record.key);
                let ran = Arc::clone(&handler).run(record);
                async move {
                    ran.await
                        .map(|out| (!out.is_empty()).then(|| result.value(out)))
                }
            };
            consumer.transform(policy, handle, stop).await
        }
    };
    job::kill_all();
    match (program.failure(), ended) {
        (Some(failure), _) => Err(failure),
        (None, Ok(report)) => {
            say(summary(report));
            Ok(Exit::Done)
        }
        (None, Err(error)) if error.code() == "handler_failed" => Err(explain(&client, &error)
            .await
            .hint("--dead-letters TOPIC sets such records aside")),
        (None, Err(error)) => Err(explain(&client, &error).await),
    }
}

async fn open(args: &Work, global: &Global) -> Result<(Client, Consumer), CommandError> {
    let client = connect(global).await?;
    // A group would wait for a topic that is only misspelled.
    for topic in [&args.topic]
        .into_iter()
        .chain(&args.to)
        .chain(&args.dead_letters)
    {
        explained(&client, client.describe_topic(topic).await).await?;
    }
    let builder = client.consumer(&args.topic).start(start(args.offset));
    let mut builder = builder.session_timeout(args.session_timeout);
    if let Some(group) = &args.group {
        builder = builder.group(group);
    }
    if let Some(queue) = &args.queue {
        builder = builder.queue(queue);
    }
    if args.end {
        builder = builder.until(Position::End);
    }
    let opened = waiting("waiting for the coordinator", builder.open()).await;
    let consumer = explained(&client, opened).await?;
    Ok((client, consumer))
}

fn policy(args: &Work) -> RunPolicy {
    let policy = RunPolicy::default()
        .concurrency(args.jobs.into())
        .retry_for(args.retry_for)
        .attempt_timeout(args.attempt_timeout)
        .crashes_max(args.crashes_max)
        .cancel_when_lost(true);
    match &args.dead_letters {
        Some(topic) => policy.dead_letters(topic),
        None => policy,
    }
}

fn summary(report: RunReport) -> String {
    format!(
        "{} done, {}, {}",
        counted(report.handled, "record"),
        counted(report.failed_attempts, "failed attempt"),
        counted(report.dead_lettered, "dead letter")
    )
}
