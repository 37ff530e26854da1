//! Brokers whose disk is damaged, full, slow or failing while others are well: their partitions are led
//! elsewhere, nothing is lost, and the broker says what it suffers from.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use qute_e2e::cluster::Cluster;
use qute_e2e::{procfs, wait};

use crate::bins;
use crate::wire::{self, Raw};

const TOPIC: &str = "t";
const MIB: u64 = 1 << 20;
/// Beyond the smallest segment, so that each record closes one.
const RECORD_BYTES: usize = 70_000;

/// Three brokers and a topic of one partition in small segments.
pub(crate) fn three() -> Result<Cluster> {
    let cluster = Cluster::start(&bins(), 3)?;
    create_topic(&cluster)?;
    Ok(cluster)
}

fn create_topic(cluster: &Cluster) -> Result<()> {
    let words = ["topic", "create", TOPIC, "--partitions", "1"];
    let settings = ["--replicas", "3", "--config", "segment_bytes=65536"];
    cluster.qute(words).args(settings).run()?.ok()?;
    Ok(())
}

/// A large record that begins with its number, and that no compression makes small.
pub(crate) fn line(number: usize) -> String {
    let mut state = u64::try_from(number).unwrap_or_default();
    let noise = std::iter::repeat_with(|| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        char::from(b'!' + u8::try_from((state >> 33) % 90).unwrap_or_default())
    });
    let noise: String = noise.take(RECORD_BYTES).collect();
    format!("{number:06} {noise}\n")
}

/// Writes each record in a batch of its own.
pub(crate) fn produce(cluster: &Cluster, numbers: std::ops::Range<usize>) -> Result<()> {
    for number in numbers {
        let words = ["produce", TOPIC, "--timeout", "50s"];
        let produced = cluster.qute(words).limit(wait::LONG);
        produced.run_with(line(number).as_bytes())?.ok()?;
    }
    Ok(())
}

/// Wants exactly these records, in their order.
pub(crate) fn verify(cluster: &Cluster, numbers: std::ops::Range<usize>) -> Result<()> {
    let words = ["consume", TOPIC, "-o", "start", "-e"];
    let output = cluster.qute(words).run()?.ok()?;
    let expected: String = numbers.clone().map(line).collect();
    ensure!(
        output.stdout == expected.as_bytes(),
        "{} bytes were read instead of the records {numbers:?}",
        output.stdout.len()
    );
    Ok(())
}

/// The place of the broker that leads the partition.
pub(crate) fn leader(cluster: &Cluster) -> Result<usize> {
    cluster.place_of(&cluster.busiest_leader(TOPIC)?)
}

/// The value of `qute_replica_condition` for the partition.
fn condition(cluster: &Cluster, place: usize, name: &str) -> Result<f64> {
    let metrics = cluster.nodes[place].metrics()?;
    let of_topic = metrics.0.iter().filter(|(key, _)| {
        key.starts_with("qute_replica_condition{")
            && key.contains(&format!("topic=\"{TOPIC}\""))
            && key.contains(&format!("condition=\"{name}\""))
    });
    Ok(of_topic.map(|(_, value)| value).sum())
}

fn wait_condition(cluster: &Cluster, place: usize, name: &str, present: bool) -> Result<()> {
    let what = format!("`{name}` to be {present} in the metrics of b{place}");
    wait::until_true(&what, wait::LONG, || {
        Ok((condition(cluster, place, name)? > 0.5) == present)
    })
}

/// The segments below a data directory: those of `__cluster`, or those of topics.
pub(crate) fn segments(dir: &Path, of_cluster: bool) -> Result<Vec<PathBuf>> {
    let mut segments = Vec::new();
    for topic in std::fs::read_dir(dir.join("topics"))? {
        let topic = topic?;
        // The cluster's own topics have small ids.
        if topic.file_name().to_string_lossy().starts_with("00000000-") != of_cluster {
            continue;
        }
        for replica in std::fs::read_dir(topic.path())? {
            for file in std::fs::read_dir(replica?.path())? {
                let path = file?.path();
                if path.extension().is_some_and(|it| it == "log") {
                    segments.push(path);
                }
            }
        }
    }
    segments.sort();
    Ok(segments)
}

/// The first segment with a record below a data directory.
fn first_segment(dir: &Path) -> Result<PathBuf> {
    let has_record = |path: &PathBuf| {
        path.metadata()
            .is_ok_and(|metadata| metadata.len() > RECORD_BYTES as u64 / 2)
    };
    let mut segments = segments(dir, false)?.into_iter();
    segments.find(has_record).context("no segment")
}

/// Nobody else has this record, so the broker can only say what is wrong.
#[test]
fn s7_flipped_bit_of_the_only_replica_is_named() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 1)?;
    let words = ["topic", "create", TOPIC, "--partitions", "1"];
    let settings = ["--replicas", "1", "--config", "segment_bytes=65536"];
    cluster.qute(words).args(settings).run()?.ok()?;
    produce(&cluster, 0..4)?;
    cluster.node(0)?.terminate()?;
    let segment = first_segment(cluster.nodes[0].dir())?;
    let mut bytes = std::fs::read(&segment)?;
    let within_the_record = bytes.len() / 2;
    bytes[within_the_record] ^= 1;
    std::fs::write(&segment, bytes)?;
    cluster.start_all()?;
    let reading = cluster.qute(["consume", TOPIC, "-o", "start", "-e", "--timeout", "3s"]);
    ensure!(reading.run()?.code != Some(0), "a damaged record was read");
    wait_condition(&cluster, 0, "damaged", true)?;
    let doctor = cluster.qute(["doctor"]).run()?;
    ensure!(doctor.code != Some(0), "the doctor finds nothing");
    let said = format!("{}{}", doctor.text(), doctor.stderr);
    ensure!(said.contains("is damaged"), "{said}");
    produce(&cluster, 4..6)?;
    cluster.stop()
}

/// Has strace change the syncs of a running broker, until it is dropped.
struct Injection(std::process::Child);

impl Injection {
    /// `None` where processes may not be traced.
    fn start(cluster: &mut Cluster, place: usize, what: &str) -> Result<Option<Self>> {
        Self::start_on(cluster, place, what, &[])
    }

    /// Changes the syncs of these files only; none: of all.
    fn start_on(
        cluster: &mut Cluster,
        place: usize,
        what: &str,
        files: &[PathBuf],
    ) -> Result<Option<Self>> {
        let pid = cluster.node(place)?.process()?.pid().to_string();
        let log = cluster.dir().join(format!("strace-{place}"));
        let child = std::process::Command::new("strace")
            .args(["-f", "-p", &pid, "-e", "trace=fdatasync,fsync"])
            .args(["-e", &format!("inject=fdatasync,fsync:{what}")])
            .args(files.iter().flat_map(|file| [Path::new("-P"), file]))
            .arg("-o")
            .arg(&log)
            .stderr(std::process::Stdio::piped())
            .spawn();
        let Ok(mut child) = child else {
            qute_e2e::skip("there is no strace")?;
            return Ok(None);
        };
        // Its first line says that it has attached, or why it cannot.
        let mut said = String::new();
        let stderr = child.stderr.take().context("no stderr")?;
        let mut lines = std::io::BufReader::new(stderr);
        std::io::BufRead::read_line(&mut lines, &mut said)?;
        if !said.contains("attached") {
            child.wait()?;
            qute_e2e::skip(&said)?;
            return Ok(None);
        }
        // It must not block on a full pipe.
        std::thread::spawn(move || std::io::copy(&mut lines, &mut std::io::sink()));
        Ok(Some(Self(child)))
    }
}

impl Drop for Injection {
    fn drop(&mut self) {
        // On SIGTERM it detaches, and the broker runs on.
        let pid = rustix::process::Pid::from_child(&self.0);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        let _ = self.0.wait();
    }
}

#[test]
fn broker_with_slow_syncs_hands_over_all_its_partitions() -> Result<()> {
    const LINES: usize = 500;
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, 12, 3)?;
    let write = |cluster: &Cluster| -> Result<()> {
        let lines: String = (0..LINES).map(|key| format!("{key}\tvalue\n")).collect();
        let words = ["produce", TOPIC, "-K", "\t", "--timeout", "50s"];
        let produced = cluster.qute(words).limit(wait::LONG);
        produced.run_with(lines.as_bytes())?.ok()?;
        Ok(())
    };
    write(&cluster)?;
    let slow_id = cluster.busiest_leader(TOPIC)?;
    let slow = cluster.place_of(&slow_id)?;
    let pid = cluster.node(slow)?.process()?.pid();
    let before = procfs::resident_bytes(pid)?;
    let Some(injection) = Injection::start(&mut cluster, slow, "delay_enter=1000000")? else {
        return cluster.stop();
    };
    let since = Instant::now();
    let has_moved = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let mut written = 1;
            while !has_moved.load(Ordering::Relaxed) {
                write(&cluster)?;
                written += 1;
            }
            anyhow::Ok(written)
        });
        let moved = cluster.wait_led(TOPIC, Some(&slow_id));
        eprintln!("all partitions have moved after {:?}", since.elapsed());
        has_moved.store(true, Ordering::Relaxed);
        let written = writing.join();
        moved?;
        written.map_err(|_| anyhow::anyhow!("a thread panicked"))?
    })?;
    let grown = procfs::resident_bytes(pid)?.saturating_sub(before);
    ensure!(grown < 64 * MIB, "memory grew by {} MiB", grown / MIB);
    drop(injection);
    write(&cluster)?;
    let output = cluster.qute(["consume", TOPIC, "-o", "start", "-e"]);
    let read = output.run()?.ok()?.text().lines().count();
    ensure!(read == (written + 1) * LINES, "{read} of {written} times");
    cluster.stop()
}

#[test]
fn broker_whose_replica_of_the_cluster_log_has_failed_goes_on_serving() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 1)?;
    cluster.create_topic(TOPIC, 1, 1)?;
    produce(&cluster, 0..2)?;
    let log = segments(cluster.nodes[0].dir(), true)?;
    let Some(injection) = Injection::start_on(&mut cluster, 0, "error=EIO:when=1", &log)? else {
        return cluster.stop();
    };
    std::thread::scope(|scope| {
        // It writes to the log of the cluster. The client tries again until it is open again.
        let created = scope.spawn(|| {
            let words = ["topic", "create", "other", "--timeout", "50s"];
            let created = cluster.qute(words).limit(wait::LONG).run()?;
            created.ok()
        });
        wait::until_true("the failure", wait::LONG, || {
            Ok(cluster.nodes[0].log()?.contains("a replica has failed"))
        })?;
        drop(injection);
        produce(&cluster, 2..4)?;
        verify(&cluster, 0..4)?;
        let created = created.join();
        created.map_err(|_| anyhow::anyhow!("a thread panicked"))?
    })?;
    cluster.node(0)?.wait_ready()?;
    produce(&cluster, 4..6)?;
    verify(&cluster, 0..6)?;
    cluster.stop()
}

#[test]
fn producer_faster_than_the_disk_takes_little_memory() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 1)?;
    let raw = Raw::connect(&cluster.nodes[0].address())?;
    let topic = raw.create_topic(TOPIC, 1)?.ok().context("refused")?;
    raw.wait_leader(&topic)?;
    let pid = cluster.node(0)?.process()?.pid();
    let before = procfs::peak_resident_bytes(pid)?;
    let Some(injection) = Injection::start(&mut cluster, 0, "delay_enter=1000000")? else {
        return cluster.stop();
    };
    let value = vec![7; 1 << 20];
    let mut stored = 0;
    for _ in 0..8 {
        // What does not fit is refused at once.
        let outcomes = raw.produce(&topic, vec![wire::batch(&[&value])?; 32])?;
        stored += outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    }
    drop(injection);
    ensure!(stored > 64, "only {stored} batches were stored");
    let grown = procfs::peak_resident_bytes(pid)?.saturating_sub(before);
    // 64 MiB of newest entries are kept for readers in any case.
    ensure!(grown < 160 * MIB, "memory grew by {} MiB", grown / MIB);
    cluster.stop()
}

#[test]
fn disk_that_fails_gives_a_few_lines_that_name_the_topics() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 1)?;
    cluster.create_topic("orders", 40, 1)?;
    let before = cluster.nodes[0].log()?.len();
    let Some(injection) = Injection::start(&mut cluster, 0, "error=EIO")? else {
        return cluster.stop();
    };
    let lines = String::from_iter((0..1000).map(|key| format!("{key}=v\n")));
    cluster
        .qute(["produce", "orders", "-K", "=", "--timeout", "3s"])
        .run_with(lines.as_bytes())?
        .expect(3)?;
    cluster.node(0)?.wait_says("a replica has failed")?;
    let log = cluster.nodes[0].log()?.split_off(before);
    drop(injection);
    ensure!(
        log.lines().count() <= 15 && log.contains("orders (") && !log.contains("openraft"),
        "{log}"
    );
    cluster.node(0)?.kill()?;
    cluster.stop()
}
