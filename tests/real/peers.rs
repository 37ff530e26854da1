//! Calls of a broker that speaks another protocol version.

use anyhow::{Context, Result, ensure};
use futures::stream;
use qute_e2e::cluster::Cluster;
use qute_proto::internal::peer_client::PeerClient;
use qute_proto::internal::{BrokerAddress, JoinRequest, PeerHello, PeerMessage, ProbeRequest};
use qute_proto::v1::ErrorCode;
use tokio::runtime::Runtime;

use crate::bins;

/// Brokers of a later release may call this one while it is upgraded.
#[test]
fn peer_without_a_common_protocol_version_is_refused_with_a_code_of_its_own() -> Result<()> {
    let runtime = Runtime::new()?;
    let cluster = Cluster::start(&bins(), 1)?;
    let address = cluster.nodes[0].address();
    let refusals = runtime.block_on(async {
        let mut client = PeerClient::connect(format!("http://{address}")).await?;
        let own = client.probe(ProbeRequest::default()).await?.into_inner();
        let newer = PeerHello {
            broker_id: 77,
            boot: 1,
            process_id: 1,
            oldest_protocol_version: 1000,
            newest_protocol_version: 1001,
            cluster_id: own.hello.context("no hello")?.cluster_id,
            ..PeerHello::default()
        };
        let probe = ProbeRequest {
            hello: Some(newer.clone()),
            ..ProbeRequest::default()
        };
        let probed = client.probe(probe).await?.into_inner().error;
        let join = JoinRequest {
            hello: Some(newer.clone()),
            broker: Some(BrokerAddress {
                broker_id: 77,
                boot: 1,
                process_id: 1,
                peer_address: "127.0.0.1:1".to_owned(),
                ..BrokerAddress::default()
            }),
        };
        let joined = client.join(join).await?.into_inner().error;
        let first = PeerMessage {
            hello: Some(newer),
            ..PeerMessage::default()
        };
        let mut answers = client.stream(stream::iter([first])).await?.into_inner();
        let streamed = answers.message().await?.context("no answer")?.refused;
        anyhow::Ok([probed, joined, streamed])
    })?;
    for refusal in refusals {
        let refusal = refusal.context("not refused")?;
        ensure!(refusal.code() == ErrorCode::ProtocolVersion, "{refusal:?}");
    }
    cluster.stop()
}
