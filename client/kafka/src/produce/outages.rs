//! Which partitions have no leader, as one caller finds them.
//!
//! The answers of a connection keep their order, so a batch that waits for a leader delays those of healthy partitions. Their client
//! would time out, and send stored records again in a new epoch. So batches wait only as long as an election takes.
//!
//! Silence alone can be a quota, and metadata can name a leader that has lost its quorum. So a task asks each suspected partition for a
//! confirmed leader (S18), until there is one.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::raw::Topic;
use qute_env::collections::HashMap;
use qute_proto::ids::TopicId;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::context::Context;

/// A partition is offline once it has confirmed no leader for so long.
pub(super) const ELECTION_TIME: Duration = Duration::from_secs(5);
const PROBE_PAUSE: Duration = Duration::from_millis(100);
/// With so many suspects, only a waiting batch adds another.
const HINTS_MAX: usize = 1024;

pub(crate) struct Outages {
    /// Each entry has a task, which removes it.
    suspected_at: Mutex<HashMap<(TopicId, u32), Instant>>,
    ended: CancellationToken,
}

impl Outages {
    pub(crate) fn of(cx: &Context) -> Arc<Self> {
        cx.caller.state(|| Self {
            suspected_at: Mutex::default(),
            ended: cx.caller.ended.clone(),
        })
    }

    pub(crate) fn is_offline(&self, topic: TopicId, partition: u32) -> bool {
        self.leaderless_for(topic, partition) >= ELECTION_TIME
    }

    /// How long its probe has found no confirmed leader.
    pub(super) fn leaderless_for(&self, topic: TopicId, partition: u32) -> Duration {
        let since = self.suspected_at.lock().get(&(topic, partition)).copied();
        since.map_or(Duration::ZERO, |it| it.elapsed())
    }

    pub(crate) fn is_any_offline(&self) -> bool {
        let since = self.suspected_at.lock().values().min().copied();
        since.is_some_and(|it| it.elapsed() >= ELECTION_TIME)
    }

    /// Returns whether the brokers report the partition as leaderless, and suspects it if so.
    pub(crate) fn follow_hint(self: &Arc<Self>, topic: &Topic, partition: u32) -> bool {
        let is_leaderless = topic.partition(partition).seems_leaderless();
        if is_leaderless && self.suspected_at.lock().len() < HINTS_MAX {
            self.suspect(topic, partition);
        }
        is_leaderless
    }

    pub(super) fn suspect(self: &Arc<Self>, topic: &Topic, partition: u32) {
        let key = (topic.id(), partition);
        let mut suspected_at = self.suspected_at.lock();
        if suspected_at.contains_key(&key) {
            return;
        }
        suspected_at.insert(key, Instant::now());
        drop(suspected_at);
        let probe = Arc::clone(self).probe(topic.clone(), partition);
        qute_env::task::spawn(self.ended.clone().run_until_cancelled_owned(probe));
    }

    async fn probe(self: Arc<Self>, topic: Topic, partition: u32) {
        let (target, mut is_logged) = (topic.partition(partition), false);
        loop {
            match timeout(ELECTION_TIME, target.bounds()).await {
                Ok(Err(error)) if error.is_retriable() => sleep(PROBE_PAUSE).await,
                // Batches find a deletion or a denial themselves.
                Ok(_) => break,
                Err(_) => {}
            }
            if !is_logged && self.is_offline(topic.id(), partition) {
                is_logged = true;
                warn!(
                    topic = topic.name(),
                    partition,
                    "a partition has no leader: its batches are refused, and those with acks=0 are lost after their timeout"
                );
            }
        }
        self.suspected_at.lock().remove(&(topic.id(), partition));
        if is_logged {
            info!(
                topic = topic.name(),
                partition, "the outage of a partition has ended"
            );
        }
    }
}
