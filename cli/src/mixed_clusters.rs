//! A bootstrap list that leads to brokers of more than one cluster.

use std::collections::BTreeMap;

use futures::future::join_all;
use qute_client::Client;

use crate::exit::CommandError;
use crate::target::Target;

/// Addresses that answer, by whether they belong to the cluster that most of them do.
pub(crate) struct MixedClusters {
    pub(crate) minority: String,
    majority: String,
}

impl MixedClusters {
    /// Asks every address. This needs no ACL, which the other cluster would not have.
    pub(crate) async fn find(client: &Client, target: &Target) -> Option<Self> {
        let addresses = target.bootstrap.addresses();
        let greetings = join_all(addresses.iter().map(|it| client.greeting(Some(it)))).await;
        let mut clusters: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for (address, greeting) in addresses.iter().zip(greetings) {
            let cluster = match greeting {
                Ok(greeting) if greeting.cluster_id.is_some() => greeting.cluster_id,
                // The client keeps to the cluster that has answered first, and does not learn the other's id.
                Err(error) if error.code() == "wrong_cluster" => None,
                _ => continue,
            };
            let key = cluster.map(|id| id.to_string());
            clusters.entry(key).or_default().push(address);
        }
        let mut clusters = Vec::from_iter(clusters.into_values());
        clusters.sort_by_key(Vec::len);
        let majority = clusters.pop()?.join(", ");
        let minority = clusters.concat().join(", ");
        (!minority.is_empty()).then_some(Self { minority, majority })
    }

    pub(crate) fn message(&self) -> String {
        let Self { minority, majority } = self;
        format!("{minority} belongs to another cluster than {majority}")
    }

    pub(crate) fn error(&self, target: &Target) -> CommandError {
        CommandError::error(self.message()).hint(advice(target))
    }
}

pub(crate) fn advice(target: &Target) -> String {
    format!(
        "name brokers of one cluster only; the list comes from {}. {FOUNDED_BY_MISTAKE}",
        target.source
    )
}

pub(crate) const FOUNDED_BY_MISTAKE: &str =
    "If a broker has founded a cluster by mistake, see \"Forming a cluster\" in docs/OPERATIONS.md";
