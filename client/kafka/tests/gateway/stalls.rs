//! Partitions without a leader and logins behind a quota want more than all memory, and the others go on.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::{try_join, try_join_all};
use qute_client::{Quota, TopicSpec};
use tokio::time::{Instant, sleep, timeout};

use crate::harness::*;

const SECOND: Duration = Duration::from_secs(1);
const WRITERS: u8 = 42;
const BATCHES: u8 = 6;

/// Sends all its open batches to partition 0 at once, and again those that have failed.
async fn write(rig: &Rig, token: Option<&str>, writer: u8, is_idempotent: bool) -> Result<()> {
    let connect = async || match token {
        Some(token) => rig.connect_as(0, token).await,
        None => rig.connect(0).await,
    };
    let (mut kafka, mut open) = (connect().await?, Vec::from_iter(0..BATCHES));
    while !open.is_empty() {
        let (mut sent, mut is_closed) = (Vec::new(), false);
        for &number in &open {
            let mut batch = Batch::of([format!("{writer:02} {number} {}", "x".repeat(10_000))]);
            if is_idempotent {
                batch = batch.stamped(1 + i64::from(writer), 0, number.into());
            }
            let request = requests::produce("t", 0, batch.encode()).with_timeout_ms(120_000);
            kafka.timeout = 2 * LONG;
            sent.push((number, kafka.send(9, &request).await));
        }
        for (number, pending) in sent {
            match async { kafka.produced(pending?).await }.await {
                Ok(_) => open.retain(|it| *it != number),
                Err(error) if is_retriable(&error) => is_closed |= error.is::<std::io::Error>(),
                Err(error) => return Err(error),
            }
        }
        sleep(SECOND / 2).await;
        if is_closed {
            kafka = connect().await?;
        }
    }
    Ok(())
}

/// It begins once the gateway has had time to notice the stall.
async fn write_promptly(rig: &Rig, partition: i32) -> Result<()> {
    sleep(5 * SECOND).await;
    let mut kafka = rig.connect(0).await?;
    for _ in 0..20 {
        let (began, batch) = (Instant::now(), Batch::of(["healthy".repeat(1500)]));
        kafka.produce("t", partition, &batch).await?;
        let time = began.elapsed();
        ensure!(time < SECOND, "a healthy write took {time:?}");
        sleep(SECOND / 2).await;
    }
    Ok(())
}

async fn assert_stored_once_and_in_order(rig: &Rig) -> Result<()> {
    let mut stored = vec![Vec::<u8>::new(); WRITERS.into()];
    for record in rig.read("t").await? {
        let value = record.value_str()?;
        if let Ok(writer) = value[..2].parse::<usize>() {
            stored[writer].push(value[3..4].parse()?);
        }
    }
    assert_eq!(stored, vec![Vec::from_iter(0..BATCHES); WRITERS.into()]);
    Ok(())
}

/// Sets the bytes a second of each user.
async fn set_quotas(rig: &Rig, users: usize, bytes: u64) -> Result<()> {
    for user in 0..users {
        let name = format!("slow{user}");
        let mut quota = Quota::new(name.as_str());
        (quota.bytes_in, quota.bytes_out) = (Some(bytes), Some(bytes));
        rig.client.set_quota(&quota).await?;
    }
    Ok(())
}

async fn throttled_tokens(rig: &Rig, users: usize, bytes: u64) -> Result<Vec<String>> {
    set_quotas(rig, users, bytes).await?;
    let mut tokens = Vec::new();
    for user in 0..users {
        let name = format!("slow{user}");
        tokens.push(rig.add_user(&name, &[("all", "topic:t")]).await?);
    }
    Ok(tokens)
}

#[test]
fn producers_without_a_leader_hold_up_no_other_and_keep_their_order() -> Result<()> {
    let setup = Setup {
        brokers: 3,
        configure: |it| it.limits.memory_bytes = 2 << 20,
        ..Setup::default()
    };
    setup.run(async |rig| {
        let topic = TopicSpec::new("t").partitions(3).replicas(1);
        rig.client.create_topic(topic).await?;
        let leader = rig.leader("t", 0).await?;
        assert_ne!(leader.host.ip, rig.leader("t", 1).await?.host.ip);
        let mut kafka = rig.connect(0).await?;
        kafka.produce("t", 0, &Batch::of(["first"])).await?;
        leader.kill();
        let stalled = try_join_all((0..WRITERS).map(|it| write(rig, None, it, it < WRITERS / 2)));
        let healthy = async {
            write_promptly(rig, 1).await?;
            leader.start()
        };
        timeout(3 * LONG, try_join(stalled, healthy)).await??;
        assert_stored_once_and_in_order(rig).await
    })
}

#[test]
fn producers_behind_quotas_hold_up_no_other_and_keep_their_order() -> Result<()> {
    let setup = Setup {
        tls: true,
        configure: |it| it.limits.memory_bytes = 2 << 20,
        ..Setup::default()
    };
    setup.run(async |rig| {
        rig.create_topic("t", 2).await?;
        let tokens = throttled_tokens(rig, 3, 3000).await?;
        let writers = (0..WRITERS).zip(tokens.iter().cycle());
        let stalled = writers.map(|(it, token)| write(rig, Some(token.as_str()), it, it < 3));
        let healthy = async {
            write_promptly(rig, 1).await?;
            set_quotas(rig, 3, 1 << 30).await
        };
        timeout(3 * LONG, try_join(try_join_all(stalled), healthy)).await??;
        assert_stored_once_and_in_order(rig).await
    })
}

#[test]
fn consumers_behind_many_quotas_hold_up_no_other_and_get_all_records() -> Result<()> {
    let setup = Setup {
        tls: true,
        configure: |it| it.limits.memory_bytes = 64 << 20,
        ..Setup::default()
    };
    setup.run(async |rig| {
        rig.create_topic("t", 2).await?;
        let tokens = throttled_tokens(rig, 12, 40_000).await?;
        let mut other = rig.connect(0).await?;
        for _ in 0..24 {
            other.produce("t", 0, &Batch::of([vec![0; 49_000]])).await?;
        }
        other.produce("t", 1, &Batch::of(["a"])).await?;
        let throttled = tokens.iter().map(async |token| {
            let (mut kafka, mut next) = (rig.connect_as(0, token).await?, 0);
            while next < 24 {
                for batch in kafka.fetch("t", 0, next).await? {
                    assert_eq!(batch.base_offset, next);
                    next += 1;
                }
            }
            anyhow::Ok(())
        });
        let healthy = async {
            for _ in 0..15 {
                sleep(2 * SECOND).await;
                let began = Instant::now();
                while other.fetch("t", 1, 0).await?.is_empty() {}
                let time = began.elapsed();
                ensure!(time < SECOND, "a healthy read took {time:?}");
            }
            anyhow::Ok(())
        };
        timeout(3 * LONG, try_join(try_join_all(throttled), healthy)).await??;
        Ok(())
    })
}
