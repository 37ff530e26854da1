//! The state of one attempt, and how its parts end it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use qute_client::{Producer, TopicPartition};
use tokio_util::sync::CancellationToken;

use super::Mirroring;
use super::originals::{self, Originals};
use super::recorder::Recorder;
use super::topics::Copies;
use crate::error::Error;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ended {
    /// At the end, or stopped by the caller.
    Done,
    /// The topics of the source have changed.
    Outdated,
}

/// What the parts of one attempt share.
pub(super) struct Attempt<'a> {
    pub(super) mirroring: &'a Mirroring<'a>,
    pub(super) originals: &'a Originals,
    pub(super) recorder: &'a Recorder<'a>,
    pub(super) copies: Copies<'a>,
    pub(super) producer: Producer,
    /// The partitions that this member holds, each with its batches that are sent and not acknowledged.
    pub(super) in_flight: RefCell<BTreeMap<TopicPartition, usize>>,
    /// The partitions that wait for their copy to grow.
    pub(super) paused: RefCell<BTreeSet<TopicPartition>>,
    /// Nothing more is read.
    pub(super) stopped: CancellationToken,
    pub(super) failed: CancellationToken,
    pub(super) first_error: RefCell<Option<Error>>,
    pub(super) ended: Cell<Ended>,
}

impl Attempt<'_> {
    pub(super) fn fail(&self, error: Error) {
        self.first_error.borrow_mut().get_or_insert(error);
        self.failed.cancel();
        self.stopped.cancel();
    }

    /// Stops the attempt if the topics of the source have changed. One with an end leaves new topics alone.
    pub(super) async fn check_originals(&self) -> Result<(), Error> {
        let mut present = originals::select(self.mirroring).await?;
        let options = self.mirroring.options;
        present
            .retain(|name, _| !(options.end && options.regex) || self.originals.contains_key(name));
        if present != *self.originals {
            self.ended.set(Ended::Outdated);
            self.stopped.cancel();
        }
        Ok(())
    }
}
