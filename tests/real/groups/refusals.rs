//! What a group refuses, and how it says so.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use qute_client::group::OffsetCommit;
use qute_client::{Error, ProducerConfig, Record};
use qute_e2e::cluster::Cluster;
use qute_e2e::command::Qute;
use qute_e2e::groups::{Crew, Plan};
use qute_e2e::wait;

use crate::bins;

const TOPIC: &str = "t";
const RECORDS: u64 = 10;

/// S18: the leader of the partition says where it ends.
fn ensure_out_of_range(result: qute_client::Result<()>, offset: u64) -> Result<()> {
    let Err(error) = result else {
        bail!("{offset} was committed");
    };
    ensure!(error.code() == "offset_out_of_range", "{error}");
    let bounds = error.bounds().context("no bounds")?;
    ensure!(
        bounds.log_start_offset == 0 && bounds.high_watermark == RECORDS,
        "{bounds:?}"
    );
    ensure!(error.offset() == Some(offset), "{:?}", error.offset());
    ensure!(
        error.topic() == Some(TOPIC) && error.partition() == Some(0),
        "{error}"
    );
    ensure!(!error.is_retriable(), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn commit_beyond_the_end_is_a_typed_error_with_the_bounds() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    cluster.create_topic(TOPIC, 1, 1)?;
    let crew = Crew::new(&cluster.bootstrap(), "g").await?;
    let producer = crew.client.producer(ProducerConfig::default())?;
    for _ in 0..RECORDS {
        producer.send(Record::to(TOPIC).value("x")).await?;
    }

    let member = crew.join("m", Plan::reads(TOPIC)).await?;
    member
        .wait_seen("all records", |seen| seen.records == RECORDS)
        .await?;

    // By a program without membership: not while there are members, and never beyond the end.
    let alone = async |offset: u64| {
        let groups = crew.client.groups();
        let commit = [OffsetCommit::new(TOPIC, 0, offset)];
        groups.commit("g", commit).await
    };
    let Err(error) = alone(3).await else {
        bail!("committed behind the members' backs");
    };
    ensure!(error.code() == "group_not_empty", "{error}");
    member.leave().await?;
    ensure_out_of_range(alone(RECORDS + 1).await, RECORDS + 1)?;
    alone(RECORDS).await?;
    ensure!(crew.offsets().await?.into_values().collect::<Vec<_>>() == [RECORDS]);
    cluster.stop()
}

/// Quotas of the broker are typed errors, and what is there goes on.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn groups_and_members_beyond_their_limits_are_refused_by_name() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    let config = cluster.dir().join("limits.toml");
    std::fs::write(&config, "groups_max = 2\ngroup_members_max = 2\n")?;
    let config = format!("--config={}", config.display());
    cluster.node(0)?.set_extra(&[&config]);
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 4, 1)?;
    let mut crews = BTreeMap::new();
    for group in ["a", "b", "c"] {
        crews.insert(group, Crew::new(&cluster.bootstrap(), group).await?);
    }
    let crew = |group: &str| crews.get(group).context("no crew");
    let first = crew("a")?.join("a1", Plan::reads(TOPIC)).await?;
    let second = crew("b")?.join("b1", Plan::reads(TOPIC)).await?;
    let also = crew("a")?.join("a2", Plan::reads(TOPIC)).await?;
    for (group, name) in [("c", "c1"), ("a", "a3")] {
        let Err(error) = crew(group)?.join(name, Plan::reads(TOPIC)).await else {
            bail!("{name} joined beyond the limit");
        };
        let refused: &Error = error.downcast_ref().context("another error")?;
        ensure!(refused.code() == "group_limit", "{refused}");
    }
    crew("a")?.wait_stable(2, 4).await?;
    for member in [first, also, second] {
        member.leave().await?;
    }
    cluster.stop()
}

#[test]
fn first_member_or_worker_says_that_the_coordinator_has_no_quorum() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, 1, 3)?;
    cluster
        .qute(["consume", TOPIC, "-e", "-g", "earlier"])
        .run()?
        .ok()?;
    cluster.node(1)?.kill()?;
    cluster.node(2)?.kill()?;
    let mut waiting = Vec::new();
    for line in ["work t -g g -- true", "work t -q q -- true"] {
        let log = tempfile::NamedTempFile::new()?;
        let shell = Qute::new("/bin/sh".as_ref()).args(["-c", r#"exec "$@" 2>"$0""#]);
        let qute = shell
            .args([log.path(), &bins().qute])
            .args(["-b", &cluster.bootstrap()]);
        waiting.push((log, qute.args(line.split(' ')).spawn()?));
    }
    for (log, _running) in waiting {
        let said = wait::until("the cause", wait::LONG, || {
            let said = std::fs::read_to_string(&log)?;
            let has_cause = said.contains("coordinator has no quorum") || said.contains("crashed");
            Ok(has_cause.then_some(said))
        })?;
        ensure!(!said.contains("crashed"), "{said}");
    }
    cluster.stop()
}
