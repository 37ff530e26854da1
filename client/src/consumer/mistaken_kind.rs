//! Warnings for a group that may be meant as a queue, and the reverse. Both are allowed, and easy to do by mistake.

use std::sync::Arc;
use std::time::Duration;

use qute_proto::v1;
use tracing::warn;

use crate::client::Shared;
use crate::record::ConsumedRecord;
use crate::routing::Destination;
use crate::{env, trace};

/// A worker waits no longer for the sake of a warning.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Warns of the first record that a group gets before its due time.
pub(super) struct DueWarning {
    /// `None` once it has warned, and where no warning is wanted.
    pub(super) group: Option<Arc<str>>,
}

impl DueWarning {
    #[inline]
    pub(super) fn check(&mut self, record: &ConsumedRecord) {
        if self.group.is_some() && !record.headers.is_empty() {
            self.check_headers(record);
        }
    }

    fn check_headers(&mut self, record: &ConsumedRecord) {
        if record
            .due_ms()
            .is_some_and(|due_ms| due_ms > env::unix_ms())
            && let Some(group) = self.group.take()
        {
            warn!(
                target: trace::GROUP, group = &*group, topic = &*record.topic, partition = record.partition, offset = record.offset,
                "the group gets a delayed record before it is due: only a queue (`qute work -q`) waits for due times"
            );
        }
    }
}

/// Whether ordinary members have used the group. One that only a reset has prepared has no generation yet.
pub(super) async fn had_consumers(shared: &Shared, group: &str) -> bool {
    let request = v1::DescribeGroupRequest {
        group: group.to_owned(),
    };
    let coordinator = Destination::Coordinator(group.into());
    let deadline = env::deadline(DESCRIBE_TIMEOUT);
    let described = shared.routing.ask(&coordinator, deadline, request).await;
    let listing = described.ok().and_then(|it| it.group);
    listing.is_some_and(|it| it.queue.is_none() && it.generation > 0)
}

pub(super) fn warn_of_new_queue(group: &str) {
    warn!(
        target: trace::GROUP, group,
        "this worker has turned an ordinary group into a queue, which keeps no order and refuses the group's consumers. To undo that, \
         stop the workers, save `qute group lag GROUP --output raw` to a file, delete the group, and run \
         `qute group reset GROUP --from-file FILE --execute`"
    );
}
