//! A call between its admission and its response.

use tokio::time::Instant;

use crate::api::call_metrics::CallMetrics;
use crate::api::outcome::{Cause, Failure};
use crate::api::rights::Rights;

/// Reports the call when it is dropped. Without a response, its caller has cancelled it or its timeout has passed.
pub(super) struct RunningCall {
    metrics: CallMetrics,
    began: Instant,
    rights: Option<Rights>,
    /// `None`: it has no response.
    result: Option<Result<(), Failure>>,
}

impl RunningCall {
    pub(super) fn begin(path: &'static str) -> Self {
        Self {
            metrics: CallMetrics::of(path),
            began: Instant::now(),
            rights: None,
            result: None,
        }
    }

    /// The change that is allowed by these rights goes to the audit log, with the result of the call.
    pub(super) fn audit(&mut self, rights: Rights) {
        self.rights = Some(rights);
    }

    pub(super) fn end<B>(mut self, response: &hyper::Response<B>) {
        self.result = Some(Failure::of_response(response).map_or(Ok(()), Err));
    }
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        let is_long_poll = self.metrics == CallMetrics::AWAIT_LOANS;
        if is_long_poll && self.result.is_none() {
            return;
        }
        let result = self.result.take().unwrap_or_else(|| {
            Err(Failure {
                cause: Cause::Unknown,
                message: "the caller did not wait for the result".to_owned(),
            })
        });
        if !self.metrics.is_measured_by_item() && !is_long_poll {
            self.metrics.duration().record(self.began.elapsed());
        }
        if let Err(failure) = &result {
            self.metrics.errors(failure.cause).increment(1);
        }
        if let Some(rights) = &self.rights {
            rights.audit_change(result);
        }
    }
}
