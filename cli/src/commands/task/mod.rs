//! `qute task list|describe|forget`. `report.rs` has what is printed.

pub(super) mod report;

use qute_client::{Client, TopicDescription};
use qute_operations::tasks::{self, Forgetting, Kind, Survey};
use qute_proto::features;

use crate::args::{ForgetTask, Global, Output, TaskCommand};
use crate::connection::{connect, explained, optional_cluster_info};
use crate::exit::{CommandError, Exit};
use crate::output::{self, say};
use crate::progress::waiting;
use crate::text::counted;
use crate::text::shell::quoted;
use report::{Described, Forgotten};

/// Whether a group is an archive's by its name, which is all that shows without a task.
pub(super) fn is_archive_group(group: &str) -> bool {
    group.starts_with("qute-archive")
}

/// Runs the command.
pub(crate) async fn run(command: &TaskCommand, global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let topics = explained(&client, client.list_topics().await).await?;
    let survey = tasks::survey(&client, &topics, global.admin_timeout());
    let survey = waiting("reading the tasks", survey).await;
    if survey.is_restricted {
        say(
            "warning: without `describe` on the cluster and on all groups and topics, tasks and topics can be left out",
        );
    }
    if survey.tasks.is_empty()
        && let Some(info) = optional_cluster_info(&client).await
        && info.feature_level < features::TASKS
    {
        say(format_args!(
            "note: tasks are recorded from feature level {} on, and the cluster has level {}",
            features::TASKS,
            info.feature_level
        ));
    }
    match command {
        TaskCommand::List => {
            let tasks = Vec::from_iter(survey.tasks.iter().map(Described::from));
            let exit = output::print(&tasks, global.output)?;
            if global.output == Output::Table {
                for warning in survey.tasks.iter().filter_map(report::warning) {
                    say(format_args!("warning: {warning}"));
                }
            }
            survey.error.map_or(Ok(exit), |error| Err(error.into()))
        }
        TaskCommand::Describe(task) => {
            let status = survey.find(&task.id, task.group.as_deref())?;
            output::print(&Described::from(status), global.output)
        }
        TaskCommand::Forget(args) => forget(&client, args, &survey, &topics, global.output).await,
    }
}

async fn forget(
    client: &Client,
    args: &ForgetTask,
    survey: &Survey,
    topics: &[TopicDescription],
    output: Output,
) -> Result<Exit, CommandError> {
    // A task that is not listed may need the same group.
    if let Some(error) = &survey.error {
        return Err(error.clone().into());
    }
    let id = &args.task.id;
    let status = survey.find(id, args.task.group.as_deref())?;
    let plan = Forgetting::plan(status, &survey.tasks, topics);
    if !args.force {
        plan.check_stopped(client).await?;
    }
    let freed = freed(&plan);
    if args.dry_run {
        say(format_args!(
            "nothing was changed; forgetting {id} would free {freed}"
        ));
    } else if args.yes {
        waiting(format!("forgetting {id}"), plan.execute(client)).await?;
        say(format_args!("forgot {id}, and freed {freed}"));
    } else {
        let message =
            format!("nothing will watch {id} once it is forgotten, and that frees {freed}");
        return Err(CommandError::error(message).hint("confirm this with --yes"));
    }
    if let Some(note) = what_stays(&plan) {
        say(format_args!("note: {note}"));
    }
    output::print(&Forgotten::new(&plan, args.dry_run), output)
}

fn freed(plan: &Forgetting) -> String {
    let noun = match plan.task.kind {
        _ if plan.released.is_empty() => return "no records".to_owned(),
        Kind::Mirror => "unmirrored record",
        _ => "unarchived record",
    };
    format!(
        "{} in {} for retention to delete",
        report::at_least(plan.is_count_complete, counted(plan.records, noun)),
        counted(plan.released.len(), "topic")
    )
}

fn what_stays(plan: &Forgetting) -> Option<String> {
    let group = quoted(&plan.task.group);
    Some(match plan.task.kind {
        Kind::Compact => format!(
            "table {} keeps every record until it is compacted again",
            plan.task.name
        ),
        _ if !plan.kept.is_empty() => format!(
            "another task needs group {group}, so it stays in the retention_groups of {}",
            counted(plan.kept.len(), "topic")
        ),
        Kind::Archive | Kind::Mirror => format!(
            "the offsets of its group stay; if nothing else uses them, `qute group delete {group}` ends their lag"
        ),
        _ => return None,
    })
}
