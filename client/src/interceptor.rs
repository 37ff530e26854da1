//! A program's hooks around records: before they are sent and after they are received.
//!
//! For what concerns all records of a program and none of them in particular: tracing, encryption,
//! counting, dead letters.
//!
//! Hooks run in the order in which they were installed before sending, those of the client before
//! those of the producer, and in the opposite order after receiving and after sending, so that what
//! one adds, the same one takes away:
//!
//! ```text
//!  before_send    client 1 -> client 2 -> producer 1 -> producer 2 -> partition, batch, broker
//!  after_receive  client 1 <- client 2 <- consumer 1 <- consumer 2 <- batch from the broker
//! ```
//!
//! Where no hook is installed, the check of an empty list is all that they cost.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use tracing::error;

use crate::error::{Code, Error, Result, SendError};
use crate::record::{ConsumedRecord, Record, Written};
use crate::retry::{HandlerError, with_causes};
use crate::trace;

/// Whether a received record is delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Received {
    /// The program gets it.
    Deliver,
    /// The program does not get it; its offset counts as read.
    Skip,
}

/// Hooks around records; each does nothing by default. `before_send` runs in the order of installation,
/// the client's interceptors first; the other two run in reverse.
///
/// Hooks must not block: they run inside the futures and streams that the program awaits, and
/// [`Interceptor::after_send`] inside the producer's task of the partition.
///
/// ```
/// use qute_client::{ConsumedRecord, HandlerError, Interceptor, ProducerConfig, Received, Record};
///
/// /// Takes no record without a key.
/// struct Keyed;
///
/// impl Interceptor for Keyed {
///     fn before_send(&self, record: &mut Record) -> Result<(), HandlerError> {
///         record.key.is_some().then_some(()).ok_or_else(|| "a record without a key".into())
///     }
///
///     fn after_receive(&self, record: &mut ConsumedRecord) -> Result<Received, HandlerError> {
///         let keyed = record.key.is_some();
///         Ok(if keyed { Received::Deliver } else { Received::Skip })
///     }
/// }
///
/// let config = ProducerConfig::default().interceptor(Keyed);
/// ```
pub trait Interceptor: Send + Sync + 'static {
    /// Called before a record is partitioned and accepted; may change all of it.
    ///
    /// # Errors
    /// The record is rejected as not written, with [`crate::ErrorKind::Invalid`] and this error as its
    /// source.
    fn before_send(&self, _record: &mut Record) -> Result<(), HandlerError> {
        Ok(())
    }

    /// Called with the result of an accepted record, just before its ticket completes. Not called for a
    /// rejected record, whose sender gets the error directly. A panic is logged and ignored.
    fn after_send(&self, _result: &Result<Written, SendError>) {}

    /// Called before a record is delivered; may change key, value and headers.
    ///
    /// # Errors
    /// The program gets [`crate::ReadError::Refused`]. Its cause is [`crate::ErrorKind::Invalid`], with
    /// this error as its source and the record, as changed so far, in [`Error::record`]. Reading
    /// continues after it.
    fn after_receive(&self, _record: &mut ConsumedRecord) -> Result<Received, HandlerError> {
        Ok(Received::Deliver)
    }
}

/// The installed hooks, in order of installation. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Hooks(Vec<Arc<dyn Interceptor>>);

impl Hooks {
    pub(crate) fn install(&mut self, hook: impl Interceptor) {
        self.0.push(Arc::new(hook));
    }

    /// These, and then those of `inner`, which are nearer to the broker.
    pub(crate) fn around(&self, inner: &Self) -> Self {
        Self(self.0.iter().chain(&inner.0).cloned().collect())
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// # Errors
    /// [`ErrorKind::Invalid`], from the first hook that refuses.
    #[inline]
    pub(crate) fn before_send(&self, record: &mut Record) -> Result<()> {
        for hook in &self.0 {
            hook.before_send(record)
                .map_err(|cause| refused("before it was sent", cause))?;
        }
        Ok(())
    }

    pub(crate) fn after_send(&self, result: &Result<Written, SendError>) {
        for hook in self.0.iter().rev() {
            // It runs where all records of the partition get their results, which must not depend on it.
            if catch_unwind(AssertUnwindSafe(|| hook.after_send(result))).is_err() {
                error!(target: trace::PRODUCE, "an interceptor panicked in after_send");
            }
        }
    }

    /// # Errors
    /// [`ErrorKind::Invalid`], from the first hook that refuses.
    #[inline]
    pub(crate) fn after_receive(&self, record: &mut ConsumedRecord) -> Result<Received> {
        for hook in self.0.iter().rev() {
            match hook.after_receive(record) {
                Ok(Received::Deliver) => {}
                Ok(Received::Skip) => return Ok(Received::Skip),
                Err(cause) => {
                    let error = refused("after it was received", cause)
                        .at(&record.topic, record.partition)
                        .with_offset(record.offset);
                    return Err(error.with_record(record.clone()));
                }
            }
        }
        Ok(Received::Deliver)
    }
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} hooks", self.0.len())
    }
}

fn refused(when: &str, cause: HandlerError) -> Error {
    let text = with_causes(&*cause);
    let message = format!("an interceptor refused the record {when}: {text}");
    Error::new(Code::Intercepted, message).with_boxed_source(cause)
}
