//! Finds the marks that cover lost inputs, if the commits that would show the loss are lost too (S38).

use std::sync::Arc;
use std::time::Duration;

use qute_proto::ids::ProducerId;
use tokio::time::sleep;
use tracing::warn;

use crate::admin::highest_mark;
use crate::client::Shared;
use crate::error::{Code, ErrorKind, Result};
use crate::partitions::{AssignmentId, Partitions, Recovery};
use crate::routing::Topic;
use crate::trace;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Of one writer in one output, after one recovery of its input.
pub(super) struct MarkCheck {
    pub(super) shared: Arc<Shared>,
    pub(super) partitions: Arc<Partitions>,
    pub(super) writer: ProducerId,
    pub(super) output: Arc<Topic>,
    pub(super) recovery: Recovery,
}

impl MarkCheck {
    /// Whether the lane may go on. If not, its claim or generation has ended.
    pub(super) async fn run(self, id: AssignmentId, generation: u64) -> Result<bool> {
        let partitions = &self.partitions;
        while partitions.plan(id, generation).is_some() {
            let mark = match highest_mark(&self.shared, &self.output, self.writer).await {
                Ok(mark) => mark,
                // A deleted output ends the run only if it gets another result.
                Err(error) if error.kind() == ErrorKind::NotFound => 0,
                Err(error) if error.is_retriable() || error.exact() == Code::Internal => {
                    warn!(target: trace::PRODUCE, %error, "results wait for the marks of an output: retrying");
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let end = partitions.check_mark(id, generation, self.output.id, self.recovery, mark);
            if let Some((offset, claim)) = end.zip(partitions.claim(id)) {
                warn!(
                    target: trace::PRODUCE, topic = &*claim.topic, partition = claim.id.partition, offset,
                    "an output has results of inputs that a recovery may have lost: the transform stores those of all inputs from this offset on"
                );
            }
            return Ok(partitions.commit_plan(id, generation).await);
        }
        Ok(false)
    }
}
