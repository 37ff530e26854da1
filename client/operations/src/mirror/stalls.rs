//! Gives up the records of a copy that takes none, because they fill the buffer that all topics share.
//!
//! They can then be stored twice, as after a crash. So an outage of the whole destination is waited for.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use qute_client::TopicPartition;

use super::attempt::Attempt;
use super::errors::not_checked;
use super::verify;
use crate::error::Error;

const INTERVAL: Duration = Duration::from_secs(5);
/// A copy that has a leader gets so many intervals: its disk can be full, but it can also be slow.
const STALLS_MAX: u32 = 24;

pub(super) async fn watch(attempt: &Attempt<'_>) -> Infallible {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let mut is_any_stalled = false;
        for sent in attempt
            .in_flight
            .borrow_mut()
            .values_mut()
            .filter(|it| it.batches > 0)
        {
            sent.stalls += 1;
            is_any_stalled |= sent.stalls > 1;
        }
        // An attempt that ends because of a new topic holds that topic up.
        let has_others = attempt.subscribed.len().max(attempt.latest.borrow().len()) > 1;
        if is_any_stalled && has_others {
            for (place, error) in find(attempt).await {
                attempt.fail_topic(&place.topic, &error);
                let producer = attempt.producers.borrow_mut().remove(&*place.topic);
                if let Some(producer) = producer {
                    let _ = producer.close(Duration::ZERO).await;
                }
            }
        }
    }
}

async fn find(attempt: &Attempt<'_>) -> BTreeMap<TopicPartition, Error> {
    let places = Vec::from_iter(attempt.verified.borrow().keys().cloned());
    let answers = verify::ask(attempt, places).await;
    let topics = BTreeSet::from_iter(answers.iter().map(|(place, ..)| &place.topic)).len();
    let is_outage = match topics {
        0 | 1 => attempt.mirroring.destination.greeting(None).await.is_err(),
        _ => answers.iter().all(|(.., copy)| copy.is_err()),
    };
    let mut in_flight = attempt.in_flight.borrow_mut();
    let mut stalled = BTreeMap::new();
    for (place, name, copy) in answers {
        let Some(sent) = in_flight.get_mut(&place).filter(|it| it.stalls > 1) else {
            continue;
        };
        if is_outage {
            sent.stalls = 1;
        } else if let Err(error) = copy {
            stalled.insert(place, not_checked(&error));
        } else if sent.stalls > STALLS_MAX {
            let text = format!(
                "destination: {name}/{} takes no records; `qute doctor` there says why",
                place.partition
            );
            stalled.insert(place, Error::retriable(text));
        }
    }
    stalled
}
