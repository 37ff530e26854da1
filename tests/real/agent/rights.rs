//! The rules of `qute acl grant-agent` are enough for all kinds of tasks.

use anyhow::{Result, ensure};
use qute_client::group::OffsetCommit;
use qute_client::{Client, ClientConfig, Tls};
use qute_e2e::cluster::Cluster;
use tokio::runtime::Runtime;

use super::{Agent, Offsets, eventually, run, sample, wait_for_commits, wait_for_healthy_tasks};
use crate::access::with_certificate;
use crate::bins;

/// An encrypted broker with the user `agent`.
struct Site {
    cluster: Cluster,
    ca: String,
    token: String,
}

impl Site {
    fn start(grant: &str) -> Result<Self> {
        let mut cluster = Cluster::prepare(&bins(), 1)?;
        cluster.encrypt()?;
        cluster.start_all()?;
        let ca = cluster.certificates().join("ca.pem").display().to_string();
        let token = cluster.dir().join("agent.token").display().to_string();
        run(&cluster, &format!("user add agent --save {token}"))?;
        run(&cluster, grant)?;
        Ok(Self { cluster, ca, token })
    }

    fn start_agent(&self, archive: &str, standby: &Self) -> Result<Agent> {
        let (to, Self { ca, token, .. }) = (standby.cluster.bootstrap(), standby);
        let settings = format!(
            "compact.every = '1s'\n\
             lag.every = '1s'\n\
             archive.default = {{ to = '{archive}', every = '1s' }}\n\
             mirror.standby = {{ to = '{to}', tls_ca = '{ca}', token_file = '{token}' }}\n"
        );
        let flags = [
            format!("--tls-ca={}", self.ca),
            format!("--token-file={}", self.token),
        ];
        Agent::start(&self.cluster, &settings, &flags)
    }
}

#[test]
fn agent_needs_only_the_granted_rules_and_a_reader_only_its_table() -> Result<()> {
    const TABLE: &str = "coffee\t4\nmilk\t2\ntea\t3\n";
    let source = Site::start("acl grant-agent agent")?;
    let standby = Site::start("acl grant-agent agent --mirror-destination")?;
    let cluster = &source.cluster;
    let archive = cluster.dir().join("archive").display().to_string();
    cluster.cert(&["client", "reader"])?;
    for line in [
        "acl add reader read topic:prices",
        "topic create prices --partitions 1 --config cleanup=compact --config retention_ms=2s",
        "topic create orders --partitions 1",
        "produce orders",
        "consume orders -g billing -n 1",
    ] {
        cluster.qute(line.split(' ')).run_with(b"a\nb\n")?.ok()?;
    }

    let agent = source.start_agent(&archive, &standby)?;
    // The second snapshot trims the first.
    for (lines, end) in [("tea=1\nmilk=2\n", 2), ("tea=3\ncoffee=4\n", 4)] {
        cluster
            .qute(["produce", "prices", "-K", "="])
            .run_with(lines.as_bytes())?
            .ok()?;
        wait_for_commits(
            cluster,
            "qute-compact",
            &Offsets::from([("prices".to_owned(), end)]),
        )?;
    }
    let ends = Offsets::from([("orders".to_owned(), 2), ("prices".to_owned(), 4)]);
    for group in ["qute-archive", "qute-mirror-standby"] {
        wait_for_commits(cluster, group, &ends)?;
        let holds = run(
            cluster,
            "topic config orders retention_groups --output json",
        )?
        .text();
        ensure!(holds.contains(group), "{holds}");
    }
    eventually("the lag", || {
        let lag = sample(
            &agent.metrics()?,
            "qute_consumer_group_lag_records",
            &[("group", "billing")],
        )?;
        ensure!(lag == 1.0, "it is {lag}");
        Ok(())
    })?;
    agent.wait_for_backup()?;
    // One of each kind.
    wait_for_healthy_tasks(cluster, 5)?;
    agent.stop()?;
    // A denial that the agent gets over would still fill the audit log.
    for site in [&source, &standby] {
        let mut metrics = site.cluster.nodes[0].metrics()?;
        metrics
            .0
            .retain(|series, value| series.contains("denied") && *value > 0.0);
        ensure!(metrics.0.is_empty(), "{metrics:?}");
    }
    ensure!(run(&standby.cluster, "consume orders -e")?.text() == "a\nb\n");
    ensure!(run(&standby.cluster, "table prices")?.text() == TABLE);

    run(cluster, "topic trim prices --before end")?;
    let reader = |words: &[&str]| with_certificate(cluster, "reader", words).run();
    ensure!(reader(&["table", "prices"])?.ok()?.text() == TABLE);
    reader(&["consume", "orders", "-e"])?.says("may not")?;

    // A backup lacks the groups that are hidden from its caller.
    run(cluster, "group delete billing")?;
    run(cluster, "topic delete orders")?;
    run(cluster, &format!("cluster restore --archive {archive}"))?;
    ensure!(run(cluster, "consume orders -g billing -e")?.text() == "b\n");
    source.cluster.stop()?;
    standby.cluster.stop()
}

#[test]
fn failover_of_a_group_with_finished_ranges_needs_only_the_right_to_reset() -> Result<()> {
    let source = Site::start("acl grant-agent agent")?;
    let standby = Site::start("acl grant-agent agent --mirror-destination")?;
    let (from, to) = (&source.cluster, &standby.cluster);
    for (cluster, right) in [(from, "read"), (to, "reset")] {
        cluster.cert(&["client", "alice"])?;
        run(cluster, "acl add alice read topic:*")?;
        run(cluster, &format!("acl add alice {right} group:g"))?;
    }
    run(from, "topic create t --partitions 1")?;
    from.qute(["produce", "t"]).run_with(b"a\nb\nc\n")?.ok()?;
    let file = |name: &str| from.certificates().join(name);
    let tls = Tls::new(file("ca.pem")).certificate(file("alice.pem"), file("alice-key.pem"));
    let config = ClientConfig::new(&from.bootstrap())?.tls(tls);
    Runtime::new()?.block_on(async {
        let groups = Client::connect_with(config).await?.groups();
        groups
            .commit("g", [OffsetCommit::new("t", 0, 1).metadata("done=1+1")])
            .await
    })?;
    let archive = from.dir().join("archive").display().to_string();
    let agent = source.start_agent(&archive, &standby)?;
    wait_for_commits(
        from,
        "qute-mirror-standby",
        &Offsets::from([("t".to_owned(), 3)]),
    )?;
    agent.stop()?;

    let failover = with_certificate(to, "alice", &["failover", "--execute"])
        .run()?
        .ok()?;
    failover.says("repeats what it has finished")?;
    ensure!(run(to, "consume t -g g -e")?.text() == "b\nc\n");
    source.cluster.stop()?;
    standby.cluster.stop()
}
