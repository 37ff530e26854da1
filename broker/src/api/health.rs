//! `grpc.health.v1.Health`. The empty service name answers as `/readyz` does (S30); `liveness` serves while the process runs.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{self, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::service::{AnswerStream, service};
use crate::cluster::Cluster;

/// Anybody may ask, and a judgement looks at all replicas. So callers share one for this long.
const SHARED_FOR: Duration = Duration::from_millis(100);
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// The health service of one broker.
#[derive(Clone)]
pub struct HealthApi {
    cluster: Cluster,
    last: Arc<Mutex<Option<(ServingStatus, Instant)>>>,
    stopping: CancellationToken,
}

impl HealthApi {
    /// The tonic server. Its streams end once `stopping` is cancelled.
    #[must_use]
    pub fn server(cluster: Cluster, stopping: CancellationToken) -> HealthServer<Self> {
        HealthServer::new(Self {
            cluster,
            last: Arc::default(),
            stopping,
        })
    }

    fn status(&self, service: &str) -> Result<ServingStatus, Status> {
        match service {
            "" if self.stopping.is_cancelled() => Ok(ServingStatus::NotServing),
            "" => Ok(self.readiness()),
            "liveness" => Ok(ServingStatus::Serving),
            _ => Err(Status::not_found(
                "the services are \"\" (readiness) and \"liveness\"",
            )),
        }
    }

    fn readiness(&self) -> ServingStatus {
        let mut last = self.last.lock();
        if let Some((status, _)) = last.filter(|(_, at)| at.elapsed() < SHARED_FOR) {
            return status;
        }
        let status = match self.cluster.readiness().waits().is_empty() {
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        };
        *last = Some((status, Instant::now()));
        status
    }

    /// The next status that differs from the one that was `sent`. `None`: the broker stops.
    async fn change(&self, service: &str, sent: Option<ServingStatus>) -> Option<ServingStatus> {
        loop {
            let is_last = self.stopping.is_cancelled();
            let status = self.status(service).ok().filter(|it| Some(*it) != sent);
            if status.is_some() || is_last {
                return status;
            }
            let _ = tokio::time::timeout(WATCH_INTERVAL, self.stopping.cancelled()).await;
        }
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}

service! {
    impl health_server::Health for HealthApi {
        type WatchStream = AnswerStream<HealthCheckResponse>;
        fn check(HealthCheckRequest) -> HealthCheckResponse;
        fn watch(HealthCheckRequest) -> AnswerStream<HealthCheckResponse>;
    }
}

impl HealthApi {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let status = self.status(&request.get_ref().service)?;
        Ok(Response::new(response(status)))
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<AnswerStream<HealthCheckResponse>>, Status> {
        let service = request.into_inner().service;
        self.status(&service)?;
        let start = (self.clone(), service, None);
        let changes = futures::stream::unfold(start, |(api, service, sent)| async move {
            let status = api.change(&service, sent).await?;
            Some((Ok(response(status)), (api, service, Some(status))))
        });
        Ok(Response::new(changes.boxed()))
    }
}
