//! Asks the brokers what a client may do, without doing it.

use qute_proto::access::Resource;
use qute_proto::v1;

use super::metadata::ask;
use crate::client::Client;
use crate::error::Result;

/// Brokers answer for so many resources at once.
const RESOURCES_MAX: usize = 1000;

/// The allowed operations on each resource, with one bit for each value of [`v1::Operation`]. The list ends early if a broker is too
/// old to tell.
pub async fn allowed_operations(client: &Client, resources: &[Resource<'_>]) -> Result<Vec<u32>> {
    let mut allowed = Vec::with_capacity(resources.len());
    for part in resources.chunks(RESOURCES_MAX) {
        let request = v1::MetadataRequest {
            selected: true,
            rights_of: part.iter().map(text_of).collect(),
            ..Default::default()
        };
        let rights = ask(client, request).await?.rights;
        if rights.len() != part.len() {
            break;
        }
        allowed.extend(rights);
    }
    Ok(allowed)
}

fn text_of(resource: &Resource<'_>) -> String {
    match resource {
        Resource::Topic(name) => format!("topic:{name}"),
        Resource::Group(name) => format!("group:{name}"),
        Resource::Cluster => "cluster".to_owned(),
    }
}

/// Is denied and audited as a write to the topic would be. It succeeds if the broker is too old to tell.
pub async fn check_write(client: &Client, topic: &str) -> Result<()> {
    let request = v1::MetadataRequest {
        selected: true,
        check_write: topic.to_owned(),
        ..Default::default()
    };
    ask(client, request).await.map(drop)
}
