//! The checks of work queues.

use qute_client::group::GroupListing;

use super::checks::{fail, ok, warn};
use super::report::Check;
use crate::text::counted;

/// Nothing for an ordinary group.
pub(super) fn queue(group: &GroupListing) -> Option<Check> {
    let queue = group.queue?;
    let message = format!(
        "{} of at most {} records are unfinished: {} held, {} delayed",
        queue.unfinished, queue.unfinished_max, queue.held, queue.delayed
    );
    let room =
        "repair what keeps failing, or move records with long delays to a topic of their own";
    Some(if queue.unfinished_max == 0 {
        let message = "it lends no new records, because the groups of its partition of __groups take too much memory";
        fail(
            "queue",
            &group.group,
            message,
            "delete unused groups, or let the unfinished records of queues be done",
        )
    } else if queue.unfinished >= queue.unfinished_max {
        fail(
            "queue",
            &group.group,
            format!("it lends no new records: {message}"),
            room,
        )
    } else if queue.unfinished >= queue.unfinished_max / 10 * 8 {
        warn("queue", &group.group, message, room)
    } else if queue.suspects > 0 {
        let message = format!(
            "workers have crashed with {}",
            counted(queue.suspects, "unfinished record")
        );
        let advice = "look at the logs of its workers; such records are retried one at a time, then given up";
        warn("queue", &group.group, message, advice)
    } else {
        ok("queue", &group.group, message)
    })
}
