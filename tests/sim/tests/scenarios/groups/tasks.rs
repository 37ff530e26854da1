//! Tasks through an upgrade, a new coordinator and the deletion of a table.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_client::raw::tasks::{self, Kind, Outcome, Report};
use qute_proto::topic::COMPACT_GROUP;

use crate::harness::*;
use crate::recovery::set_feature_level_max;

#[test]
fn task_needs_level_5_outlasts_its_coordinator_and_goes_with_its_table() -> Result<()> {
    scenario(async |world| {
        set_feature_level_max("4");
        let cluster = Cluster::prepare(&world, 3);
        cluster.set("group_offsets_retention_ms", "2000");
        cluster.start_all().await?;
        cluster.create_topic("t", 1, 1).await?;
        let client = cluster.client().await?;
        let table = Report {
            topic_id: Some(cluster.describe_topic("t").await?.id),
            ..Report::new(Kind::Compact, "t", "test", Duration::from_secs(3))
        };
        let report = async || {
            let reports = [table.with(Outcome::Succeeded)];
            tasks::report(&client, COMPACT_GROUP, &reports).await
        };
        // S25
        let refused = report().await.err().context("recorded at level 4")?;
        ensure!(refused.message().contains("feature level 5"), "{refused}");
        ensure!(tasks::list(&client).await.complete()?.is_empty());

        cluster.stop().await?;
        set_feature_level_max("");
        cluster.start_all().await?;
        poll::until_true("level 5", LONG, async || {
            cluster.run("cluster finalize").await?;
            Ok(report().await?[0].is_ok())
        })
        .await?;

        let says_late =
            |it: &Machine| it.metric("qute_task_late", &[("task", "compact/t")]) == Some(1.0);
        let exporter = || cluster.machines.iter().position(says_late);
        let first = poll::until("the late task", LONG, async || Ok(exporter())).await?;
        cluster.machines[first].kill();
        poll::until("the next coordinator", LONG, async || Ok(exporter())).await?;
        let listed = tasks::list(&client).await.complete()?;
        ensure!(
            listed[0].is_late && listed[0].runner.starts_with("test at "),
            "{listed:?}"
        );

        cluster.start_some(first..first + 1).await?;
        cluster.run("topic delete t").await?;
        poll::until_true("the task to go", LONG, async || {
            Ok(tasks::list(&client).await.complete()?.is_empty())
        })
        .await?;
        ensure!(report().await?[0].is_err());
        cluster.stop().await
    })
}
