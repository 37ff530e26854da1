//! The metrics of the whole process: brokers that are embedded in one share them.

use std::sync::OnceLock;

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use qute_metrics::broker::*;

const CALL_BUCKETS_SECONDS: &[f64] = &[
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// The process's recorder. The first call installs it.
///
/// # Errors
/// Another recorder has been installed by the program that embeds the broker.
pub fn recorder() -> Result<PrometheusHandle, String> {
    static HANDLE: OnceLock<Result<PrometheusHandle, String>> = OnceLock::new();
    let install = || {
        let calls = Matcher::Full(CALL_DURATION_SECONDS.declaration.name.to_owned());
        let builder =
            PrometheusBuilder::new().set_buckets_for_metric(calls, CALL_BUCKETS_SECONDS)?;
        builder.install_recorder()
    };
    let handle = HANDLE.get_or_init(|| install().map_err(|error| error.to_string()));
    handle.clone()
}
