//! What the flags give to all records.

use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, SystemTime};

use qute_client::{Payload as _, Record};

use crate::args::Produce;

pub(super) struct Template {
    record: Record,
    delay: Option<Duration>,
}

impl Template {
    pub(super) fn new(args: &Produce) -> Self {
        let mut record = Record::to(&args.topic);
        record.partition = args.partition;
        record.key = args.key.as_ref().map(|key| key.as_bytes().into_bytes());
        for (name, value) in &args.headers {
            record = record.header(name, value);
        }
        if args.delay.is_none() {
            super::delay::check_headers(&record.headers, "-H");
        }
        Self {
            record,
            delay: args.delay,
        }
    }

    /// The delay counts from this call.
    pub(super) fn record(&self) -> Record {
        match self
            .delay
            .and_then(|delay| SystemTime::now().checked_add(delay))
        {
            Some(due) => self.record.clone().deliver_at(due),
            None => self.record.clone(),
        }
    }
}
