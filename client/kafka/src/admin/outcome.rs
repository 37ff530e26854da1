//! Runs the items of an administrative request, and says why one has failed.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use kafka_protocol::protocol::StrBytes;
use qute_client::raw::{self, Code};
use tokio::time::Instant;

use crate::error::{Resource, ResponseError, kafka_error, message};

const ITEMS_AT_ONCE: usize = 16;
/// No item begins after this time, for which Kafka's clients wait by default.
const BEGIN_WITHIN: Duration = Duration::from_secs(60);

pub(super) type Outcome<T> = Result<T, Refusal>;

#[derive(Debug, PartialEq)]
pub(super) struct Refusal {
    pub(super) error: ResponseError,
    pub(super) text: StrBytes,
}

impl Refusal {
    /// Qute has one code for all wrong arguments, for which Kafka has `invalid` here.
    pub(super) fn of(error: &qute_client::Error, invalid: ResponseError) -> Self {
        let mut text = message(error);
        // These are the words of brokers before 0.1.1.
        if text.contains("there is no compaction") {
            text = message(
                "compacted topics need feature level 4: upgrade the brokers, and run `qute cluster finalize`",
            );
        }
        let error = match kafka_error(error, Resource::Topic) {
            _ if raw::code(error) == Code::InvalidArgument => invalid,
            ResponseError::NotLeaderOrFollower => ResponseError::RequestTimedOut,
            other => other,
        };
        Self { error, text }
    }
}

impl From<qute_client::Error> for Refusal {
    fn from(error: qute_client::Error) -> Self {
        Self::of(&error, ResponseError::InvalidRequest)
    }
}

pub(super) fn refuse<T>(error: ResponseError, text: impl ToString) -> Outcome<T> {
    let text = message(text);
    Err(Refusal { error, text })
}

pub(super) fn code<T>(outcome: &Outcome<T>) -> i16 {
    outcome.as_ref().err().map_or(0, |it| it.error.code())
}

pub(super) fn text<T>(outcome: &Outcome<T>) -> Option<StrBytes> {
    outcome.as_ref().err().map(|it| it.text.clone())
}

/// Gives one outcome for each key, in the order of the request. Different items with one key are refused.
pub(super) async fn run_each<'a, T: PartialEq, K: Ord, R, F: Future<Output = Outcome<R>>>(
    items: &'a [T],
    key: impl Fn(&'a T) -> K,
    work: impl Fn(&'a T) -> F,
) -> Vec<(&'a T, Outcome<R>)> {
    let deadline = Instant::now() + BEGIN_WITHIN;
    let mut outcomes = Vec::new();
    for items in distinct(items, key).chunks(ITEMS_AT_ONCE) {
        let mut running = Vec::new();
        for &(item, is_ambiguous) in items {
            let work = work(item);
            running.push(async move {
                let outcome = if is_ambiguous {
                    refuse(ResponseError::InvalidRequest, "the request names it twice")
                } else if Instant::now() >= deadline {
                    refuse(
                        ResponseError::RequestTimedOut,
                        "earlier items took too long",
                    )
                } else {
                    work.await
                };
                (item, outcome)
            });
        }
        outcomes.extend(join_all(running).await);
    }
    outcomes
}

fn distinct<'a, T: PartialEq, K: Ord>(
    items: &'a [T],
    key: impl Fn(&'a T) -> K,
) -> Vec<(&'a T, bool)> {
    let mut places = BTreeMap::new();
    let mut distinct: Vec<(&T, bool)> = Vec::new();
    for item in items {
        let place = *places.entry(key(item)).or_insert(distinct.len());
        match distinct.get_mut(place) {
            Some((first, is_ambiguous)) => *is_ambiguous |= *first != item,
            None => distinct.push((item, false)),
        }
    }
    distinct
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn repeated_item_runs_once_and_contradicting_ones_never() {
        let items = [("b", 1), ("a", 2), ("b", 1), ("a", 3)];
        let outcomes = run_each(&items, |it| it.0, |_| async { Ok(()) }).await;
        let codes = Vec::from_iter(outcomes.iter().map(|(item, it)| (item.0, code(it))));
        assert_eq!(
            codes,
            [("b", 0), ("a", ResponseError::InvalidRequest.code())]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn long_request_in_an_outage_ends_after_a_minute() {
        let (items, start) = (Vec::from_iter(0..1000), Instant::now());
        let slow = |_| async {
            tokio::time::sleep(Duration::from_secs(10)).await;
            Ok(())
        };
        let outcomes = run_each(&items, |it| *it, slow).await;
        assert_eq!(start.elapsed().as_secs(), 60);
        assert_eq!(
            code(&outcomes[999].1),
            ResponseError::RequestTimedOut.code()
        );
    }
}
