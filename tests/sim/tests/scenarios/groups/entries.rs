//! The entries of a group through an upgrade, a new member, a new coordinator and a reset.
//! The same upgrade allows topic names that begin with two underscores.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_client::TopicSpec;
use qute_client::group::{ResetPlan, ResetTo};
use qute_client::raw::{self, Code, Entries, Membership, MembershipConfig};

use crate::harness::*;
use crate::recovery::set_feature_level_max;

const BEATS: &str = "__debezium-heartbeat.db";

#[test]
fn entries_need_level_5_outlast_member_and_brokers_and_are_voided_by_a_reset() -> Result<()> {
    scenario(async |world| {
        set_feature_level_max("4");
        let cluster = Cluster::prepare(&world, 3);
        cluster.start_all().await?;
        let client = cluster.client().await?;
        let group = raw::Group::new(&client, "g");
        ensure!(group.entries().await?.is_none());
        let refused = client
            .create_topic(TopicSpec::new(BEATS))
            .await
            .err()
            .context("created")?;
        ensure!(raw::code(&refused) == Code::InvalidTopicName, "{refused}");
        cluster.stop().await?;
        set_feature_level_max("");
        cluster.start_all().await?;
        poll::until("level 5", LONG, async || {
            cluster.run("cluster finalize").await?;
            Ok(group.entries().await?)
        })
        .await?;
        cluster.create_topic(BEATS, 1, 1).await?;
        ensure!(
            client
                .list_topics()
                .await?
                .iter()
                .any(|it| it.name == BEATS)
        );

        let config = MembershipConfig {
            group: "g".to_owned(),
            instance: "lock".to_owned(),
            client: "test".to_owned(),
            assignor: raw::KAFKA_ASSIGNOR.to_owned(),
            session_timeout: Duration::from_secs(30),
        };
        let first = Membership::start(&client, config.clone());
        let tenure = first.joined().await?;
        first.load(&client, tenure).await?;
        let mut entries = Entries {
            header: "header".into(),
            reservation: Duration::from_secs(600),
            ..Entries::default()
        };
        for (key, length) in [("large", Entries::BYTES_MAX - 300), ("small", 1)] {
            entries
                .values
                .insert(key.to_owned(), vec![7_u8; length].into());
            first.store(&client, tenure, &entries).await?;
        }
        first.leave().await;
        cluster.stop().await?;
        cluster.start_all().await?;
        let refused = client.groups().delete("g").await.err().context("deleted")?;
        ensure!(raw::code(&refused) == Code::GroupNotEmpty, "{refused}");
        ensure!(raw::list_groups(&client).await?[0].is_reserved);

        let second = Membership::start(&client, config);
        let tenure = second.joined().await?;
        ensure!(
            second
                .load(&client, tenure)
                .await?
                .is_some_and(|it| it.entries == entries)
        );
        let plan = ResetPlan::new(ResetTo::End).topic(BEATS);
        client
            .groups()
            .reset("g", plan)
            .await?
            .force()
            .execute()
            .await?;
        let next = poll::until("the next tenure", LONG, async || {
            Ok(second.tenure().filter(|it| *it != tenure))
        })
        .await?;
        ensure!(second.store(&client, tenure, &entries).await.is_err());
        entries.values.clear();
        ensure!(
            second
                .load(&client, next)
                .await?
                .is_some_and(|it| it.was_voided && it.entries == entries)
        );
        second.leave().await;
        client.groups().delete("g").await?;
        cluster.stop().await
    })
}
