//! The controller hands over for good when its broker is drained.

use std::time::Duration;

use anyhow::{Context as _, Result};
use qute_client::Drained;
use qute_sim::{Cluster, scenario};
use tokio::time::sleep;

#[test]
fn drained_controller_does_not_get_leadership_back() -> Result<()> {
    scenario(|world| async move {
        let cluster = Cluster::new(&world, &[""; 4]);
        cluster.start_all().await?;
        cluster.ready().await?;
        let client = cluster.client().await?;
        // The preferred leader of `__cluster` leads by then, and its broker counts as stable.
        sleep(Duration::from_secs(45)).await;
        let first = client.cluster_info().await?.controller;
        let first = first.context("no controller")?;
        client.drain_broker(first, Drained::Replicas).await?;
        let mut controllers = vec![first];
        for _ in 0..60 {
            sleep(Duration::from_millis(250)).await;
            controllers.extend(client.cluster_info().await?.controller);
        }
        controllers.dedup();
        assert_eq!(controllers.len(), 2, "{controllers:?}");
        Ok(())
    })
}
