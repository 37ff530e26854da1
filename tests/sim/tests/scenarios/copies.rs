//! Logs that begin at any offset, and restores that keep offsets and broker times (S39).

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use qute_archive::object_store::memory::InMemory;
use qute_archive::{Archive, Archiver, Restore, Selection};
use qute_client::{Client, OffsetSpec, ProducerConfig, Record, TopicId, TopicSpec};

use crate::harness::*;
use crate::recovery::lose_b1_and_b2;

const HIGH: u64 = 100_000_000_000_000;

fn topic(partitions: u32) -> TopicSpec {
    TopicSpec::new("t")
        .partitions(partitions)
        .config("retention_ms", "-1")
}

async fn archive_and_delete(client: &Client) -> Result<Archive> {
    let archive = Archive::in_store(Arc::new(InMemory::new()), "store");
    Archiver::new(client, archive.clone(), ["t"])
        .run_to_end()
        .await?;
    client.delete_topic("t").await?;
    Ok(archive)
}

async fn restore(client: &Client, archive: &Archive, id: TopicId) -> Result<()> {
    let mut restore = Restore::plan(client, archive, "t", id, &Selection::default()).await?;
    restore.load(&|_, _| {}).await?;
    ensure!(restore.keeps_times());
    Ok(restore.finish().await?)
}

/// The partition, offset and broker time of each record.
async fn places(cluster: &Cluster) -> Result<Vec<(u32, u64, u64)>> {
    let records = cluster.read("t", |it| it).await?;
    let mut places = Vec::from_iter(
        records
            .iter()
            .map(|it| (it.partition, it.offset, it.broker_time_ms)),
    );
    places.sort_unstable();
    Ok(places)
}

/// The offsets at the broker times of these places, and at the timestamps from 0 to 11.
async fn search(client: &Client, places: &[(u32, u64, u64)]) -> Result<Vec<u64>> {
    let times = Vec::from_iter(places.iter().map(|it| (0, OffsetSpec::TimeMs(it.2))));
    let timestamps = Vec::from_iter((0..12).map(|it| (0, it)));
    let mut found = client.list_offsets("t", &times).await?;
    found.extend(client.offsets_at_timestamps("t", &timestamps).await?);
    Ok(found.iter().map(|it| it.offset).collect())
}

#[test]
fn s39_ten_records_come_back_as_quickly_at_any_offset_and_are_found_by_both_times() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        let mut took = Vec::new();
        for first in [0, HIGH] {
            let client = cluster.client().await?;
            let id = client.create_topic_at(topic(1), &[first]).await?.id;
            let producer = client.producer(ProducerConfig::default())?;
            for time_ms in [2, 1, 4, 3, 7, 5, 6, 10, 8, 9] {
                let time = UNIX_EPOCH + Duration::from_millis(time_ms);
                producer
                    .send(Record::to("t").value("x").timestamp(time))
                    .await?;
                sleep(Duration::from_millis(10)).await;
            }
            let original = places(&cluster).await?;
            ensure!(original.iter().map(|it| it.1).eq(first..first + 10));
            let before = search(&client, &original).await?;
            let archive = archive_and_delete(&client).await?;

            let began = Instant::now();
            restore(&client, &archive, id).await?;
            took.push(began.elapsed());
            ensure!(places(&cluster).await? == original);
            let after = search(&client, &original).await?;
            ensure!(before == after, "{before:?} {after:?}");
            client.delete_topic("t").await?;
        }
        ensure!(took[1] < took[0] + Duration::from_secs(1), "{took:?}");
        Ok(())
    })
}

#[test]
fn s39_grown_topic_comes_back_at_its_high_offsets_in_place_of_an_empty_one() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let client = cluster.client().await?;
        let id = client
            .create_topic_at(topic(1), &[HIGH, 2 * HIGH])
            .await?
            .id;
        let lines = String::from_iter((0..20).map(|it| format!("{it}\tx\n")));
        cluster.produce("t", &lines).await?;
        client.grow_topic("t", 2).await?;
        cluster.produce("t", &lines).await?;
        client.trim("t", 0, HIGH + 3).await?;
        let original = places(&cluster).await?;
        let archive = archive_and_delete(&client).await?;

        client.create_topic(topic(1)).await?;
        let mut late = Restore::plan(&client, &archive, "t", id, &Selection::default()).await?;
        client.grow_topic("t", 2).await?;
        let producer = client.producer(ProducerConfig::default())?;
        producer
            .send(Record::to("t").value("early").partition(1))
            .await?;
        let loaded = late.load(&|_, _| {}).await;
        ensure!(loaded.is_err_and(|it| it.to_string().contains("has been written to")));
        producer
            .send(Record::to("t").value("early").partition(0))
            .await?;
        ensure!(places(&cluster).await?.len() == 2);
        client.delete_topic("t").await?;

        client
            .create_topic(topic(1).config("segment_bytes", "65536"))
            .await?;
        restore(&client, &archive, id).await?;
        ensure!(client.describe_topic("t").await?.config["segment_bytes"] == "65536");
        ensure!(places(&cluster).await? == original);
        Ok(())
    })
}

#[test]
fn s39_restored_table_has_the_newest_value_of_a_key_in_two_partitions() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let client = cluster.client().await?;
        let id = client
            .create_topic(topic(2).config("cleanup", "compact"))
            .await?
            .id;
        let producer = client.producer(ProducerConfig::default())?;
        for (partition, key, value) in [
            (0, "a", "old"),
            (1, "a", "new"),
            (1, "b", "old"),
            (0, "b", "new"),
        ] {
            producer
                .send(Record::to("t").partition(partition).key(key).value(value))
                .await?;
            sleep(Duration::from_millis(10)).await;
        }
        let archive = archive_and_delete(&client).await?;
        restore(&client, &archive, id).await?;
        let table = client.table("t").open().await?;
        for key in ["a", "b"] {
            ensure!(table.get(key)?.context("no value")?.value_str()? == "new");
        }
        Ok(())
    })
}

#[test]
fn s39_first_offset_outlasts_a_restart_a_move_and_a_forced_recovery() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::with_spares(&world, 3, 1).await?;
        cluster
            .client()
            .await?
            .create_topic_at(topic(1), &[HIGH])
            .await?;
        cluster.stop().await?;
        cluster.start_some(0..4).await?;
        cluster.produce("t", "a\n").await?;
        cluster.run("partition move t 0 --to b1,b2,b3").await?;
        lose_b1_and_b2(&cluster)?;
        cluster.machines[0].start()?;
        cluster.machines[3].start()?;
        cluster.produce("t", "b\n").await?;
        let found = places(&cluster).await?;
        ensure!(found.iter().map(|it| it.1).eq(HIGH..HIGH + 2), "{found:?}");
        Ok(())
    })
}

#[test]
fn s39_recreation_begins_above_the_first_offset() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        let id = cluster
            .client()
            .await?
            .create_topic_at(topic(1), &[HIGH + 7])
            .await?
            .id;
        cluster.produce("t", "old\n").await?;
        sleep(Duration::from_secs(5)).await;
        cluster.stop().await?;
        for machine in &cluster.machines {
            machine.lose_replicas(id)?;
            machine.start()?;
        }
        sleep(Duration::from_secs(40)).await;
        cluster.run("partition recreate --unsafe t 0").await?;
        cluster.produce("t", "new\n").await?;
        let found = places(&cluster).await?;
        ensure!(found.len() == 1 && found[0].1 == 2 * HIGH + 7, "{found:?}");
        Ok(())
    })
}

#[test]
fn partitions_with_a_first_offset_elect_their_leaders_at_once() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 3).await?;
        let client = cluster.client().await?;
        let mut took = Vec::new();
        for first in [0, HIGH] {
            let began = Instant::now();
            for number in 0..8 {
                let name = format!("t{first}-{number}");
                let spec = TopicSpec::new(&name).partitions(1);
                client.create_topic_at(spec, &[first]).await?;
            }
            took.push(began.elapsed());
        }
        ensure!(took[1] < took[0] + Duration::from_secs(3), "{took:?}");
        Ok(())
    })
}

#[test]
fn s39_doctor_counts_the_age_of_restored_records_from_their_restore() -> Result<()> {
    scenario(async |world| {
        let cluster = Cluster::start(&world, 1).await?;
        let client = cluster.client().await?;
        let spec = topic(1)
            .config("retention_ms", "30000")
            .config("retention_groups", "g,qute-archive");
        let id = client.create_topic(spec).await?.id;
        cluster.produce("t", "a\nb\n").await?;
        let archive = archive_and_delete(&client).await?;
        sleep(Duration::from_secs(31)).await;
        restore(&client, &archive, id).await?;
        for (seconds, expected) in [(0, "(0 expired records"), (31, "(2 expired records")] {
            sleep(Duration::from_secs(seconds)).await;
            let doctor = cluster.qute(["doctor", "--output", "json"]).await?.text();
            ensure!(doctor.contains(expected), "{doctor}");
        }
        Ok(())
    })
}
