//! The partitions at which a caller's lanes wait for a leader or a quota.

use std::time::Duration;

use parking_lot::Mutex;
use qute_env::collections::HashMap;
use qute_proto::ids::TopicId;
use tokio::time::Instant;

use crate::context::LaneKey;

/// After this time, a stalled lane takes batches however scarce memory is, and so notices a recovery.
const REFUSAL_TIME: Duration = Duration::from_secs(10);

/// When a lane of each partition was last found stalled, so that the others need not find out in turn.
#[derive(Default)]
pub(super) struct Stalls(Mutex<HashMap<(TopicId, u32), Instant>>);

impl Stalls {
    pub(super) fn note(&self, (topic, partition, _): LaneKey) {
        let mut stalls = self.0.lock();
        if stalls.len() == stalls.capacity() {
            stalls.retain(|_, at| at.elapsed() < REFUSAL_TIME);
        }
        stalls.insert((topic, partition), Instant::now());
    }

    pub(super) fn end(&self, (topic, partition, _): LaneKey) {
        self.0.lock().remove(&(topic, partition));
    }

    pub(super) fn is_recent(&self, (topic, partition, _): LaneKey) -> bool {
        let noted_at = self.0.lock().get(&(topic, partition)).copied();
        noted_at.is_some_and(|at| at.elapsed() < REFUSAL_TIME)
    }
}
