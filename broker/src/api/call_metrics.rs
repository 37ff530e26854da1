//! The latency and the errors of each call.

use qute_metrics::broker::{CALL_DURATION_SECONDS, CALL_ERRORS};
use qute_proto::v1;

use super::outcome::Cause;

/// The series of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CallMetrics {
    /// The service without its package, and the method.
    label: &'static str,
}

impl CallMetrics {
    pub(super) const PRODUCE: Self = Self {
        label: "Log/Produce",
    };
    pub(super) const FETCH: Self = Self { label: "Log/Fetch" };
    pub(super) const SESSION: Self = Self {
        label: "Groups/Session",
    };

    /// It waits for work, and is cancelled when its worker stops: neither says anything about the broker.
    pub(super) const AWAIT_LOANS: Self = Self {
        label: "Groups/AwaitLoans",
    };

    pub(super) fn of(path: &'static str) -> Self {
        let label = path.rsplit_once('.').map_or(path, |(_, label)| label);
        Self { label }
    }

    /// Makes its series exist.
    pub(super) fn register(self) {
        drop(self.duration());
        for cause in [Cause::Request, Cause::Denied, Cause::Routing, Cause::Server] {
            drop(self.errors(cause));
        }
    }

    /// Whether the stream measures each of its items. Its opening would distort that.
    pub(super) fn is_measured_by_item(self) -> bool {
        self == Self::PRODUCE || self == Self::FETCH
    }

    pub(super) fn duration(self) -> metrics::Histogram {
        CALL_DURATION_SECONDS.with([self.label])
    }

    pub(super) fn errors(self, cause: Cause) -> metrics::Counter {
        let cause = match cause {
            Cause::Request => "request",
            Cause::Denied => "denied",
            Cause::Routing => "routing",
            Cause::Server | Cause::Unknown => "server",
        };
        CALL_ERRORS.with([self.label, cause])
    }

    /// Counts a failed item of a stream.
    pub(super) fn count(self, error: &v1::Error) {
        self.errors(Cause::of(error.code())).increment(1);
    }
}
