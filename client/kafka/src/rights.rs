//! A caller's rights as Kafka's authorized operations.

use std::time::Duration;

use qute_client::raw;
use qute_proto::access::Resource;
use qute_proto::v1::Operation;
use tokio::time::timeout;

use crate::context::Context;

const ANSWER_WITHIN: Duration = Duration::from_secs(2);

const READ: i32 = 1 << 3;
const WRITE: i32 = 1 << 4;
const CREATE: i32 = 1 << 5;
const DELETE: i32 = 1 << 6;
const ALTER: i32 = 1 << 7;
const DESCRIBE: i32 = 1 << 8;
const CLUSTER_ACTION: i32 = 1 << 9;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const ALTER_CONFIGS: i32 = 1 << 11;
const IDEMPOTENT_WRITE: i32 = 1 << 12;

/// Kafka's bit field for each resource. It is empty where the brokers do not tell, because some clients fail on the value for unknown.
pub(crate) async fn authorized_operations(cx: &Context, resources: &[Resource<'_>]) -> Vec<i32> {
    let mut allowed = vec![u32::MAX; resources.len()];
    if cx.config().has_logins() {
        let asked = timeout(
            ANSWER_WITHIN,
            raw::allowed_operations(cx.client(), resources),
        )
        .await;
        allowed = asked.ok().and_then(Result::ok).unwrap_or_default();
        allowed.resize(resources.len(), 0);
    }
    let pairs = resources.iter().zip(allowed);
    pairs
        .map(|(resource, allowed)| translate(*resource, allowed))
        .collect()
}

fn translate(resource: Resource<'_>, allowed: u32) -> i32 {
    let given = |operation: Operation, bits| match allowed & (1 << (operation as u32)) {
        0 => 0,
        _ => bits,
    };
    let describing = given(Operation::Describe, DESCRIBE | DESCRIBE_CONFIGS);
    let common = describing | given(Operation::Read, READ) | given(Operation::Delete, DELETE);
    match resource {
        Resource::Topic(_) => {
            common
                | given(Operation::Write, WRITE)
                | given(Operation::Create, CREATE)
                | given(Operation::Alter, ALTER | ALTER_CONFIGS)
        }
        Resource::Group(_) => common | given(Operation::Alter, ALTER_CONFIGS),
        Resource::Cluster => {
            let all = CREATE | ALTER | ALTER_CONFIGS | CLUSTER_ACTION | IDEMPOTENT_WRITE;
            describing | given(Operation::Alter, all)
        }
    }
}
