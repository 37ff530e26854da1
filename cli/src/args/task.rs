//! `qute task ...` as `clap` reads it.

use clap::{Args, Subcommand};
use qute_operations::tasks::Kind;

#[derive(Debug, Subcommand)]
pub(crate) enum TaskCommand {
    /// List the tasks, and how far each is behind
    List,
    /// Show a task's runner, its last error and its failing topics
    Describe(TaskChoice),
    /// Stop expecting a retired task, and free the records that it holds back
    Forget(ForgetTask),
}

#[derive(Debug, Args)]
pub(crate) struct TaskChoice {
    /// The task as `qute task list` names it, such as archive/qute-archive
    #[arg(value_name = "KIND/NAME", value_parser = parse_id)]
    pub id: String,
    /// Its group, if several groups have such a task
    #[arg(short, long, value_name = "GROUP")]
    pub group: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ForgetTask {
    #[command(flatten)]
    pub task: TaskChoice,
    /// Only show what would be forgotten and freed
    #[arg(long)]
    pub dry_run: bool,
    /// Confirm that retention may delete the records that the task has not copied
    #[arg(long)]
    pub yes: bool,
    /// Also forget a task that has reported within its last three rounds
    #[arg(long)]
    pub force: bool,
}

fn parse_id(text: &str) -> Result<String, String> {
    match text.split_once('/') {
        Some((kind, name)) if Kind::from_name(kind).is_some() && !name.is_empty() => {
            Ok(text.to_owned())
        }
        _ => {
            let kinds = Vec::from_iter(Kind::ALL.iter().map(|it| it.name())).join(", ");
            Err(format!(
                "a task is written KIND/NAME, and the kinds are {kinds}"
            ))
        }
    }
}
