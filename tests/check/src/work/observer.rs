//! A program that asks what the groups have committed.

use std::collections::BTreeMap;
use std::time::Duration;

use qute_client::{Client, TopicPartition};

use super::context::{Choices, Context};
use crate::history::{CrewKind, Event, Name};

/// Runs until it is dropped, and records each offset that has changed.
pub(super) async fn run(
    context: &Context,
    client: &Client,
    mut choices: Choices,
    groups: &[(Name, Option<CrewKind>)],
) {
    let (admin, limit) = (client.groups(), client.config().call_timeout);
    let mut known = BTreeMap::new();
    for (round, (group, crew)) in (1_u64..).zip(groups.iter().cycle()) {
        // The first commits show where a group has begun.
        let pause_max = Duration::from_secs(if context.is_catching_up() {
            1
        } else {
            round.min(12)
        });
        tokio::time::sleep(choices.up_to(pause_max)).await;
        let asked = Some(context.now());
        let answer = context.timed("offsets", limit, admin.offsets(group)).await;
        for committed in answer.into_iter().flatten() {
            let Some(topic) = committed.partition.topic else {
                continue;
            };
            let place = TopicPartition::new(topic, committed.partition.partition);
            let offset = committed.offset;
            if known.insert((group, place.clone()), offset) != Some(offset) {
                context.record(match crew {
                    Some(kind) => Event::Reached(*kind, place, offset),
                    None => Event::Committed {
                        group: group.clone(),
                        place,
                        offset,
                        epoch: None,
                        asked,
                    },
                });
            }
        }
    }
}
