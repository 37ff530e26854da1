//! `qute redrive`: runs [`redrive`], and prints what it has written back.

use std::time::Duration;

use qute_client::Client;
use qute_operations::redrive::{self, Cause, Redriven, Request};
use tokio_util::sync::CancellationToken;

use super::operation::{Terminal, stop_at_signal};
use crate::args::{Global, REDRIVE_GROUP, Redrive, RedriveOptions};
use crate::connection::connect;
use crate::exit::{CommandError, Exit};
use crate::interrupt::Interrupt;
use crate::output::{self, Report, say};
use crate::text::counted;

/// The JSON output has all groups.
const GROUPS_NAMED_MAX: usize = 20;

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
    let mut request = Request::new(args.topic, args.group);
    request.to = args.to;
    request.execute = args.execute;
    request.selection.causes = options.cause;
    request.selection.origins = options.origin;
    request.selection.records = options.record;
    let client = tokio::select! {
        client = connect(global) => client?,
        () = interrupt.wait() => return Err(redrive::interrupted().into()),
    };
    let report = run_request(&request, &client, global.delivery_timeout(), interrupt).await?;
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
    name_groups(&report);
    let others = match report.passed_over {
        0 => String::new(),
        count => format!("; {count} more will wait"),
    };
    match request.execute {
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

fn name_groups(report: &Redriven) {
    let Some(by_topic) = &report.groups else {
        return say(
            "warning: every group of these topics gets the records, and the groups could not be looked up",
        );
    };
    for (topic, groups) in by_topic {
        let named = groups.iter().take(GROUPS_NAMED_MAX);
        let names = Vec::from_iter(named.map(|it| it.escape_debug().to_string())).join(", ");
        let more = if groups.len() > GROUPS_NAMED_MAX {
            ", ..."
        } else {
            ""
        };
        match groups.len() {
            1 => say(format_args!(
                "note: group {names} gets the records in {topic}"
            )),
            count => say(format_args!(
                "warning: {count} groups get the records in {topic}, even those that have handled them before: {names}{more}"
            )),
        }
    }
}

/// Runs a request until its end or a signal.
pub(super) async fn run_request(
    request: &Request,
    client: &Client,
    patience: Duration,
    interrupt: &Interrupt,
) -> Result<Redriven, CommandError> {
    let stop = CancellationToken::new();
    let running = redrive::run(client, request, patience, &stop, &Terminal);
    Ok(stop_at_signal(interrupt, &stop, running).await?)
}

impl Report for Redriven {
    fn headings(&self) -> Vec<&'static str> {
        vec!["TOPIC", "RECORDS", "FIRST", "ERROR"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let row = |it: &Cause| vec![it.topic.clone(), it.records.to_string(), it.error.clone()];
        self.causes.iter().map(row).collect()
    }

    fn table_rows(&self) -> Vec<Vec<String>> {
        let mut rows = self.rows();
        for (row, cause) in rows.iter_mut().zip(&self.causes) {
            row.insert(2, cause.first.clone());
        }
        rows
    }
}
