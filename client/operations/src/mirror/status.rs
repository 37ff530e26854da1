//! How far the mirror is, and why it copies nothing.

use std::convert::Infallible;
use std::time::Duration;

use super::Mirroring;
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
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (lag_records, lag_age) = lag(mirroring).await;
        let copied = mirroring.copied.get();
        let is_behind = lag_records > Some(0);
        let obstacle = match was_behind && is_behind && copied == copied_before {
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

/// The records that are not committed, and the age of the oldest one, as far as these are known.
async fn lag(mirroring: &Mirroring<'_>) -> (Option<u64>, Option<Duration>) {
    let lags = mirroring.source.groups().lags(&[&mirroring.group]).await;
    let Some(mut lag) = lags.ok().and_then(|mut it| it.pop()?.ok()) else {
        return (None, None);
    };
    lag.partitions.retain(|it| mirroring.copies(&it.partition));
    let mut ages = lag.partitions.iter().map(|it| it.age);
    (
        lag.partitions.iter().map(|it| it.lag).sum(),
        ages.try_fold(Duration::ZERO, |oldest, age| Some(oldest.max(age?))),
    )
}
