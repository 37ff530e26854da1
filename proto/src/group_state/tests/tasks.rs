//! Tasks in their groups.

use super::super::Groups;
use super::fixture::*;
use crate::internal::RecordTasks;
use crate::internal::groups_command::Command;
use crate::topic::COMPACT_GROUP;
use crate::v1::{ErrorCode, ForgetTaskRequest, ListTasksRequest, TaskOutcome, TaskReport};

fn report(id: &str) -> TaskReport {
    TaskReport {
        id: id.to_owned(),
        interval_ms: 10,
        outcome: TaskOutcome::Succeeded.into(),
        ..TaskReport::default()
    }
}

fn table(name: &str, number: u8) -> TaskReport {
    TaskReport {
        topic_id: topic(number).to_wire(),
        ..report(&format!("compact/{name}"))
    }
}

fn records(group: &str, reports: Vec<TaskReport>) -> Command {
    Command::RecordTasks(RecordTasks {
        group: group.to_owned(),
        reports,
        now_ms: 7,
    })
}

#[test]
fn checkpoint_with_a_task_has_its_golden_bytes() {
    let mut log = CommandLog::default();
    log.does(records("g", vec![report("mirror/m")]));
    let bytes = log.groups.encode();
    let golden: [&[u8]; 4] = [
        // version, time, no topic; one group `g` at revision 1; no queue, no tombstone
        b"\x04\x01\x00\x01\x01g\x00\x00\x01\x00\x00\x00\x00\x00",
        // one task, of `g`, in 23 bytes
        b"\x01\x01g\x17",
        // id, interval
        b"\x0a\x08mirror/m\x38\x0a",
        // first report, last report, progress and success at 7; the deadline at 5,007
        b"\x40\x07\x48\x07\x50\x07\x58\x07\x60\x8f\x27",
    ];
    assert_eq!(bytes.to_vec(), golden.concat());
    assert_eq!(Groups::decode(&bytes).unwrap().encode(), bytes);
    for length in 0..bytes.len() {
        assert!(Groups::decode(&bytes[..length]).is_err(), "{length}");
    }
}

#[test]
fn group_expires_only_once_its_task_is_forgotten() {
    let mut log = CommandLog::default();
    log.does(commits_alone(vec![commit(0, 0, 5)]));
    log.does(records(GROUP, vec![report("mirror/m")]));
    log.does(sweeps(0));
    assert_eq!(log.offsets().len(), 1);
    let forget = Command::ForgetTask(ForgetTaskRequest {
        group: GROUP.to_owned(),
        id: "mirror/m".to_owned(),
    });
    assert_eq!(log.apply(forget.clone()).changed, 1);
    assert_eq!(log.groups.encode()[0], 1);
    log.does(sweeps(0));
    assert!(log.groups.is_empty());
    let reply = log.apply(forget);
    assert_eq!((reply.code, reply.changed), (0, 0));
}

#[test]
fn task_goes_with_its_own_table_or_its_group() {
    let mut log = CommandLog::default();
    // `b` is created again before the group learns of its deletion.
    log.does(records(
        COMPACT_GROUP,
        vec![table("a", 0), table("b", 1), table("b", 2)],
    ));
    log.does(forgets(0));
    log.does(forgets(1));
    let left = Vec::from_iter(log.groups.get(COMPACT_GROUP).unwrap().topics());
    assert_eq!(left, [topic(2)]);
    log.does(named(COMPACT_GROUP, removes()));
    assert_eq!(log.groups.totals().bytes, 0);
}

#[test]
fn full_group_refuses_new_tasks_singly() {
    let mut log = CommandLog::default();
    let full = (0..100).map(|it| report(&format!("mirror/{it}")));
    log.does(records(GROUP, full.collect()));
    let reports = ["", "mirror/new", "mirror/0"].map(report);
    let results = log.apply(records(GROUP, reports.to_vec())).offsets;
    let codes = Vec::from_iter(results.into_iter().map(|it| it.error.map(|it| it.code())));
    assert_eq!(
        codes,
        [
            Some(ErrorCode::InvalidArgument),
            Some(ErrorCode::GroupLimit),
            None
        ]
    );
}

#[test]
fn ten_thousand_tables_are_listed_in_pages() {
    let mut log = CommandLog::default();
    for group in ["a", "hidden", "z"] {
        log.does(records(group, vec![report(&format!("archive/{group}"))]));
    }
    let tables = (0..10_000).map(|it| table(&format!("t{it}"), 0));
    log.does(records(COMPACT_GROUP, tables.collect()));
    assert!(log.groups.totals().bytes < 5 << 20);
    let mut request = ListTasksRequest::default();
    for expected in [(4000, true), (4000, true), (2002, false)] {
        let mut page = log
            .groups
            .list_tasks(&request, 4000, 7, &|group, _| group != "hidden");
        assert_eq!((page.tasks.len(), page.more), expected);
        let last = page.tasks.pop().unwrap();
        request.after_group = last.group;
        request.after_id = last.task.unwrap().id;
    }
}
