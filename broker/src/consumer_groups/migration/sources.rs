//! Lists, fetches and removes misplaced groups at the leader of their source, which may be this broker.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::collections::HashMap;
use qute_proto::internal::MisplacedGroupRequest;
use qute_proto::internal::misplaced_groups_client::MisplacedGroupsClient;
use qute_proto::partition::partition_of;
use qute_proto::v1::{self, groups_client::GroupsClient};
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use super::Error;
use crate::cluster::Cluster;
use crate::consumer_groups::Coordinators;
use crate::consumer_groups::replica::partition_id;

/// Makes `ListGroups` return the misplaced groups, which it otherwise hides. f1082da ignores the header and lists
/// all groups, so one call works with both releases.
pub const LIST_MISPLACED_HEADER: &str = "qute-misplaced-groups";

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct SourceClient {
    cluster: Cluster,
    coordinators: Coordinators,
    /// By address. A call that fails drops its channel, so that the next one resolves the name again.
    channels: Mutex<HashMap<String, Channel>>,
}

impl SourceClient {
    pub(super) fn new(cluster: Cluster, coordinators: Coordinators) -> Self {
        Self {
            cluster,
            coordinators,
            channels: Mutex::default(),
        }
    }

    /// The names of the misplaced groups, confirmed by a ReadIndex round.
    pub(super) async fn list(&self, source: u32) -> Result<BTreeSet<String>, Error> {
        let partitions = self.cluster.view().groups_partitions;
        let is_misplaced = |name: &str| partition_of(name.as_bytes(), partitions) != source;
        if let Some(local) = self.coordinators.running(source) {
            local.confirm().await?;
            return Ok(local.read(|groups| {
                let names = groups.iter_after("").map(|(name, _)| &**name);
                names
                    .filter(|it| is_misplaced(it))
                    .map(str::to_owned)
                    .collect()
            }));
        }
        let mut names = BTreeSet::new();
        loop {
            let mut request = Request::new(v1::ListGroupsRequest {
                partition: source,
                after: names.last().cloned().unwrap_or_default(),
                limit: 0,
            });
            request
                .metadata_mut()
                .insert(LIST_MISPLACED_HEADER, MetadataValue::from_static("1"));
            let list = |channel| async { GroupsClient::new(channel).list_groups(request).await };
            let page = self.call(source, list).await?;
            page.error.map_or(Ok(()), Err)?;
            names.extend(page.groups.into_iter().map(|it| it.group));
            if !page.more {
                names.retain(|it| is_misplaced(it));
                return Ok(names);
            }
        }
    }

    /// The next page of a group's offsets. The last one is empty.
    pub(super) async fn fetch(
        &self,
        source: u32,
        group: &str,
        after: Option<v1::CommittedOffset>,
    ) -> Result<Vec<v1::CommittedOffset>, Error> {
        if let Some(local) = self.coordinators.running(source) {
            return Ok(local.fetch_misplaced(group, after.as_ref()).await?);
        }
        let request = self.request(group, after);
        let fetch = |channel| async { MisplacedGroupsClient::new(channel).fetch(request).await };
        let page = self.call(source, fetch).await?;
        Ok(page.error.map_or(Ok(page.offsets), Err)?)
    }

    pub(super) async fn remove(&self, source: u32, group: &str) -> Result<(), Error> {
        if let Some(local) = self.coordinators.running(source) {
            return Ok(local.remove_misplaced(group).await?);
        }
        let request = self.request(group, None);
        let remove = |channel| async { MisplacedGroupsClient::new(channel).remove(request).await };
        Ok(self.call(source, remove).await?.error.map_or(Ok(()), Err)?)
    }

    fn request(&self, group: &str, after: Option<v1::CommittedOffset>) -> MisplacedGroupRequest {
        MisplacedGroupRequest {
            hello: Some(self.cluster.peers().hello()),
            group: group.to_owned(),
            after,
        }
    }

    async fn call<T, F>(&self, source: u32, call: impl FnOnce(Channel) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let address = self.leader_address(source);
        let address =
            address.ok_or_else(|| Error::Unreachable("it has no reachable leader".to_owned()))?;
        let reason = match tokio::time::timeout(CALL_TIMEOUT, call(self.channel(&address)?)).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                return Err(Error::OlderRelease);
            }
            Ok(Err(status)) => status.message().to_owned(),
            Err(elapsed) => elapsed.to_string(),
        };
        self.channels.lock().remove(&address);
        Err(Error::Unreachable(format!("{address}: {reason}")))
    }

    fn leader_address(&self, source: u32) -> Option<String> {
        let directory = self.cluster.directory();
        let leader = directory.leaders.get(partition_id(source))?.broker?;
        let address = directory.addresses.get(leader)?.peer_address;
        // `ListGroups` names no cluster, and the address of a broker that is gone may belong to another one.
        self.cluster.peers().is_connected(leader).then_some(address)
    }

    fn channel(&self, address: &str) -> Result<Channel, Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| Error::Unreachable(format!("{address}: {error}")))?
            .executor(qute_env::task::Executor);
        let connect = || {
            endpoint.connect_with_connector_lazy(qute_raft::connector(self.cluster.peers().dial()))
        };
        let mut channels = self.channels.lock();
        Ok(channels
            .entry(address.to_owned())
            .or_insert_with(connect)
            .clone())
    }
}
