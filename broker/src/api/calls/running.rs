//! A call between its admission and its response.

use tokio::time::Instant;

use crate::api::call_metrics::CallMetrics;
use crate::api::outcome::{Cause, Failure};

/// Reports the call when it is dropped. Without a response, its caller has cancelled it or its timeout has passed.
pub(super) struct RunningCall {
    metrics: CallMetrics,
    began: Instant,
    /// `None`: it has no response.
    result: Option<Result<(), Failure>>,
}

impl RunningCall {
    pub(super) fn begin(path: &'static str) -> Self {
        Self {
            metrics: CallMetrics::of(path),
            began: Instant::now(),
            result: None,
        }
    }

    pub(super) fn end<B>(mut self, response: &hyper::Response<B>) {
        self.result = Some(Failure::of_response(response).map_or(Ok(()), Err));
    }
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        let result = self.result.take().unwrap_or_else(|| {
            Err(Failure {
                cause: Cause::Unknown,
                message: "the caller did not wait for the result".to_owned(),
            })
        });
        if !self.metrics.is_measured_by_item() {
            self.metrics.duration().record(self.began.elapsed());
        }
        if let Err(failure) = &result {
            self.metrics.errors(failure.cause).increment(1);
        }
    }
}
