//! Which brokers become a cluster, and which never do (S21).

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::{Context, Result, ensure};

use crate::harness::*;

/// The cluster id that one broker tells; `None` while it belongs to none.
async fn cluster_id(cluster: &Cluster, place: usize) -> Result<Option<String>> {
    let address = cluster
        .machines
        .get(place)
        .context("no such broker")?
        .address
        .clone();
    let output = cluster
        .qute_at(&address, ["cluster", "info", "--output", "json"])
        .await?;
    if output.code != Some(0) {
        return Ok(None);
    }
    Ok(output.json()?["cluster_id"].as_str().map(str::to_owned))
}

async fn cluster_ids(cluster: &Cluster, places: Range<usize>) -> Result<BTreeSet<Option<String>>> {
    let mut ids = BTreeSet::new();
    for place in places {
        ids.insert(cluster_id(cluster, place).await?);
    }
    Ok(ids)
}

/// Waits until all brokers tell the same cluster id and list this many brokers.
async fn wait_one_cluster(cluster: &Cluster, brokers: usize) -> Result<()> {
    poll::until_true("one cluster of all brokers", LONG, async || {
        let ids = cluster_ids(cluster, 0..cluster.machines.len()).await?;
        let alive = cluster
            .brokers()
            .await?
            .iter()
            .filter(|broker| broker["state"] == "alive")
            .count();
        Ok(ids.len() == 1 && !ids.contains(&None) && alive == brokers)
    })
    .await
}

#[test]
fn four_brokers_expecting_three_form_one_cluster() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 4);
        let all: Vec<String> = cluster
            .machines
            .iter()
            .map(|machine| machine.address.clone())
            .collect();
        for machine in &cluster.machines {
            machine.set_seeds(&all, Some(3));
        }
        cluster.start_all().await?;
        wait_one_cluster(&cluster, 4).await?;
        cluster.stop().await
    })
}

#[test]
fn four_brokers_with_different_seeds_never_make_two_clusters() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 4);
        let all: Vec<String> = cluster
            .machines
            .iter()
            .map(|machine| machine.address.clone())
            .collect();
        for (place, seeds) in [(0, &all[..3]), (1, &all[..]), (2, &all[..]), (3, &all[1..])] {
            cluster.machines[place].set_seeds(seeds, Some(3));
            cluster.machines[place].start()?;
        }
        // Who is to found it can't be agreed upon with such lists; what must not happen is that
        // three agree here and three there.
        for place in 0..4 {
            cluster.machines[place]
                .wait_says("part of a cluster")
                .await?;
        }
        let mut ids = cluster_ids(&cluster, 0..4).await?;
        ids.remove(&None);
        ensure!(ids.len() <= 1, "two clusters: {ids:?}");

        // The operator mends the lists: whatever was promised before, one cluster comes of it.
        for machine in &cluster.machines {
            machine.kill();
            machine.set_seeds(&all, Some(3));
        }
        cluster.start_all().await?;
        wait_one_cluster(&cluster, 4).await?;
        cluster.stop().await
    })
}

#[test]
fn empty_brokers_beside_an_unreachable_old_one_never_form() -> Result<()> {
    scenario(async |world| {
        // The old one: a cluster of its own with a topic, then out of reach.
        let cluster = Cluster::prepare(&world, 4);
        let all: Vec<String> = cluster
            .machines
            .iter()
            .map(|machine| machine.address.clone())
            .collect();
        cluster.machines[3].set_seeds(&[], None);
        cluster.machines[3].start()?;
        cluster.machines[3].wait_ready().await?;
        let old = cluster_id(&cluster, 3)
            .await?
            .context("the old one formed no cluster")?;
        let words = ["topic", "create", "old", "--replicas", "1"];
        cluster.qute_at(&all[3], words).await?.ok()?;
        cluster.machines[3].kill();

        for place in 0..3 {
            cluster.machines[place].set_seeds(&all, Some(3));
            cluster.machines[place].start()?;
        }
        for place in 0..3 {
            cluster.machines[place].wait_says(&all[3]).await?;
            ensure!(
                !cluster.machines[place].is_ready(),
                "formed beside an old one"
            );
            ensure!(cluster_id(&cluster, place).await?.is_none());
        }

        // Back again, it is what they join.
        cluster.start_all().await?;
        wait_one_cluster(&cluster, 4).await?;
        ensure!(
            cluster_id(&cluster, 0).await? == Some(old),
            "the empty brokers formed another cluster"
        );
        let output = cluster.qute(["topic", "list"]).await?.ok()?;
        ensure!(
            output.text().contains("old"),
            "the old topic is gone: {}",
            output.text()
        );
        cluster.stop().await
    })
}

/// S21: the brokers found a cluster with their own seeds, whoever calls them meanwhile.
#[test]
fn broker_of_another_cluster_does_not_draw_callees_into_it() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::prepare(&world, 4);
        let all: Vec<String> = cluster
            .machines
            .iter()
            .map(|machine| machine.address.clone())
            .collect();
        let (new, old) = (&all[..3], 3);
        cluster.machines[old].set_seeds(&[], None);
        cluster.machines[old].start()?;
        cluster.machines[old].wait_ready().await?;
        let old_id = cluster_id(&cluster, old).await?;
        cluster.machines[old].terminate().await?;

        // One of the three is missing, so the others wait while the old broker calls them.
        for place in 0..2 {
            cluster.machines[place].set_seeds(new, Some(3));
            cluster.machines[place].start()?;
            cluster.machines[place].wait_says(&all[2]).await?;
        }
        cluster.machines[old].set_seeds(new, None);
        cluster.machines[old].start()?;
        cluster.machines[old]
            .wait_says("belongs to no cluster yet")
            .await?;
        cluster.machines[2].set_seeds(new, Some(3));
        cluster.start_all().await?;

        let ids = cluster_ids(&cluster, 0..3).await?;
        ensure!(ids.len() == 1 && !ids.contains(&None), "{ids:?}");
        ensure!(!ids.contains(&old_id), "they joined the caller's cluster");
        cluster.stop().await
    })
}
