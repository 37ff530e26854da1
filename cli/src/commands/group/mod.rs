//! `qute group list|describe|lag|reset|delete`.
//!
//! | file | holds |
//! | --- | --- |
//! | `deletion.rs` | `delete` and its dry run |
//! | `report.rs` | what is printed |

pub(crate) mod deletion;
pub(super) mod report;

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use qute_client::Client;
use qute_client::group::{OffsetMove, PartitionLag, ResetPlan, ResetTo};

use super::group_errors::{refused, similar_group};
use super::queue::report::Status;
use super::queue::unread;
use crate::args::{self, Global, Output, Reset};
use crate::connection::{connect, failure, optional_cluster_info};
use crate::exit::{CommandError, Exit};
use crate::output::{self, say};
use crate::text::reset_target::ResetTarget;
use crate::text::{counted, offsets_file};
use report::{Described, ListedGroup, Move, PartitionProgress, Planned};

/// Bytes of a file of offsets, at most: more partitions than a group may have.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Lines on standard error about partitions whose ends are not known, at most.
const NOTES_MAX: usize = 10;

/// Runs the command.
///
/// # Errors
/// The cluster refuses, or does not answer in time.
pub async fn run(command: args::GroupCommand, global: &Global) -> Result<Exit, CommandError> {
    match command {
        args::GroupCommand::List => list(global).await,
        args::GroupCommand::Describe { group } => describe(&group, global).await,
        args::GroupCommand::Lag { group } => lag(&group, global).await,
        args::GroupCommand::Reset(reset) => reset_offsets(&reset, None, global).await,
        args::GroupCommand::Delete { group } => deletion::run(&group, global).await,
    }
}

async fn list(global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let groups = client.groups().list().await;
    let groups = groups.map_err(|error| failure(&error))?;
    let groups: Vec<ListedGroup> = groups.iter().map(ListedGroup::from).collect();
    output::print(&groups, global.output)
}

async fn describe(group: &str, global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let groups = client.groups();
    let with_jobs = async {
        let described = groups.describe(group).await?;
        let jobs = match described.listing.queue {
            Some(_) => Some(Status::from(&groups.queue_status(group).await?)),
            None => None,
        };
        Ok((described, jobs))
    };
    let ((described, jobs), lags) = match tokio::try_join!(with_jobs, groups.lag(group)) {
        Ok(told) => told,
        Err(error) => return Err(refused(&client, group, &error).await),
    };
    // Where the coordinator is, is a courtesy.
    let brokers = optional_cluster_info(&client)
        .await
        .map(|it| it.brokers)
        .unwrap_or_default();
    let coordinator = brokers
        .into_iter()
        .find(|broker| broker.id == described.coordinator);
    let address = coordinator.map(|broker| broker.address);
    note_unknown_ends(&lags);
    note_unknown_starts(&client, group, &lags).await;
    let described = Described {
        jobs,
        ..Described::new(&described, &lags, address)
    };
    if global.output != Output::Table {
        return output::print(&described, global.output);
    }
    let text = tables(&described)
        .map_err(|error| CommandError::error(format!("can't print the answer: {error}")))?;
    output::print_text(&text)
}

/// The group, its members, its partitions.
fn tables(described: &Described) -> serde_json::Result<String> {
    let mut text = String::new();
    for (name, value) in described.summary() {
        let value = value.replace(char::is_control, "?");
        text.push_str(&format!("{name:<13}{value}\n"));
    }
    if !described.members.is_empty() {
        text.push('\n');
        text.push_str(&output::render(&described.members, Output::Table)?);
    }
    if !described.partitions.is_empty() {
        text.push('\n');
        text.push_str(&output::render(&described.partitions, Output::Table)?);
    }
    Ok(text)
}

async fn lag(group: &str, global: &Global) -> Result<Exit, CommandError> {
    let client = connect(global).await?;
    let lags = match client.groups().lag(group).await {
        Ok(lags) => lags,
        Err(error) => return Err(refused(&client, group, &error).await),
    };
    note_unknown_ends(&lags);
    note_unknown_starts(&client, group, &lags).await;
    let partitions: Vec<PartitionProgress> = lags.iter().map(PartitionProgress::from).collect();
    output::print(&partitions, global.output)
}

fn note_unknown_ends(lags: &[PartitionLag]) {
    let unknown = || lags.iter().filter_map(|lag| lag.error.as_ref());
    for error in unknown().take(NOTES_MAX) {
        say(format_args!("note: {error}"));
    }
    if let Some(more @ 1..) = unknown().count().checked_sub(NOTES_MAX) {
        say(format_args!("note: {more} more ends are not known"));
    }
}

/// Kafka's clients choose where they start, and tell their group only by a commit.
async fn note_unknown_starts(client: &Client, group: &str, lags: &[PartitionLag]) {
    let is_assumed = |it: &PartitionLag| it.committed.is_none() && it.lag > Some(0);
    if lags.iter().any(is_assumed) && is_kafka(client, group).await {
        say(format_args!(
            "note: without a commit, all records count as lag; if Kafka's clients are meant to skip them, run `qute group reset {group} --topic TOPIC -p PARTITION --to end --force --execute`"
        ));
    }
    if lags
        .iter()
        .any(|it| it.lag.is_none() && it.bounds.is_some())
    {
        say(format_args!(
            "note: a partition without a commit has a lag only while Kafka's clients subscribe to its topic"
        ));
    }
}

async fn is_kafka(client: &Client, group: &str) -> bool {
    let described = client.groups().describe(group).await;
    described.is_ok_and(|it| it.is_kafka())
}

pub(crate) async fn reset_offsets(
    args: &Reset,
    timestamp: Option<jiff::Timestamp>,
    global: &Global,
) -> Result<Exit, CommandError> {
    // Before anything connects: what makes no sense needs no cluster.
    let plan = match timestamp {
        Some(time) => plan_to(ResetTo::TimestampMs(time.as_millisecond()), args)?,
        None => plan(args)?,
    };
    let client = connect(global).await?;
    let mut planned = match client.groups().reset(&args.group, plan).await {
        Ok(planned) => planned,
        Err(error) => return Err(refused(&client, &args.group, &error).await),
    };
    let moves: Vec<Move> = planned.moves().iter().map(Move::from).collect();
    let mut skipping = planned.moves().to_vec();
    skipping.retain(|it| it.to > it.resumes_at.max(it.bounds.map(|it| it.log_start_offset)));
    if planned.creates_group() && !args.execute {
        let question = similar_group(&client, &args.group).await;
        say(format_args!(
            "group {} does not exist yet, and --execute creates it{}",
            args.group,
            question.map_or_else(String::new, |it| format!("; {it}"))
        ));
    }
    if let Some(first) = planned.moves().iter().find(|it| it.skips_snapshot) {
        say(format_args!(
            "warning: the older keys of {} are only in its snapshot, and the group will not get them; if it is meant for Kafka's clients, reset it with Kafka's tools",
            first.partition
        ));
    }
    if args.force {
        // A forgotten offset leaves nothing by which another gateway could recognize the reset.
        let forgets_held = moves
            .iter()
            .any(|it| it.to.is_none() && it.member.is_some());
        if forgets_held && is_kafka(&client, &args.group).await {
            say(
                "warning: if their gateway changes or restarts before they have joined again, Kafka's clients can bring the forgotten offsets back; --to start and --to end are safe from that",
            );
        }
        planned = planned.force();
    } else if args.execute && moves.iter().any(|it| it.member.is_some()) {
        return Err(held(&args.group, &moves));
    }
    if args.execute
        && let Err(error) = planned.execute().await
    {
        // Claimed since the plan was made.
        return Err(match error.code() {
            "group_not_empty" => held(&args.group, &moves),
            _ => refused(&client, &args.group, &error).await,
        });
    }
    let planned = Planned {
        group: args.group.clone(),
        executed: args.execute,
        moves,
    };
    let exit = output::print(&planned, global.output)?;
    warn_of_jobs(&planned.moves);
    let is_queue = planned.moves.iter().any(|it| it.dropped_jobs.is_some());
    if is_queue && args.topics.is_empty() && args.from_file.is_none() {
        unread::warn(&client, &args.group).await;
    }
    warn_of_repeats(&skipping);
    if matches!(args.to, Some(ResetTarget::Time(_))) {
        warn_of_skips(&skipping);
    }
    warn_of_copies(&client, args, &skipping).await;
    say(said(&planned));
    Ok(exit)
}

/// A time or an offset can come from another topic, where it has meant other records. An import cannot be recognized, but a
/// group is new to it.
async fn warn_of_copies(client: &Client, args: &Reset, skipping: &[OffsetMove]) {
    let is_absolute = matches!(
        args.to,
        None | Some(ResetTarget::Time(_) | ResetTarget::Offset(_))
    );
    if !is_absolute || skipping.is_empty() {
        return;
    }
    let copies = qute_operations::failover::copies(client).await;
    let mut topics = skipping
        .iter()
        .filter_map(|it| it.partition.topic.as_deref());
    if let Some(copy) = topics.find(|it| copies.contains(*it)) {
        say(format_args!(
            "warning: {copy} is a mirror's copy, in which an offset or a time of the original can pass unread records and waiting jobs; `qute failover` translates positions"
        ));
    } else if skipping.iter().any(|it| it.from.is_none()) {
        say(
            "note: all earlier records count as done, also delayed and retrying jobs; in an imported or mirrored topic, a position of the original does not fit",
        );
    }
}

/// Says what a reset does to the jobs of a queue.
fn warn_of_jobs(moves: &[Move]) {
    let dropped: u64 = moves.iter().filter_map(|it| it.dropped_jobs).sum();
    let repeated: Option<u64> = moves.iter().map(|it| it.repeated_jobs).sum();
    if dropped > 0 {
        let bound = if repeated.is_some() { "" } else { "up to " };
        say(format_args!(
            "warning: this reset drops {bound}{}",
            counted(dropped, "unfinished job")
        ));
    }
    if let Some(repeated @ 1..) = repeated {
        say(format_args!(
            "warning: this reset runs {} again",
            counted(repeated, "finished or cancelled job")
        ));
    }
}

/// A time is mostly meant to replay, but a partition that lags can be behind it.
fn warn_of_skips(skipping: &[OffsetMove]) {
    let is_of_group = |it: &&OffsetMove| it.from.is_some() && it.dropped_jobs.is_none();
    let mut forward = skipping.iter().filter(is_of_group);
    if let Some(first) = forward.next() {
        let others = match forward.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        say(format_args!(
            "warning: in {}{others}, the group is behind that time, so this reset skips records that it has not finished",
            first.partition
        ));
    }
}

/// A member that is stuck on one record can be far ahead of its commit with the others.
fn warn_of_repeats(skipping: &[OffsetMove]) {
    let may_repeat = |it: &OffsetMove| {
        let is_before_end = it.to < it.bounds.map(|it| it.high_watermark);
        it.member.is_some() && it.dropped_jobs.is_none() && is_before_end
    };
    if skipping.iter().any(may_repeat) {
        say(
            "note: if a member has handled records after the new offset already, they are handled again",
        );
    }
}

/// Members stand in the way of a reset.
fn held(group: &str, moves: &[Move]) -> CommandError {
    let held = moves.iter().filter(|it| it.member.is_some());
    let held: Vec<String> = held
        .map(|it| {
            format!(
                "{}/{}",
                it.topic.as_ref().unwrap_or(&it.topic_id),
                it.partition
            )
        })
        .collect();
    let what = match held.as_slice() {
        [] => "partitions".to_owned(),
        [one] => one.clone(),
        [first, others @ ..] => format!("{first} and {} more", others.len()),
    };
    CommandError::error(format!(
        "members of group {group} hold {what}: nothing was changed"
    ))
    .hint("stop them first, or --force restarts them at the new offsets")
}

/// The last word on a reset.
fn said(planned: &Planned) -> String {
    let count = planned.moves.len();
    let partitions = counted(count, "partition");
    if planned.executed {
        return format!("reset {partitions} of group {}", planned.group);
    }
    let held = planned.moves.iter().filter(|it| it.member.is_some());
    match held.count() {
        0 => "nothing was changed: --execute does it".to_owned(),
        held => format!(
            "nothing was changed: --execute does it, once the members that hold {held} of the \
             {partitions} have stopped, or with --force"
        ),
    }
}

fn plan(args: &Reset) -> Result<ResetPlan, CommandError> {
    let to = match (args.to, &args.from_file) {
        (_, Some(path)) => ResetTo::Offsets(saved_offsets(path)?),
        (Some(to), None) => target(to),
        (None, None) => return Err(CommandError::usage("no target: give --to or --from-file")),
    };
    plan_to(to, args)
}

fn plan_to(to: ResetTo, args: &Reset) -> Result<ResetPlan, CommandError> {
    if !args.partitions.is_empty() && args.topics.len() > 1 {
        return Err(
            CommandError::usage("-p with several topics: whose partitions are meant?")
                .hint("reset one topic at a time, or use --from-file"),
        );
    }
    let mut plan = ResetPlan::new(to);
    for topic in &args.topics {
        match args.partitions.as_slice() {
            [] => plan = plan.topic(topic),
            partitions => {
                for partition in partitions {
                    plan = plan.partition(topic, *partition);
                }
            }
        }
    }
    Ok(plan)
}

pub(super) fn target(to: ResetTarget) -> ResetTo {
    match to {
        ResetTarget::Start => ResetTo::Start,
        ResetTarget::End => ResetTo::End,
        ResetTarget::Offset(offset) => ResetTo::Offset(offset),
        ResetTarget::Shift(by) => ResetTo::Shift(by),
        ResetTarget::Forget => ResetTo::Forget,
        ResetTarget::Time(position) => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH);
            let now_ms = now.unwrap_or_default().as_millis();
            let now_ms = u64::try_from(now_ms).unwrap_or(u64::MAX);
            ResetTo::TimeMs(position.time_ms(now_ms).unwrap_or(0))
        }
    }
}

fn saved_offsets(path: &Path) -> Result<offsets_file::Offsets, CommandError> {
    let shown = path.display();
    let text = qute_input::file::read_text(path, FILE_BYTES_MAX)
        .map_err(|error| CommandError::error(format!("can't read {shown}: {error}")))?;
    offsets_file::parse(&text).map_err(|error| CommandError::error(format!("{shown}: {error}")))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn args(edit: impl Fn(&mut Reset)) -> Reset {
        let mut args = Reset {
            group: "g".to_owned(),
            to: Some(ResetTarget::Start),
            topics: vec!["a".to_owned()],
            partitions: vec![],
            from_file: None,
            execute: false,
            force: false,
        };
        edit(&mut args);
        args
    }

    #[test]
    fn plan_is_for_the_partitions_named() {
        let all = plan(&args(|_| {})).unwrap();
        assert_eq!(all, ResetPlan::new(ResetTo::Start).topic("a"));
        let some = plan(&args(|args| args.partitions = vec![2, 0])).unwrap();
        let expected = ResetPlan::new(ResetTo::Start).partition("a", 0);
        assert_eq!(some, expected.partition("a", 2));
        let unclear = plan(&args(|args| {
            args.partitions = vec![1];
            args.topics.push("b".to_owned());
        }));
        assert_eq!(unclear.unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn plan_from_a_file_is_for_what_it_names() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"a 0 5\nb 1 6\n").unwrap();
        let from = |path: &Path| {
            plan(&args(|args| {
                args.to = None;
                args.topics.clear();
                args.from_file = Some(path.to_owned());
            }))
        };
        let offsets = [(("a".to_owned(), 0), 5), (("b".to_owned(), 1), 6)];
        let expected = ResetPlan::new(ResetTo::Offsets(offsets.into()));
        assert_eq!(from(file.path()), Ok(expected));
        let missing = from(Path::new("/no/such")).unwrap_err();
        assert!(missing.message.contains("/no/such"));
        file.write_all(b"c\n").unwrap();
        let wrong = from(file.path()).unwrap_err();
        assert!(wrong.message.contains("line 3"), "{wrong}");
    }

    #[test]
    fn last_word_on_a_reset_says_whether_it_was_done_and_what_stands_in_the_way() {
        let planned = |executed, members: &[Option<&str>]| Planned {
            group: "g".to_owned(),
            executed,
            moves: members
                .iter()
                .map(|member| Move {
                    topic: None,
                    topic_id: String::new(),
                    partition: 0,
                    from: None,
                    to: None,
                    clamped: false,
                    dropped_jobs: None,
                    repeated_jobs: None,
                    member: member.map(str::to_owned),
                })
                .collect(),
        };
        assert_eq!(
            said(&planned(true, &[None])),
            "reset 1 partition of group g"
        );
        assert!(said(&planned(false, &[None, None])).ends_with("--execute does it"));
        assert!(said(&planned(false, &[None, Some("m")])).contains("hold 1 of the 2 partitions"));
    }
}
