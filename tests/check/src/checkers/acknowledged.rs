//! An acknowledged record is at its offset in the end, unless a trim, the settings in force, the deletion of its topic or a
//! forced recovery (S24) allowed its loss. A deletion excuses no record that was sent after all running brokers knew of it (S40).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use qute_client::TopicPartition;

use super::facts::{ACKNOWLEDGEMENT, Facts};
use super::retention::allowed_start;
use crate::history::{Change, Event, SendResult};

/// From a broker's view to its replicas.
const RECONCILED_WITHIN: Duration = Duration::from_secs(1);

/// From when on no broker may take records for each deleted topic.
fn closed_topics<'a>(facts: &Facts<'a>) -> BTreeMap<&'a str, Duration> {
    let mut closed = BTreeMap::new();
    for entry in facts.entries {
        if let Event::DeletionKnown(topic) = &entry.event {
            closed.insert(&**topic, entry.at + RECONCILED_WITHIN + facts.slack);
        }
    }
    let mut deleted = BTreeSet::new();
    for attempt in &facts.changes {
        match attempt.change {
            Change::DeleteTopic { topic } => _ = deleted.insert(topic.as_str()),
            // It can bring them back.
            Change::ForcedRecovery { .. } => closed.retain(|topic, _| !deleted.contains(topic)),
            // Only the final read shows which records went to a later topic of this name.
            Change::Destroy { topic } => _ = closed.remove(topic.as_str()),
            _ => {}
        }
    }
    closed
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<String> {
    let (mut found, mut allowed) = (Vec::new(), BTreeMap::new());
    // A record that is gone in the end counts as judged if it was read back: `duplicates` compares the offsets.
    let reads = facts
        .observations
        .iter()
        .filter(|it| it.source != ACKNOWLEDGEMENT && it.era.is_some());
    let read = BTreeSet::from_iter(reads.filter_map(|it| it.record));
    let closed = closed_topics(facts);
    for (id, write) in &facts.writes {
        let Some((at, SendResult::Written { partition, offset })) = write.result else {
            continue;
        };
        facts.judges(read.contains(id));
        let was_on_no_survivor = facts.changes.iter().any(|it| match it.change {
            Change::ForcedRecovery { surviving, .. } => {
                let offsets = (*id, offset.unwrap_or(0))..=(*id, offset.unwrap_or(u64::MAX));
                write.began < it.began && surviving.range(offsets).next().is_none()
            }
            _ => false,
        });
        if !facts.is_kept(&write.sent.topic, facts.end) {
            let topic = &*write.sent.topic;
            if closed.get(topic).is_some_and(|it| *it < write.began) {
                found.push(format!("{topic}/{partition}: {id:?} was acknowledged at {at:.3?}, after the deletion of its topic"));
            }
            continue;
        }
        let place = TopicPartition::new(&write.sent.topic, partition);
        let allowed = *allowed
            .entry(place.clone())
            .or_insert_with(|| allowed_start(facts, &place, facts.end));
        if was_on_no_survivor
            && (facts.losses.records.contains(id) || offset.unwrap_or(0) < allowed)
        {
            continue;
        }
        let fault = match (facts.state.topics.get(&place), offset) {
            (None, _) => "the partition is gone".to_owned(),
            (Some(log), Some(offset)) if offset < log.log_start.min(allowed) => continue,
            (Some(log), Some(offset)) if offset < log.log_start => {
                format!(
                    "the log starts at {}, and deletion was allowed below {allowed} only",
                    log.log_start
                )
            }
            (Some(log), Some(offset)) => match log.records.get(&offset) {
                Some(stored) if *stored == Some(*id) => continue,
                Some(stored) => format!("the log has {stored:?} there"),
                None => "the log has nothing there".to_owned(),
            },
            (Some(log), None) if log.log_start.min(allowed) > 0 => continue,
            (Some(log), None) if log.records.values().any(|it| *it == Some(*id)) => continue,
            (Some(_), None) => "it is not in the log".to_owned(),
        };
        let offset = offset.map_or("unknown".to_owned(), |it| it.to_string());
        found.push(format!(
            "{place} offset {offset}: {id:?} was acknowledged at {at:.3?}, but {fault}"
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{Run, id};
    use super::*;
    use crate::history::Outcome::{Done, Refused, Unknown};

    #[test]
    fn lost_or_replaced_record_is_found() {
        Run::with(2).send().passes(check);
        Run::with(2).stored(&[0]).fails(check, "t/0 offset 1");
        Run::with(2).send().stored(&[0, 2, 1]).fails(check, "#1.2");
    }

    #[test]
    fn record_without_an_offset_has_to_be_somewhere() {
        let run = Run::with(1).send().resolve(SendResult::Written {
            partition: 0,
            offset: None,
        });
        run.fails(check, "not in the log");
        run.stored(&[0, 1]).passes(check);
    }

    #[test]
    fn trim_and_deletion_allow_only_what_they_name() {
        Run::with(3).trim(2).passes(check);
        Run::with(3).trim(2).delete(3).fails(check, "offset 2");
        let deleted = |outcome| {
            Run::with(1)
                .attempt(Change::DeleteTopic { topic: "t".into() }, outcome)
                .stored(&[])
        };
        deleted(Unknown).passes(check);
        deleted(Refused).fails(check, "offset 0");
    }

    #[test]
    fn s40_record_after_a_known_deletion_has_to_be_in_the_next_topic() {
        let deleted = Run::with(1).change(Change::DeleteTopic { topic: "t".into() });
        let known = deleted
            .stored(&[])
            .event(Event::DeletionKnown("t".into()))
            .wait(5);
        known.passes(check);
        known.clone().write(1).fails(check, "after the deletion");
        let again = known.create().write(1);
        again.passes(check);
        again.stored(&[]).fails(check, "after the deletion");
    }

    #[test]
    fn retention_by_age_counts_only_while_it_may_be_in_force() {
        let raised = |outcome| {
            let run = Run::with(1)
                .set("retention_ms", 60_000, Done)
                .wait(60)
                .write(1);
            run.set("retention_ms", -1, outcome)
                .wait(600)
                .event(crate::history::Event::Present)
        };
        raised(Done).delete(1).passes(check);
        raised(Done).delete(2).fails(check, "offset 1");
        raised(Unknown).delete(2).passes(check);
    }

    #[test]
    fn aging_allows_deletion_only_of_earlier_records_with_a_retention() {
        let by = std::time::Duration::from_secs(7_200);
        let aged = |limit| {
            Run::with(1)
                .set("retention_ms", limit, Done)
                .change(Change::Age { by })
                .write(1)
        };
        aged(3_600_000).delete(1).passes(check);
        aged(3_600_000).delete(2).fails(check, "offset 1");
        aged(-1).delete(1).fails(check, "offset 0");
    }

    #[test]
    fn retention_by_size_keeps_the_limit() {
        let run = Run::with(20).set("retention_bytes", 100_000, Done);
        run.clone().delete(10).passes(check);
        run.delete(12).fails(check, "offset 11");
    }

    #[test]
    fn s24_copy_at_another_offset_is_not_the_acknowledged_one() {
        let surviving = [(id(2), 0)].into();
        Run::with(3)
            .change(Change::ForcedRecovery {
                surviving,
                destroyed: (0..3).map(|it| (id(it), 0, u64::from(it))).collect(),
                unconfirmed: [].into(),
            })
            .stored(&[2])
            .passes(check);
    }

    #[test]
    fn s24_record_that_no_disk_had_was_lost_before_the_recovery() {
        let (surviving, destroyed) = Default::default();
        Run::with(1)
            .change(Change::ForcedRecovery {
                surviving,
                destroyed,
                unconfirmed: [].into(),
            })
            .stored(&[])
            .fails(check, "offset 0");
    }

    #[test]
    fn s24_forced_recovery_keeps_what_a_survivor_has() {
        Run::with(3)
            .change(Change::ForcedRecovery {
                surviving: [(id(0), 0), (id(1), 1)].into(),
                destroyed: [(id(2), 0, 2)].into(),
                unconfirmed: [].into(),
            })
            .stored(&[0, 1])
            .write(1)
            .passes(check);
        Run::with(3)
            .recover(2)
            .stored(&[0])
            .fails(check, "offset 1");
        Run::with(0)
            .recover(0)
            .write(1)
            .stored(&[])
            .fails(check, "offset 0");
    }
}
