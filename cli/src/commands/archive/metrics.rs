//! The series of an archiver, in `qute archive` and in an agent. A gauge whose value is unknown has no series.

use qute_metrics::Scrape;
use qute_metrics::archiver::*;
use qute_operations::archive::{Archiving, Options, Status};

pub(crate) fn add(scrape: &mut Scrape, options: &Options, archiver: &Archiving) {
    let status = archiver.status();
    add_rounds(scrape, options, &status);
    if let Some(records) = archiver.pending_records() {
        scrape.add(&PENDING, [], records);
    }
    scrape.add(&RECORDS, [], status.records);
    scrape.add(&BYTES, [], status.bytes);
    scrape.add(&OBJECTS, [], status.objects);
    scrape.add(&LOST, [], status.lost_records);
    scrape.add(&FAILURES, [], status.failures);
    scrape.add(&REQUESTS, [], status.requests);
    // An outage of the whole archive is blamed on no topic, and must not read as if all of them were archived.
    if status.failing_topics > 0 || !archiver.has_outage() {
        scrape.add(&FAILING_TOPICS, [], status.failing_topics);
    }
    for it in archiver.failing() {
        scrape.add(&TOPIC_FAILING, [it.topic.as_str()], it.since_ms / 1000);
    }
}

/// The series by which an alert tells that rounds are missing.
pub(crate) fn add_rounds(scrape: &mut Scrape, options: &Options, status: &Status) {
    let seconds = |time_ms: Option<u64>| time_ms.unwrap_or(0) / 1000;
    scrape.add(&COMPLETE, [], seconds(status.complete_ms));
    if options.backup {
        scrape.add(&BACKUP, [], seconds(status.backup_ms));
    }
    scrape.add(&INTERVAL, [], options.every.as_secs_f64());
}
