//! The commands that record and forget tasks. Their callers check the feature level (S25).

use qute_proto::internal::RecordTasks;
use qute_proto::internal::groups_command::Command;
use qute_proto::v1;

use super::partition::Coordinator;

impl Coordinator {
    /// Records reports, and returns the result of each one. If the group does not exist, a task creates it.
    ///
    /// # Errors
    /// Those of [`Coordinator::command`] if all were refused; `GROUP_LIMIT`.
    pub async fn record_tasks(
        &self,
        group: String,
        reports: Vec<v1::TaskReport>,
    ) -> Result<Vec<v1::TaskResult>, v1::Error> {
        if reports.is_empty() {
            return Ok(Vec::new());
        }
        self.check_group(&group)?;
        let command = Command::RecordTasks(RecordTasks {
            group,
            reports,
            now_ms: self.now_ms(),
        });
        let results = self.command(command).await?.offsets.into_iter();
        Ok(results
            .map(|it| v1::TaskResult { error: it.error })
            .collect())
    }

    /// Removes a task, and returns whether it existed.
    ///
    /// # Errors
    /// Those of [`Coordinator::command`].
    pub async fn forget_task(&self, request: v1::ForgetTaskRequest) -> Result<bool, v1::Error> {
        let reply = self.command(Command::ForgetTask(request)).await?;
        Ok(reply.changed > 0)
    }
}
