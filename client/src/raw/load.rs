//! What a broker reports of its load and its recoveries, beside its status.

use qute_proto::ids::BrokerId;
use qute_proto::v1;

use crate::admin::BrokerStatus;
use crate::client::Client;
use crate::error::Result;

/// Each part is `None` if the broker's release does not report it.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct BrokerLoad {
    /// Its recent fsyncs and writes.
    pub disk: Option<v1::DiskLoad>,
    /// The memory that its replicas use for producers.
    pub producers: Option<v1::ProducerMemory>,
    /// The brokers that a forced recovery of it has given up.
    pub given_up: Option<Vec<BrokerId>>,
    /// The programs that have announced themselves to it.
    pub services: Vec<v1::ConnectedService>,
    /// The CA or intermediate certificate that ends before its own.
    pub expiring_issuer: Option<String>,
}

/// As [`Client::broker_status`], with the load from the same answer.
///
/// # Errors
/// As [`Client::broker_status`].
pub async fn broker_load(client: &Client, address: &str) -> Result<(BrokerStatus, BrokerLoad)> {
    let (status, rest) = client.admin().broker_report(address).await?;
    let given_up = rest
        .given_up
        .map(|it| it.broker_ids.into_iter().map(BrokerId).collect());
    let load = BrokerLoad {
        disk: rest.disk_load,
        producers: rest.producer_memory,
        given_up,
        services: rest.services,
        expiring_issuer: Some(rest.expiring_issuer).filter(|it| !it.is_empty()),
    };
    Ok((status, load))
}
