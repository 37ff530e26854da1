//! `qute topic add-partitions`, and what it says about the order of keys.

use qute_client::raw::{self, Consent, TopicAdmin};
use qute_client::{Barrier, Client, ErrorKind, KeyRanges, TopicDescription};
use qute_proto::partition::Partitioner;
use qute_proto::topic::is_compacted;

use super::{checked, described, described_topic};
use crate::args::{Global, Output};
use crate::connection::{connect_to, explain, explained};
use crate::exit::{CommandError, Exit};
use crate::output::preview::{Lost, Preview};
use crate::output::{self, say};
use crate::progress::waiting;
use crate::text::counted;

const MOST_KEYS_MOVE: &str = "half of the keys or more move to other partitions; records that are stored stay where they are";

pub(crate) async fn add_partitions(
    name: &str,
    partitions: u32,
    keep_order: bool,
    global: &Global,
) -> Result<Exit, CommandError> {
    checked(name)?;
    let (target, client) = connect_to(global).await?;
    let present = described_topic(&client, name).await?;
    let has_ranges = Partitioner::of(&present.config)
        .unwrap_or_default()
        .can_grow_in_order();
    // The controller refuses a compacted topic, and says why.
    if !is_compacted(&present.config)
        && has_ranges
        && let Some(text) = moving_keys(&present.key_ranges, partitions)
    {
        say(format_args!("{text}"));
    }
    let adding = async {
        match keep_order && !has_ranges {
            // The controller's refusal names the way out.
            true => Box::pin(client.grow_topic(name, partitions)).await,
            false => add(&client, name, partitions, keep_order).await,
        }
    };
    let topic = match waiting(format!("adding partitions to topic {name}"), adding).await {
        Ok(topic) => topic,
        Err(error) => return Err(explain(&client, &error).await),
    };
    if topic.partitions.len() > present.partitions.len() {
        if !has_ranges {
            say(MOST_KEYS_MOVE);
        }
        tell_order(
            &topic.key_ranges,
            present.key_ranges.partitions(),
            keep_order,
        );
    }
    match global.output {
        Output::Json | Output::Jsonl => {
            output::print(&described(&client, topic).await, global.output)
        }
        Output::Table | Output::Raw => {
            let number = counted(topic.partitions.len(), "partition");
            let place = target.source.place();
            say(format_args!("topic {name}{place} has {number} now"));
            Ok(Exit::Done)
        }
    }
}

/// The dry run of [`add_partitions`].
pub(crate) async fn preview_growth(
    name: &str,
    partitions: u32,
    keep_order: bool,
    global: &Global,
) -> Result<Exit, CommandError> {
    checked(name)?;
    let (target, client) = connect_to(global).await?;
    let topic = described_topic(&client, name).await?;
    let (mut preview, place) = (Preview::new(), target.source.place());
    let consent = explained(&client, Consent::of(&client).await).await?;
    if let Some(admin) = TopicAdmin::new(&client, consent) {
        let opened = explained(&client, raw::Topic::open(&client, name).await).await?;
        explained(&client, admin.validate_growth(&opened, partitions).await).await?;
    } else {
        preview.warn("below feature level 5, the brokers check the number only when they add partitions, and below level 4, moved keys lose their order");
    }
    let Some(moving) = moving_keys(&topic.key_ranges, partitions) else {
        let effect = format!("add no partition to topic {name}{place}");
        return preview.finish(&effect, global.output);
    };
    let partitioner = Partitioner::of(&topic.config).unwrap_or_default();
    let moving = match partitioner.can_grow_in_order() {
        true => moving,
        // The brokers' trial is one of unordered growth.
        false if keep_order => {
            let message = format!(
                "topic {name} has partitioner={partitioner}, so its keys cannot keep their order"
            );
            return Err(CommandError::error(message).hint("--unordered accepts that"));
        }
        false => MOST_KEYS_MOVE.to_owned(),
    };
    if !keep_order {
        preview.lose(Lost::KeyOrder, name);
        preview.warn("moved keys would lose their order: consumers could read their new records before older ones");
    }
    let partitions = counted(partitions, "partition");
    let effect = format!("give topic {name}{place} {partitions} for good: {moving}");
    preview.finish(&effect, global.output)
}

async fn add(
    client: &Client,
    name: &str,
    partitions: u32,
    keep_order: bool,
) -> qute_client::Result<TopicDescription> {
    if keep_order {
        match client.grow_topic(name, partitions).await {
            // The feature level is too low, which the caller may have no right to ask for. Other reasons are given again.
            Err(error) if error.kind() == ErrorKind::Invalid => {}
            grown => return grown,
        }
    }
    client.add_partitions(name, partitions).await
}

fn tell_order(ranges: &KeyRanges, first_added: u32, keep_order: bool) {
    let is_ordered = |added| {
        ranges
            .source_of(added)
            .is_some_and(|it| it.barrier != Barrier::Unordered)
    };
    if (first_added..ranges.partitions()).all(is_ordered) {
        say(
            "moved keys keep their order: a group reads a new partition once it has committed their older records",
        );
        return say(
            "note: no order is promised for clients of releases below feature level 4, for Kafka's clients, for results of transforms, and where programs choose the partition",
        );
    }
    say(
        "warning: moved keys lose their order: consumers can read their new records before older ones",
    );
    if keep_order {
        say(
            "note: keeping it needs feature level 4: upgrade all brokers, then run `qute cluster finalize`",
        );
    }
}

/// Names the partitions that have no barrier yet.
pub(super) fn tell_pending(ranges: &KeyRanges) {
    for (added, source) in ranges
        .sources()
        .filter(|(_, it)| it.barrier == Barrier::Pending)
    {
        say(format_args!(
            "note: partition {added} waits for its barrier from partition {}",
            source.partition
        ));
    }
}

/// Says how many keys the new partitions take over, if there are any.
fn moving_keys(ranges: &KeyRanges, partitions: u32) -> Option<String> {
    let mut grown = ranges.clone();
    grown.grow_to(partitions);
    let added = ranges.partitions()..grown.partitions();
    let share: f64 = added.clone().map(|it| grown.share_of(it)).sum();
    let percent = (share * 1000.0).round() / 10.0;
    (!added.is_empty()).then(|| {
        format!(
            "{percent}% of the keys move to new partitions; records that are stored stay where they are"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_move_are_those_of_the_new_partitions() {
        let said = |partitions| moving_keys(&KeyRanges::equal(4), partitions);
        assert_eq!(said(4), None);
        assert_eq!(said(3), None);
        assert!(said(5).unwrap().starts_with("12.5% of the keys move"));
        assert!(said(8).unwrap().starts_with("50% of the keys move"));
    }
}
