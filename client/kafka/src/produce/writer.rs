//! What the two kinds of lanes have in common.

use std::sync::Arc;

use qute_client::raw::{AppendFailure, Pipeline};
use tokio::time::Instant;

use super::job::Job;
use super::stamps::Numbers;
use crate::context::{LaneKey, Origin};

pub(super) struct Message {
    pub(super) numbers: Numbers,
    /// `None` if the gateway has refused the batch for good.
    pub(super) job: Option<Box<Job>>,
}

/// What a lane does with its batches.
pub(super) trait Writer: Send {
    fn push(&mut self, message: Message);
    /// Fills the pipeline.
    fn send(&mut self, pipeline: &mut Pipeline);
    fn on_answer(&mut self, answer: Result<u64, AppendFailure>, pipeline: &mut Pipeline);
    /// Fails the batches whose time is over, and returns the next deadline.
    fn expire(&mut self, now: Instant, pipeline: &mut Pipeline) -> Option<Instant>;
    /// Removes the batches that are certainly not stored. If the partition `is_down`, also those with `acks=0`, and sent ones fail if
    /// their retry would be recognized.
    fn shed(&mut self, is_down: bool, pipeline: &mut Pipeline) -> Vec<Job>;
    /// Answers the batches because the partition takes none. Returns the connections whose later batches could overtake a refused one.
    fn give_up(&mut self, pipeline: &mut Pipeline) -> Vec<Arc<Origin>>;
    /// Lets the connections of waiting batches with `acks=0` go on.
    fn detach(&mut self, _lane: LaneKey) {}
    /// Fails batches that their clients no longer wait for.
    fn drop_abandoned(&mut self, pipeline: &mut Pipeline);
    /// Whether [`Self::drop_abandoned`] has to come before anything else is sent.
    fn must_drop(&self) -> bool {
        false
    }
    /// `None` if the lane is idle.
    fn oldest(&self) -> Option<&Job>;
    /// Whether an idle lane stays for a moment even if its memory is wanted.
    fn is_spared(&self) -> bool;
    /// Whether a new lane would refuse the next batch as out of order.
    fn expects_gap(&self) -> bool {
        false
    }
}
