//! The topics that count among a queue's jobs only by their `retention_groups`.
//!
//! The queue has no offsets there until a worker reads them, so a command for the whole queue leaves them out.

use std::time::Duration;

use qute_client::Client;
use tokio::time::timeout;

use crate::output::say;
use crate::text::shell::quoted;

/// The command has done its work, so it does not wait long for the leaders.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Names each such topic that has jobs.
pub(crate) async fn warn(client: &Client, queue: &str) {
    let groups = client.groups();
    let asked = async { tokio::try_join!(groups.queue_status(queue), groups.offsets(queue)) };
    let Ok(Ok((status, commits))) = timeout(TIMEOUT, Box::pin(asked)).await else {
        return;
    };
    for topic in &status.unserved {
        let mut read = commits.iter().map(|it| it.partition.topic.as_deref());
        if !read.any(|it| it == Some(topic.as_str())) {
            let queue = quoted(queue);
            say(format_args!(
                "warning: this leaves out the jobs in topic {topic}, which no worker has read yet; `qute group reset {queue} --topic {topic} --to end --execute` drops them"
            ));
        }
    }
}
