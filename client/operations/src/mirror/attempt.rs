//! The state of one attempt, and how its parts end it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use qute_client::{ConsumerControl, Producer, TopicPartition};
use tokio_util::sync::CancellationToken;

use super::Mirroring;
use super::originals::{self, Originals};
use super::receipt::Receipt;
use super::recorder::Recorder;
use super::topics::Copies;
use crate::error::Error;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ended {
    /// At the end, or stopped by the caller.
    Done,
    /// The topics of the source have changed, or a log has lost records.
    Outdated,
}

/// A partition of a copy, as it was last checked.
pub(super) struct Verified {
    receipt: Receipt,
    leader_epoch: u64,
}

/// What the parts of one attempt share.
pub(super) struct Attempt<'a> {
    pub(super) mirroring: &'a Mirroring<'a>,
    pub(super) originals: &'a Originals,
    pub(super) recorder: &'a Recorder<'a>,
    pub(super) copies: Copies<'a>,
    pub(super) producer: Producer,
    pub(super) control: ConsumerControl,
    /// By the partition of the original.
    pub(super) verified: RefCell<BTreeMap<TopicPartition, Verified>>,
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

    /// Ends the attempt in order, so that the next one looks at both clusters again.
    pub(super) fn restart(&self) {
        self.ended.set(Ended::Outdated);
        self.stopped.cancel();
    }

    pub(super) fn receipt(&self, place: &TopicPartition) -> Option<Receipt> {
        self.verified
            .borrow()
            .get(place)
            .map(|it| it.receipt.clone())
    }

    /// Of the partition's copy, when its receipt was made.
    pub(super) fn leader_epoch(&self, place: &TopicPartition) -> Option<u64> {
        self.verified.borrow().get(place).map(|it| it.leader_epoch)
    }

    /// All later commits of the partition have this receipt.
    pub(super) fn set_receipt(&self, place: &TopicPartition, receipt: Receipt, leader_epoch: u64) {
        self.control.set_receipt(place, &receipt.to_string());
        let verified = Verified {
            receipt,
            leader_epoch,
        };
        self.verified.borrow_mut().insert(place.clone(), verified);
    }

    /// Stops the attempt if the topics of the source have changed. One with an end leaves new topics alone.
    pub(super) async fn check_originals(&self) -> Result<(), Error> {
        let mut present = originals::select(self.mirroring).await?;
        let options = self.mirroring.options;
        present
            .retain(|name, _| !(options.end && options.regex) || self.originals.contains_key(name));
        if present != *self.originals {
            self.restart();
        }
        Ok(())
    }
}
