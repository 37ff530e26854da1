//! The calls about tasks, without rights and feature levels.

use qute_proto::internal::RecordTasks;

use super::*;

impl Endpoint {
    pub(super) async fn record_tasks(
        &self,
        request: &v1::ReportTasksRequest,
    ) -> Result<Response<v1::ReportTasksResponse>, Status> {
        let refused = |error| v1::ReportTasksResponse {
            error: Some(error),
            ..Default::default()
        };
        let done = |state: &mut State| {
            let results = state.apply(Command::RecordTasks(RecordTasks {
                group: request.group.clone(),
                reports: request.reports.clone(),
                now_ms: env::unix_ms(),
            }))?;
            let results = results
                .into_iter()
                .map(|it| v1::TaskResult { error: it.error });
            Ok(v1::ReportTasksResponse {
                results: results.collect(),
                error: None,
            })
        };
        self.group_call(&request.group, refused, done).await
    }

    pub(super) fn page_of_tasks(&self, request: &v1::ListTasksRequest) -> v1::ListTasksResponse {
        let state = self.fake.state.lock();
        let partition = request.partition as usize;
        if let Err(error) = state.leads(self.broker, partition) {
            return v1::ListTasksResponse {
                error: Some(error),
                ..Default::default()
            };
        }
        let is_here = |group: &str, _: &str| state.groups_partition(group) == partition;
        let script = &state.groups;
        script
            .groups
            .list_tasks(request, script.page, env::unix_ms(), &is_here)
    }

    pub(super) async fn remove_task(
        &self,
        request: &v1::ForgetTaskRequest,
    ) -> Result<Response<v1::ForgetTaskResponse>, Status> {
        let refused = |error| v1::ForgetTaskResponse {
            error: Some(error),
            existed: false,
        };
        let done = |state: &mut State| {
            let reply = state.reply_to(Command::ForgetTask(request.clone()))?;
            Ok(v1::ForgetTaskResponse {
                error: None,
                existed: reply.changed > 0,
            })
        };
        self.group_call(&request.group, refused, done).await
    }
}
