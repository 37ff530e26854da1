//! The checks of restores. Pure.

use qute_archive::Restore;
use qute_client::TopicDescription;

use super::report::{Check, fail};

pub(super) fn all(topics: &[TopicDescription], copying: &[String]) -> Vec<Check> {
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
