//! The checks of compacted topics and of restores. Pure.

use qute_archive::Restore;
use qute_client::TopicDescription;

use super::report::{Check, fail, ok, warn};
use crate::commands::queue::retention::{Hold, Retention};
use crate::text::counted;

pub(super) fn restores(topics: &[TopicDescription], copying: &[String]) -> Vec<Check> {
    let advice = "keep programs away; if `qute cluster restore --archive` has stopped, run it again with the same backup";
    let check = |topic: &TopicDescription| {
        let message = if copying.contains(&topic.name) {
            "its restore is unfinished, and it takes no writes until its copy has ended"
        } else if Restore::is_unfinished(&topic.config) {
            "its restore is unfinished"
        } else {
            return None;
        };
        Some(fail("restore", &topic.name, message, advice))
    };
    topics.iter().filter_map(check).collect()
}

/// It never advises to release the records, which would lose keys.
pub(super) fn compaction(hold: &Hold, topics: &[TopicDescription]) -> Check {
    let (topic, name) = (&hold.topic, format!("{}.snapshot", hold.topic));
    let run = format!("run `qute topic compact {topic} --every 1h`");
    let check = format!("`qute topic compact {topic}` checks whether keys are lost");
    match topics.iter().find(|it| it.name == name).map(Retention::of) {
        Some(snapshots) if snapshots.age_ms.or(snapshots.bytes).is_some() => {
            let advice = format!(
                "run `qute topic alter {name} --set retention_ms=-1 --unset retention_bytes`"
            );
            fail(
                "compaction",
                topic,
                format!("retention can delete its snapshots in {name}"),
                advice,
            )
        }
        None if hold.has_advanced => fail(
            "compaction",
            topic,
            format!("its snapshots, {name}, are missing or hidden from you"),
            check,
        ),
        _ if hold.is_overtaken => warn(
            "compaction",
            topic,
            "records may have been deleted before a snapshot had them",
            check,
        ),
        None => warn(
            "compaction",
            topic,
            "no compactor has run, so it keeps every record",
            run,
        ),
        Some(_) if hold.expired > 0 => {
            let message = format!(
                "its compactor has stopped or fails, so it keeps {}",
                counted(hold.expired, "expired record")
            );
            warn("compaction", topic, message, run)
        }
        Some(_) => ok(
            "compaction",
            topic,
            "no expired record waits for a snapshot",
        ),
    }
}
