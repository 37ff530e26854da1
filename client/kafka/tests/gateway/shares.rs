//! One login wants all of a budget, and another is served.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{sleep, timeout};

use crate::connections::{until_closed, until_metric};
use crate::harness::*;

const SECOND: Duration = Duration::from_secs(1);

/// 192 KiB for requests, and 128 KiB for the answers to fetches.
fn with_little_memory() -> Setup {
    Setup {
        tls: true,
        configure: |config| config.limits.memory_bytes = 1 << 20,
        ..Setup::default()
    }
}

#[test]
fn stalled_uploads_and_unread_answers_of_one_login_delay_no_other() -> Result<()> {
    with_little_memory().run(async |rig| {
        rig.create_topic("t", 2).await?;
        let token = rig.add_user("greedy", &[("read", "topic:t")]).await?;
        let (mut other, mut uploads) = (rig.connect(0).await?, Vec::new());
        other
            .produce("t", 0, &Batch::of([vec![7; 900_000]]))
            .await?;
        let mut reader = rig.connect_as(0, &token).await?;
        for _ in 0..10 {
            reader.send(12, &requests::fetch("t", &[(0, 0)])).await?;
        }
        sleep(SECOND).await;
        for _ in 0..2 {
            let mut kafka = rig.connect_as(0, &token).await?;
            kafka
                .send_bytes(&[&[0, 0x10], &[0; 20_000][..]].concat())
                .await?;
            uploads.push(kafka);
        }
        until_metric(rig, "memory_bytes{budget=\"requests\"}", 144 << 10).await?;
        timeout(SECOND, other.produce("t", 1, &Batch::of(["a"]))).await??;
        assert_eq!(timeout(SECOND, other.fetch("t", 1, 0)).await??.len(), 1);
        Ok(())
    })
}

#[test]
fn upload_that_outlasts_a_clients_timeout_gives_way() -> Result<()> {
    let setup = Setup {
        tls: false,
        ..with_little_memory()
    };
    setup.run(async |rig| {
        rig.create_topic("t", 1).await?;
        let (mut slow, mut other) = (rig.connect(0).await?, rig.connect(0).await?);
        slow.send_bytes(&[0, 0xf0, 0, 0]).await?;
        for _ in 0..9 {
            sleep(4 * SECOND).await;
            slow.send_bytes(&vec![0; 270 << 10]).await?;
        }
        sleep(SECOND).await;
        timeout(SECOND, other.produce("t", 0, &Batch::of(["a"]))).await??;
        until_closed(rig, "slow", 1).await
    })
}

#[test]
fn listing_that_waits_for_memory_keeps_no_answer() -> Result<()> {
    let setup = Setup {
        configure: |config| config.limits.memory_bytes = 8 << 20,
        ..Setup::default()
    };
    setup.run(async |rig| {
        rig.create_topic("t", 1).await?;
        let (mut kafka, mut member) = (rig.connect(0).await?, rig.connect(0).await?);
        let join = requests::join_group("g", "", "range", vec![0; 200_000].into());
        let joined = member.call(3, &join).await?;
        let sync = requests::sync_group("g", &joined.member_id, joined.generation_id, &[]);
        check(member.call(3, &sync).await?.error_code)?;

        // While this fetch waits, its elements leave 128 KiB.
        let mut holder = rig.connect(0).await?;
        let mut fetch = requests::fetch("t", &[(0, 0)]).with_max_wait_ms(60_000);
        let forgotten = messages::fetch_request::ForgottenTopic::default();
        fetch.forgotten_topics_data = vec![forgotten; 1854];
        holder.send(12, &fetch).await?;
        until_metric(rig, "memory_bytes{budget=\"decoded\"}", 896 << 10).await?;

        let describe = messages::DescribeGroupsRequest::default().with_groups(vec![text("g")]);
        let waiting = kafka.send(5, &describe).await?;
        assert!(kafka.is_silent_for(SECOND / 2).await);
        let leave = messages::LeaveGroupRequest::default()
            .with_group_id(text("g"))
            .with_member_id(joined.member_id);
        check(member.call(2, &leave).await?.error_code)?;
        drop(holder);
        assert!(kafka.receive(waiting).await?.groups[0].members.is_empty());
        Ok(())
    })
}
