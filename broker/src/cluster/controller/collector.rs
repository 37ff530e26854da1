//! Asks brokers for their reports.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use qute_proto::ids::BrokerId;
use qute_proto::internal::{ReportRequest, ReportResponse};

use crate::cluster::calls::Calls;
use crate::cluster::metadata::view::ClusterView;
use crate::directory::addresses::Addresses;

/// Makes the report of this broker, which needs no call.
pub type LocalReport = Box<dyn Fn(ReportRequest) -> ReportResponse + Send + Sync>;

pub struct ReportCollector {
    pub own: BrokerId,
    pub local: LocalReport,
    pub calls: Arc<Calls>,
    pub addresses: Arc<Addresses>,
}

impl ReportCollector {
    /// The reports of those of these brokers that answer in time.
    pub(super) async fn collect(
        &self,
        view: &ClusterView,
        brokers: &[BrokerId],
        request: ReportRequest,
        deadline: Duration,
    ) -> Vec<(BrokerId, ReportResponse)> {
        let ask = |broker: BrokerId| async move {
            if broker == self.own {
                return Some((broker, (self.local)(request)));
            }
            let address = match self.addresses.get(broker) {
                Some(known) => known.peer_address,
                None => view.brokers.get(&broker)?.peer_address.clone(),
            };
            match self.calls.report(&address, request, deadline).await {
                Ok(report) => Some((broker, report)),
                Err(error) => {
                    tracing::debug!(%broker, %error, "a broker did not report");
                    None
                }
            }
        };
        let answers = join_all(brokers.iter().copied().map(ask)).await;
        answers.into_iter().flatten().collect()
    }
}
