//! An idempotent producer that acts as librdkafka when a record expires: it disconnects, raises its epoch, and sends the other records
//! again. A value names its epoch, so the log shows which copy is stored.
//!
//! The checker allows a replaced copy only if a broker can have had it already, and never behind a record of a newer epoch.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use qute_kafka_testing::{Bootstrap, Producer, Record};
use tokio::time::{sleep, timeout};

use super::{Run, TOPIC};
use crate::jobs::{one_of, up_to};

const PARTITION: i32 = 1;
/// A running gateway drops the batches of a closed connection within this time.
const DROP_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
struct Attempt {
    /// It identifies the epoch.
    epoch_began_at: Duration,
    sent_at: Duration,
    replaced_at: Option<Duration>,
}

/// A time in which no partition has a quorum.
#[derive(Debug)]
pub(super) struct Outage {
    pub(super) time: Range<Duration>,
    pub(super) has_survivor: bool,
}

#[derive(Default)]
pub(super) struct Replaced {
    /// By value.
    attempts: BTreeMap<String, Attempt>,
    pub(super) outages: Vec<Outage>,
    /// When a gateway was frozen.
    pub(super) freezes: Vec<Range<Duration>>,
}

impl Replaced {
    /// The outage that has kept this copy from all brokers until it was replaced.
    fn outage_of(&self, attempt: &Attempt) -> Option<&Outage> {
        let dropped_at = attempt.replaced_at? + DROP_TIME;
        let is_frozen = self
            .freezes
            .iter()
            .any(|it| it.start < dropped_at && attempt.sent_at < it.end);
        self.outages.iter().find(|outage| {
            // A batch that follows a stored one waits for no confirmed leader. So it can reach a leader without a quorum, or leave a
            // thawed gateway before that sees the close.
            let since = if outage.has_survivor || is_frozen {
                attempt.epoch_began_at
            } else {
                attempt.sent_at
            };
            outage.time.start < since && dropped_at < outage.time.end
        })
    }

    /// Returns how many replaced copies in the log are excused.
    fn check(&self, log: &[(i64, String)]) -> Result<usize> {
        let mut newest = (Duration::ZERO, "");
        let mut excused = 0;
        for (offset, value) in log {
            let Some(attempt) = self.attempts.get(value) else {
                continue;
            };
            let what =
                || format!("{value:?} is stored at offset {offset} of partition {PARTITION}");
            if let Some(outage) = self.outage_of(attempt) {
                bail!(
                    "{}, but no broker had it when it was replaced: {attempt:?}, {outage:?}",
                    what()
                );
            }
            ensure!(
                newest.0 <= attempt.epoch_began_at,
                "{}, behind {:?}: {attempt:?}",
                what(),
                newest.1
            );
            newest = (attempt.epoch_began_at, value.as_str());
            excused += usize::from(attempt.replaced_at.is_some());
        }
        Ok(excused)
    }
}

/// Once the group has read everything.
pub(super) fn judge(run: &Run) -> Result<()> {
    let replaced = run.replaced.lock();
    let excused = replaced.check(&run.records.lock().log(PARTITION))?;
    run.count_judged("replaced", replaced.attempts.len(), excused);
    for attempt in replaced.attempts.values() {
        run.count("replaced", attempt.replaced_at.is_some().into());
        run.count(
            "replaced_in_an_outage",
            replaced.outage_of(attempt).is_some().into(),
        );
    }
    Ok(())
}

pub(super) async fn produce(run: &Run) -> Result<()> {
    // Its requests outlast its records.
    let bootstrap = Bootstrap {
        timeout: Duration::from_secs(40),
        ..run.bootstrap.clone()
    };
    let mut producer = Producer::new(&bootstrap, TOPIC, PARTITION).await?;
    let id = producer.id;
    // A partition fences the epochs of a producer only if it knows the first one.
    let offsets = producer.send(&[vec![Record::new("first")]]).await?;
    run.records
        .lock()
        .acknowledge(id, (PARTITION, offsets[0]), "first".to_owned())?;
    let message_timeout = Duration::from_millis(one_of([1000, 2000]));
    let mut epoch = 0;
    let mut epoch_began_at = Duration::ZERO;
    let mut open = 0..0_u32;
    while run.goes_on() {
        open.end += if open.is_empty() { one_of([1, 3]) } else { 1 };
        let values = Vec::from_iter(
            open.clone()
                .map(|it| format!("record {it} in epoch {epoch}")),
        );
        let batches = Vec::from_iter(values.iter().map(|it| vec![Record::new(it)]));
        let mut attempt = Attempt {
            epoch_began_at,
            sent_at: run.now(),
            replaced_at: None,
        };
        let retries = producer.retries;
        let sent = timeout(message_timeout, producer.send(&batches)).await;
        if let Ok(offsets) = sent {
            for (offset, value) in offsets?.into_iter().zip(&values) {
                run.records
                    .lock()
                    .acknowledge(id, (PARTITION, offset), value.clone())?;
            }
            open.start = open.end;
            sleep(up_to(2000)).await;
        } else {
            open.start += 1;
            epoch = producer.raise_epoch();
            epoch_began_at = run.now();
            attempt.replaced_at = Some(epoch_began_at);
            tracing::info!(
                id,
                epoch,
                ?values,
                "a record has expired, and the producer replaces the others"
            );
            // It has found no leader, and sent nothing.
            if producer.retries == retries {
                continue;
            }
            for value in &values {
                run.records.lock().doubt(PARTITION, value.clone());
            }
        }
        let attempts = values.into_iter().map(|it| (it, attempt.clone()));
        run.replaced.lock().attempts.extend(attempts);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_copy_is_stored_only_if_a_broker_can_have_had_it() {
        let at = Duration::from_secs;
        let passes = |log: &str, has_survivor| {
            let mut replaced = Replaced::default();
            replaced.outages.push(Outage {
                time: at(10)..at(20),
                has_survivor,
            });
            for (value, began, sent) in [("a", 0, 9), ("b", 0, 11), ("c", 13, 13), ("d", 19, 19)] {
                let attempt = Attempt {
                    epoch_began_at: at(began),
                    sent_at: at(sent),
                    replaced_at: Some(at(sent + 2)),
                };
                replaced.attempts.insert(value.to_owned(), attempt);
            }
            replaced
                .check(&Vec::from_iter(
                    (0_i64..).zip(log.chars().map(String::from)),
                ))
                .is_ok()
        };
        assert!(passes("ad", false) && passes("abd", true));
        assert!(!passes("b", false) && !passes("c", true) && !passes("da", true));
    }
}
