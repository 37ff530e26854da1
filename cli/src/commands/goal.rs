//! Waiting for a goal that the cluster reaches by itself: the command says what holds it up, and does not wait for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use qute_client::ClusterInfo;
use tokio::time::Instant;

use crate::exit::CommandError;
use crate::output::say;

/// How often a command looks how far it is.
pub(super) const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// A shorter wait, such as one for a change of leader, is no obstacle.
const OBSTACLE_AFTER: Duration = Duration::from_secs(3);
/// It gives up if nothing has moved for so long.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// Follows the progress of moves.
pub(super) struct Patience {
    fewest: usize,
    copied_bytes: u64,
    since: Instant,
    said: BTreeSet<String>,
    /// What the controller waits for, and since when.
    waits: BTreeMap<String, Instant>,
}

impl Patience {
    pub(super) fn new() -> Self {
        Self {
            fewest: usize::MAX,
            copied_bytes: 0,
            since: Instant::now(),
            said: BTreeSet::new(),
            waits: BTreeMap::new(),
        }
    }

    /// Says an obstacle, once.
    pub(super) fn note(&mut self, obstacle: &str) {
        if self.said.insert(obstacle.to_owned()) {
            say(format_args!("note: {obstacle}"));
        }
    }

    /// Takes how much is `left`, and says what the controller waits for.
    ///
    /// # Errors
    /// For a minute, no less is left and nothing was copied.
    pub(super) fn look(
        &mut self,
        left: usize,
        what: &str,
        info: &ClusterInfo,
    ) -> Result<(), CommandError> {
        let copies = info.unsettled.iter().flat_map(|it| &it.copies);
        let copied_bytes = copies.map(|it| it.copied_bytes).sum();
        if left < self.fewest || copied_bytes != self.copied_bytes {
            (self.fewest, self.copied_bytes) = (left.min(self.fewest), copied_bytes);
            self.since = Instant::now();
        }
        let mut waits = info.waits.clone();
        waits.extend(
            info.controller
                .is_none()
                .then(|| "__cluster has no leader".to_owned()),
        );
        self.waits.retain(|wait, _| waits.contains(wait));
        for wait in &waits {
            let since = self.waits.entry(wait.clone()).or_insert_with(Instant::now);
            if since.elapsed() >= OBSTACLE_AFTER {
                self.note(wait);
            }
        }
        if self.since.elapsed() < STUCK_AFTER {
            return Ok(());
        }
        waits.insert(
            0,
            format!(
                "nothing has moved for a minute, with {} left",
                crate::text::counted(left, what)
            ),
        );
        Err(CommandError::error(waits.join("; ")).hint("the cluster resumes automatically"))
    }
}
