//! The rotation of the key of gossip.

use std::time::Duration;

use anyhow::{Result, ensure};
use qute_client::BrokerState;
use qute_env::net::UdpSocket;

use crate::harness::*;

#[test]
fn gossip_goes_on_with_a_new_key_and_ignores_strangers() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        let client = cluster.client().await?;
        let alive = async || -> Result<bool> {
            let brokers = client.brokers().await?;
            Ok(brokers.len() == 3 && brokers.iter().all(|it| it.state == BrokerState::Alive))
        };
        poll::until_true("all brokers to be alive", LONG, alive).await?;
        let socket = cluster
            .program("stranger")
            .spawn(UdpSocket::bind((cluster.clients.ip, 7000).into()))
            .await??;
        for length in [0, 4, 20, 60, 1340, 1500] {
            let noise = [&b"QGo2"[..], &vec![0; length]].concat();
            socket
                .send_to(&noise, cluster.machines[0].address.parse()?)
                .await?;
        }
        for _ in 0..2 {
            cluster.qute(["cluster", "rotate-keys"]).await?.ok()?;
            // Longer than the old key is used, and than a silent broker counts as alive.
            let end = Instant::now() + Duration::from_secs(10);
            while Instant::now() < end {
                ensure!(alive().await?, "{:?}", cluster.brokers().await?);
                sleep(Duration::from_millis(500)).await;
            }
        }
        let dropped = cluster.machines[0].sum("qute_gossip_datagrams_dropped_total");
        ensure!(dropped >= 6.0, "{dropped}");
        let machine = &cluster.machines[1];
        ensure!(
            !machine.host.log().contains("gossip: dead"),
            "{}",
            machine.host.log()
        );
        cluster.stop().await
    })
}
