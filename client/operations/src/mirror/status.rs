//! How far the mirror is, and why it copies nothing.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::Instant;

use super::errors::of_source;
use super::{Mirroring, task};
use crate::observer::Notice;

const INTERVAL: Duration = Duration::from_secs(5);

/// How far a mirror is. Its lag is `None` while the source does not tell it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The records that the destination has stored since the start.
    pub copied: u64,
    /// The records that are not committed as copied.
    pub lag_records: Option<u64>,
    /// The age of the oldest of these.
    pub lag_age: Option<Duration>,
}

pub(super) async fn report(
    mirroring: &Mirroring<'_>,
    on_status: &mut dyn FnMut(Status),
) -> Infallible {
    let mut said_obstacle = None;
    let (mut copied_before, mut was_behind) = (0, false);
    let mut measured = (None, None);
    let mut idle_turns = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        idle_turns += 1;
        let is_idle = measured.0 == Some(0) && mirroring.copied.get() == copied_before;
        if !is_idle || idle_turns >= mirroring.slowdown() {
            measured = Box::pin(measure(mirroring)).await;
            idle_turns = 0;
        }
        let (lag_records, lag_age) = measured;
        let copied = mirroring.copied.get();
        // A topic that has failed was named with its cause.
        let is_unexplained = mirroring.failures.borrow().errors().is_empty();
        let is_behind = lag_records > Some(0);
        let obstacle = match is_unexplained && was_behind && is_behind && copied == copied_before {
            true => Some(obstacle(mirroring).await),
            false => None,
        };
        (copied_before, was_behind) = (copied, is_behind);
        if obstacle != said_obstacle
            && let Some(notice) = &obstacle
        {
            mirroring.observer.notice(notice.clone());
        }
        said_obstacle = obstacle;
        on_status(Status {
            copied,
            lag_records,
            lag_age,
        });
    }
}

/// The producer retries without a word.
async fn obstacle(mirroring: &Mirroring<'_>) -> Notice {
    match mirroring.destination.greeting(None).await {
        Err(error) if error.code() == "wrong_cluster" => {
            Notice::Warning("nothing is copied: the destination is another cluster now; start the mirror again to fill that one".to_owned())
        }
        Err(error) => Notice::Warning(format!("nothing is copied: destination: {error}")),
        Ok(_) if !mirroring.has_had_partitions.get() => {
            Notice::Note("waiting as a standby, while another mirror has the partitions".to_owned())
        }
        Ok(_) => Notice::Warning("nothing is copied; if that lasts, `qute doctor` of one of the clusters says why".to_owned()),
    }
}

/// The records that are not committed, and the age of the oldest one, as far as these are known. The task gets them too.
async fn measure(mirroring: &Mirroring<'_>) -> (Option<u64>, Option<Duration>) {
    let began = Instant::now();
    let lags = mirroring.source.groups().lags(&[&mirroring.group]).await;
    let mut lags = match lags.and_then(|mut it| it.remove(0)) {
        Ok(lag) => lag.partitions,
        Err(error) if error.code() == "unknown_group" && mirroring.partitions.get() == 0 => {
            Vec::new()
        }
        Err(error) => {
            mirroring.task.fail(&of_source(&error));
            return (None, None);
        }
    };
    lags.retain(|it| mirroring.copies(&it.partition));
    task::report(mirroring, &lags, began).await;
    (
        lags.iter().map(|it| it.lag).sum(),
        task::oldest(lags.iter()),
    )
}
