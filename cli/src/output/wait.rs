//! Why a partition is not read yet, as `qute consume` and `qute group` print it.

use qute_client::SourceWait;
use serde::Serialize;

/// What an added partition waits for.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Wait {
    /// Its source, in the same topic.
    pub partition: u32,
    /// The offset that the source has to reach; null while the topic is growing.
    pub barrier: Option<u64>,
}

impl From<SourceWait> for Wait {
    fn from(wait: SourceWait) -> Self {
        Self {
            partition: wait.source,
            barrier: wait.barrier,
        }
    }
}

impl Wait {
    /// What follows "waits".
    pub fn describe(self, topic: &str) -> String {
        match self.barrier {
            Some(barrier) => format!(
                "until {topic}/{} is done up to offset {barrier}",
                self.partition
            ),
            None => format!(
                "until the leader of {topic}/{} sets the barrier",
                self.partition
            ),
        }
    }
}
