//! What differs between Linux and macOS: only Linux has the metrics `process_*`. On macOS, their library needs bindgen and
//! Xcode's headers to compile.

use qute_metrics::Scrape;

#[cfg(any(qute_portable, not(target_os = "linux")))]
pub(super) fn add_process(_: &mut Scrape) {}

/// Adds what the operating system reports of the process.
#[cfg(all(target_os = "linux", not(qute_portable)))]
pub(super) fn add_process(scrape: &mut Scrape) {
    use qute_metrics::broker::*;

    let process = metrics_process::collector::collect();
    if let Some(seconds) = process.cpu_seconds_total {
        scrape.add(&PROCESS_CPU_SECONDS, [], seconds);
    }
    for (metric, value) in [
        (
            &PROCESS_RESIDENT_MEMORY_BYTES,
            process.resident_memory_bytes,
        ),
        (&PROCESS_OPEN_FDS, process.open_fds),
        (&PROCESS_MAX_FDS, process.max_fds),
        (&PROCESS_THREADS, process.threads),
        (&PROCESS_START_TIME_SECONDS, process.start_time_seconds),
    ] {
        if let Some(value) = value {
            scrape.add(metric, [], value);
        }
    }
}
