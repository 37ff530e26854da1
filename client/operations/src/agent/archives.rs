//! One archive: its holds, and its archiver while this agent owns it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{LocalBoxFuture, join_all};
use qute_client::TopicDescription;
use qute_client::raw::tasks::{Kind, Report};
use tokio::time::{sleep, timeout};

use super::context::{Context, Named};
use super::group::own;
use super::holds::{self, Wanted, awaited};
use super::options::ArchiveTask;
use super::problems::caught;
use crate::archive::Archiving;
use crate::error::Error;

/// The first round waits so long for the holds, since it would report each topic without one.
const HOLD_PATIENCE: Duration = Duration::from_secs(2);
/// An owner that has only failed for two intervals, and at least for this time, lets another agent try.
const FAILING_MIN: Duration = Duration::from_secs(120);

pub(super) fn keep<'a>(context: &'a Context<'a>, task: &'a ArchiveTask) -> LocalBoxFuture<'a, ()> {
    let subject = subject(task);
    let mut parts = vec![context.repeat(&subject, move || Box::pin(attempt(context, task)))];
    if task.holds_retention {
        parts.push(context.repeat(&subject, move || context.until_stop(hold(context, task))));
    }
    Box::pin(async move { drop(join_all(parts).await) })
}

fn subject(task: &ArchiveTask) -> String {
    format!("archive {}", task.name)
}

async fn hold(context: &Context<'_>, task: &ArchiveTask) -> Result<(), Error> {
    let (selection, subject) = (task.options.selection()?, subject(task));
    let wanted = |all: &[TopicDescription]| Wanted {
        selected: selection.of(all).iter().map(|it| it.id).collect(),
        left_out: BTreeSet::new(),
    };
    holds::keep(context, &subject, &task.options.group, &wanted).await
}

async fn attempt(context: &Context<'_>, task: &ArchiveTask) -> Result<(), Error> {
    let options = &task.options;
    let work = async {
        let ended = caught(Box::pin(archive(context, task))).await;
        if let Err(error) = &ended {
            let mut report = Report::new(
                Kind::Archive,
                &options.group,
                &options.runner,
                options.every,
            );
            report.target = task.archive.place();
            report.pattern = options.topics.join("|");
            report.exclude = options.exclude.join("|");
            context.record(&options.group, &report, error).await;
        }
        ended
    };
    let role = format!("archive/{}", options.group);
    let on_standby = |is_standby: bool| {
        context.status.send_modify(|it| {
            if is_standby {
                it.standby_archives.insert(task.name.clone());
            } else {
                it.standby_archives.remove(&task.name);
            }
        });
    };
    let ended = own(context, &role, &on_standby, Box::pin(work)).await;
    context
        .status
        .send_modify(|it| drop(it.archives.remove(&task.name)));
    ended
}

async fn archive(context: &Context<'_>, task: &ArchiveTask) -> Result<(), Error> {
    let (options, subject) = (&task.options, subject(task));
    if task.holds_retention {
        let (selection, mut listed) = (options.selection()?, context.topics.subscribe());
        let is_held = |topic: &TopicDescription| awaited(topic).contains(&options.group.as_str());
        let held = listed.wait_for(|all| selection.of(all).into_iter().all(is_held));
        let _ = timeout(HOLD_PATIENCE, held).await;
    }
    let archiving = Arc::new(Archiving::new(
        &context.client,
        task.archive.clone(),
        options,
    )?);
    let shown = Arc::clone(&archiving);
    context
        .status
        .send_modify(|it| drop(it.archives.insert(task.name.clone(), shown)));
    let every = humantime::format_duration(options.every);
    context.observer.inform(format!(
        "{subject}: archiving to {} every {every}",
        task.archive
    ));
    let observer = Named(&subject, context.observer);
    tokio::select! {
        biased;
        ended = archiving.run(&observer) => ended,
        () = fails_throughout(&archiving, task) => {
            context.observer.note(format!("{subject}: nothing is stored, so another agent may take over"));
            Ok(())
        }
    }
}

/// The cause can be this agent's own keys, mount or network.
async fn fails_throughout(archiving: &Archiving, task: &ArchiveTask) {
    let progress = |it: qute_archive::Status| (it.objects, it.complete_ms, it.backup_ms);
    loop {
        let before = archiving.status();
        sleep(FAILING_MIN.max(task.options.every.saturating_mul(2))).await;
        let after = archiving.status();
        // Without backups, idle topics beside a failing one show no progress either.
        let is_whole = task.options.backup || after.failing_topics == 0;
        if is_whole && after.failures > before.failures && progress(after) == progress(before) {
            return;
        }
    }
}
