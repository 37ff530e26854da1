//! How one broker fares, in its own words: for tools that look after a cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use qute_proto::ids::{BrokerId, ClusterId};
use qute_proto::v1;

use super::cluster::{ROUND_TIMEOUT, read};
use super::{Admin, BrokerStatus, ClockReading, ReplicaCounts, StorageSpace};
use crate::config::Bootstrap;
use crate::env;
use crate::error::{Error, Result};
use crate::net::{Address, Lane, cluster_client};
use crate::routing::Destination;

/// What a broker reports to any caller.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Greeting {
    /// The broker's cluster; `None` until it has joined one.
    pub cluster_id: Option<ClusterId>,
    /// This client's principal; `None` if it is unrestricted, or the broker does not report it.
    pub principal: Option<String>,
    /// Whether this client may call [`Admin::cluster_info`].
    pub may_describe_cluster: bool,
    /// When the broker's certificate expires, or its CA or an intermediate certificate if that is earlier.
    pub certificate_expires: Option<SystemTime>,
}

fn one_address(text: &str) -> Result<Address> {
    match text.parse::<Bootstrap>()?.addresses() {
        [one] => Ok(Address::from(one.as_str())),
        _ => Err(Error::config(format!("{text:?} names several brokers"))),
    }
}

impl Admin {
    /// Asks the broker at `address` (`host:port`), or any broker, for this client's principal. Needs no authorization; times out
    /// after 3 s.
    ///
    /// # Errors
    /// As [`Self::broker_status`].
    ///
    /// # Cancel safety
    /// Safe: the call is read-only.
    pub async fn greeting(&self, address: Option<&str>) -> Result<Greeting> {
        let deadline = env::deadline(ROUND_TIMEOUT.min(self.shared.config.call_timeout));
        let (routing, request) = (&self.shared.routing, self.hello_request());
        let hello = match address {
            Some(address) => {
                routing
                    .ask_broker(&one_address(address)?, deadline, request)
                    .await?
            }
            None => routing.ask(&Destination::Any, deadline, request).await?,
        };
        let expires = Duration::from_millis(hello.certificate_expires_ms);
        Ok(Greeting {
            cluster_id: ClusterId::from_wire(&hello.cluster_id),
            principal: Some(hello.principal).filter(|it| !it.is_empty()),
            may_describe_cluster: hello.describe_cluster_denial.is_empty(),
            certificate_expires: UNIX_EPOCH
                .checked_add(expires)
                .filter(|_| !expires.is_zero()),
        })
    }

    fn hello_request(&self) -> v1::HelloRequest {
        v1::HelloRequest {
            client: self.shared.config.client_name.clone(),
            ..v1::HelloRequest::default()
        }
    }

    /// Returns the status of the broker at `address` (`host:port`), with a timeout of 3 s. Also works while the cluster is
    /// forming, and for addresses that the cluster does not know.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Unreachable`], [`crate::ErrorKind::Timeout`],
    /// [`crate::ErrorKind::Invalid`] if the address is malformed, or the broker belongs to a different cluster than this client.
    ///
    /// # Cancel safety
    /// Safe: the call is read-only.
    pub async fn broker_status(&self, address: &str) -> Result<BrokerStatus> {
        Ok(self.broker_report(address).await?.0)
    }

    /// The status, and the parts of the same answer for which the released type has no field.
    pub(crate) async fn broker_report(
        &self,
        address: &str,
    ) -> Result<(BrokerStatus, v1::DescribeClusterResponse)> {
        let deadline = env::deadline(ROUND_TIMEOUT.min(self.shared.config.call_timeout));
        let address = one_address(address)?;
        let mut clock = (0, Duration::ZERO);
        let mut hello = v1::HelloResponse::default();
        let ask = async |channel| {
            let mut client = cluster_client(channel);
            hello = client.hello(self.hello_request()).await?.into_inner();
            if !hello.describe_cluster_denial.is_empty() {
                return Err(tonic::Status::permission_denied(
                    &hello.describe_cluster_denial,
                ));
            }
            // The connection is warm now: what is measured is one round trip and little more.
            let (sent_ms, sent) = (env::unix_ms(), env::now());
            let answer = client.describe_cluster(v1::DescribeClusterRequest {}).await;
            clock = (sent_ms, sent.elapsed());
            answer
        };
        let connections = &self.shared.connections;
        let mut response = connections
            .call(&address, Lane::Control, deadline, ask)
            .await?;
        let faults = std::mem::take(&mut response.faults);
        let (storage, replicas) = (response.storage.take(), response.replicas.take());
        let (sent_ms, round_trip) = clock;
        let rest = v1::DescribeClusterResponse {
            disk_load: response.disk_load.take(),
            producer_memory: response.producer_memory.take(),
            given_up: response.given_up.take(),
            services: std::mem::take(&mut response.services),
            expiring_issuer: std::mem::take(&mut response.expiring_issuer),
            ..Default::default()
        };
        let status = BrokerStatus {
            address: address.to_string(),
            id: BrokerId(hello.broker_id),
            name: hello.broker_name,
            version: hello.version,
            cluster_id: ClusterId::from_wire(&hello.cluster_id),
            clock: (response.time_ms != 0)
                .then(|| ClockReading::told(response.time_ms, sent_ms, round_trip)),
            round_trip,
            storage: storage.map(StorageSpace::told),
            replicas: replicas.map(ReplicaCounts::told),
            faults,
            view: read(&address, response),
        };
        Ok((status, rest))
    }
}

impl ClockReading {
    /// The broker read its clock at some moment of the round trip: half of it is the best guess, and
    /// the other half, with the millisecond that is cut off, the error.
    fn told(time_ms: u64, sent_ms: u64, round_trip: Duration) -> Self {
        let half = round_trip / 2;
        let half_ms = u64::try_from(half.as_millis()).unwrap_or(u64::MAX);
        let expected_ms = sent_ms.saturating_add(half_ms);
        let apart = i128::from(time_ms) - i128::from(expected_ms);
        Self {
            time_ms,
            ahead_ms: i64::try_from(apart).unwrap_or(if apart < 0 { i64::MIN } else { i64::MAX }),
            error_ms: half_ms.saturating_add(1),
        }
    }
}

impl StorageSpace {
    fn told(status: v1::StorageStatus) -> Self {
        Self {
            total_bytes: status.total_bytes,
            available_bytes: status.available_bytes,
            reserve_bytes: status.reserve_bytes,
        }
    }
}

impl ReplicaCounts {
    fn told(status: v1::ReplicaStatus) -> Self {
        Self {
            desired: status.desired,
            open: status.open,
            damaged: status.damaged,
            unknown: status.unknown,
            leading: status.leading,
            under_replicated: status.under_replicated,
            repaired_segments: status.repaired_segments,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_compared_with_the_middle_of_the_round_trip() {
        let read = |time_ms, sent_ms, ms| {
            let reading = ClockReading::told(time_ms, sent_ms, Duration::from_millis(ms));
            (reading.ahead_ms, reading.error_ms)
        };
        assert_eq!(read(1010, 1000, 20), (0, 11));
        assert_eq!(read(1000, 1000, 0), (0, 1));
        assert_eq!(read(900, 1000, 20), (-110, 11));
        assert_eq!(read(u64::MAX, 0, 0).0, i64::MAX);
        assert_eq!(read(1, u64::MAX, 10).0, i64::MIN);
    }
}
