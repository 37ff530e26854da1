//! Who leads after brokers have failed, been cut off or come back (S14).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use qute_client::{Client, ProducerConfig, Record};
use qute_e2e::cluster::Cluster;
use qute_e2e::peernet::PeerNet;
use qute_e2e::wait;
use tokio::runtime::Runtime;

use crate::bins;

const TOPIC: &str = "t";
/// Broken elections would have deposed somebody by then.
const WATCHED: Duration = Duration::from_secs(5);

/// Three brokers whose connections can be cut, with a topic of twelve partitions.
fn start(runtime: &Runtime) -> Result<(Cluster, PeerNet)> {
    let mut cluster = Cluster::prepare(&bins(), 3)?;
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.address()).collect();
    let net = runtime.block_on(PeerNet::before(&mut cluster, &addresses))?;
    cluster.start_all()?;
    net.brokers_run(&mut cluster)?;
    cluster.create_topic(TOPIC, 12, 3)?;
    cluster.wait_led(TOPIC, None)?;
    Ok((cluster, net))
}

fn write_everywhere(cluster: &Cluster) -> Result<()> {
    for partition in 0..12 {
        let partition = partition.to_string();
        let produce = cluster.qute(["produce", TOPIC, "-p", &partition]);
        produce.run_with(b"x\n")?.ok()?;
    }
    Ok(())
}

/// Watches that no partition gets another leader.
fn watch_leaders(cluster: &Cluster) -> Result<()> {
    let before = cluster.leader_epochs(TOPIC)?;
    ensure!(before.iter().all(Option::is_some), "{before:?}");
    wait::rest_until(Instant::now() + WATCHED);
    let after = cluster.leader_epochs(TOPIC)?;
    ensure!(
        before == after,
        "leaders were deposed: {before:?}, then {after:?}"
    );
    Ok(())
}

#[test]
fn s14_cut_between_two_brokers_deposes_no_leader() -> Result<()> {
    let runtime = Runtime::new()?;
    let (cluster, net) = start(&runtime)?;
    net.cut_between(0, 1);
    watch_leaders(&cluster)?;
    write_everywhere(&cluster)?;
    net.heal();
    watch_leaders(&cluster)?;
    cluster.stop()
}

#[test]
fn s14_isolated_broker_loses_its_partitions_and_deposes_nobody_when_it_returns() -> Result<()> {
    let runtime = Runtime::new()?;
    let (cluster, net) = start(&runtime)?;
    let isolated = cluster.busiest_leader(TOPIC)?;
    let place = cluster.place_of(&isolated)?;
    net.cut_off(place);
    // Clients still reach it, and it does not know that it was replaced. So each broker says what it leads.
    let led = |at: usize| -> Result<f64> {
        let metrics = cluster.nodes[at].metrics()?;
        let is_of_topic =
            |name: &str| name.starts_with("qute_partition_leader{") && name.contains("topic=\"t\"");
        let samples = metrics.0.iter().filter(|(name, _)| is_of_topic(name));
        Ok(samples.map(|(_, leads)| leads).sum())
    };
    wait::until_true("leaders on the other brokers", wait::LONG, || {
        let others = (0..3).filter(|at| *at != place);
        let others = others.map(led).collect::<Result<Vec<_>>>()?;
        Ok(others.iter().sum::<f64>() == 12.0)
    })?;
    // `tests/long` isolates it for a minute.
    if std::env::var_os("TEST_QUTE_MINUTES").is_some() {
        wait::rest_until(Instant::now() + Duration::from_secs(60));
    }
    net.heal();
    wait::until_true("the isolated broker to follow", wait::LONG, || {
        Ok(led(place)? == 0.0)
    })?;
    watch_leaders(&cluster)?;
    write_everywhere(&cluster)?;
    cluster.stop()
}

/// Nobody is told that the host is gone: packets are lost, and connections stay open.
#[test]
fn writing_goes_on_after_a_host_was_cut_off() -> Result<()> {
    let runtime = Runtime::new()?;
    let mut cluster = Cluster::prepare(&bins(), 3)?;
    let (net, bootstrap) = runtime.block_on(PeerNet::with_clients(&mut cluster))?;
    cluster.start_all()?;
    net.brokers_run(&mut cluster)?;
    cluster.create_topic(TOPIC, 12, 3)?;
    cluster.wait_led(TOPIC, None)?;
    let place = cluster.place_of(&cluster.busiest_leader(TOPIC)?)?;
    let took = runtime.block_on(async {
        let client = Client::connect(&bootstrap).await?;
        let producer = client.producer(ProducerConfig::default())?;
        let write = async |partition| {
            let record = Record::to(TOPIC).partition(partition).value("x");
            producer.send(record).await
        };
        futures::future::try_join_all((0..12).map(write)).await?;
        net.cut_off_host(place);
        let since = Instant::now();
        futures::future::try_join_all((0..12).map(write)).await?;
        anyhow::Ok(since.elapsed())
    })?;
    eprintln!("all partitions take records after {took:?}");
    ensure!(took < Duration::from_secs(20), "{took:?}");
    net.heal();
    cluster.node(place)?.wait_ready()?;
    cluster.stop()
}

/// A broker that nobody can connect to does not notice that, so the others tell it.
#[test]
fn broker_that_cannot_be_reached_leads_nothing_within_seconds() -> Result<()> {
    let runtime = Runtime::new()?;
    let (mut cluster, net) = start(&runtime)?;
    let cut = cluster.busiest_leader(TOPIC)?;
    let place = cluster.place_of(&cut)?;
    net.cut_towards(place);
    // What the broker itself says is out of date, so only the others are asked.
    let seen = || -> Result<(f64, Vec<(String, f64)>)> {
        let (mut leaders, mut terms) = (0.0, Vec::new());
        for other in (0..3).filter(|other| *other != place) {
            let metrics = cluster.nodes[other].metrics()?.0.into_iter();
            for (name, value) in metrics.filter(|(name, _)| name.contains("topic=\"t\"")) {
                if name.starts_with("qute_partition_leader{") {
                    leaders += value;
                } else if name.starts_with("qute_partition_term{") {
                    terms.push((name, value));
                }
            }
        }
        Ok((leaders, terms))
    };
    let since = Instant::now();
    let (mut last, mut changed) = (seen()?, since);
    wait::until_true("leaders that stay on the other brokers", wait::LONG, || {
        let now = seen()?;
        if now != last {
            (last, changed) = (now, Instant::now());
        }
        Ok(last.0 == 12.0 && changed.elapsed() >= WATCHED)
    })?;
    eprintln!("the last leader has changed after {:?}", changed - since);
    let began = Instant::now();
    write_everywhere(&cluster)?;
    eprintln!("all partitions were written within {:?}", began.elapsed());
    net.heal();
    cluster.node(place)?.wait_ready()?;
    write_everywhere(&cluster)?;
    cluster.stop()
}

/// The others go on hearing it, because it answers the appends of the partitions that they lead.
#[test]
fn broker_that_can_connect_to_nobody_stops_no_partition() -> Result<()> {
    /// Less than the silence after which followers give up any leader.
    const WITHIN: Duration = Duration::from_secs(40);
    let runtime = Runtime::new()?;
    let (cluster, net) = start(&runtime)?;
    let place = cluster.place_of(&cluster.busiest_leader(TOPIC)?)?;
    runtime.block_on(async {
        let client = Client::connect(&cluster.nodes[place].address()).await?;
        let producer = client.producer(ProducerConfig::default())?;
        let write = async |partition| {
            let record = Record::to(TOPIC).partition(partition).value("x");
            producer.send(record).await
        };
        let keep_writing = async |partition| {
            while write(partition).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        futures::future::try_join_all((0..12).map(write)).await?;
        net.cut_from(place);
        let everywhere = futures::future::try_join_all((0..12).map(write));
        tokio::select! {
            written = tokio::time::timeout(WITHIN, everywhere) => written.context("a partition takes no record")??,
            _ = futures::future::join_all((0..12).map(keep_writing)) => anyhow::bail!("all writes fail"),
        };
        anyhow::Ok(())
    })?;
    net.heal();
    cluster.stop()
}

type Leaders = BTreeMap<u64, Option<String>>;

/// Three brokers of which one has been killed and started again, and who led before.
fn start_and_restart_a_leader() -> Result<(Cluster, Leaders)> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, 12, 3)?;
    // On a busy machine, another replica than the preferred one can win the first election.
    let describe = cluster.qute(["topic", "describe", TOPIC, "--output", "json"]);
    let topic = describe.run()?.ok()?.json()?;
    let partitions = topic["partitions"].as_array().context("no partitions")?;
    let first = partitions
        .iter()
        .map(|it| it["replicas"][0]["broker"].as_str());
    let before: Leaders = (0..).zip(first.map(|it| it.map(str::to_owned))).collect();
    wait::until_true("the preferred leaders", 2 * wait::LONG, || {
        Ok(cluster.leaders(TOPIC)? == before)
    })?;
    let killed = cluster.busiest_leader(TOPIC)?;
    let place = cluster.place_of(&killed)?;
    cluster.node(place)?.kill()?;
    cluster.wait_led(TOPIC, Some(&killed))?;
    cluster.start_one(place)?;
    cluster.node(place)?.wait_ready()?;
    Ok((cluster, before))
}

/// A broker that has restarted gets its share of the leaders again.
#[test]
fn leaders_go_back_to_a_broker_that_has_restarted() -> Result<()> {
    let (cluster, before) = start_and_restart_a_leader()?;
    let since = Instant::now();
    let limit = Duration::from_secs(120);
    wait::until_true("the leaders from before", limit, || {
        Ok(cluster.leaders(TOPIC)? == before)
    })?;
    eprintln!("the leaders are back after {:?}", since.elapsed());
    cluster.stop()
}

/// Nobody has to wait until brokers have been alive for a while.
#[test]
fn leaders_move_at_once_when_somebody_asks_for_it() -> Result<()> {
    let (mut cluster, before) = start_and_restart_a_leader()?;
    // Both commands end with an error if the leaders have not moved by then.
    let rebalance = cluster.qute(["cluster", "rebalance", "--leaders"]).run()?;
    rebalance.ok()?.says("moved")?;
    wait::until_true("the leaders from before", wait::LONG, || {
        Ok(cluster.leaders(TOPIC)? == before)
    })?;

    for node in &mut cluster.nodes {
        node.kill()?;
    }
    cluster.start_all()?;
    let preferred = before.get(&0).cloned().flatten();
    let brokers = before.values().flatten();
    let mut others = brokers.filter(|broker| Some(*broker) != preferred.as_ref());
    let other = others.next().context("one broker led everything")?;
    let lead = ["partition", "lead", TOPIC, "0", "--on", other];
    cluster.qute(lead).run()?.ok()?;
    wait::until_true("the chosen leader", wait::LONG, || {
        Ok(cluster.leaders(TOPIC)?.get(&0) == Some(&Some(other.clone())))
    })?;
    cluster.stop()
}
