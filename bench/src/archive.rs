//! `qute archive`, `qute consume --archive` and `qute cluster restore --archive` with a directory, each beside the plain command.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use qute_e2e::cluster::Cluster;
use qute_e2e::{flights, process, procfs};
use qute_load::latency::rounded;
use rand::distr::{Alphanumeric, SampleString as _};
use serde_json::{Value, json};

use crate::target;

const COMMAND_LIMIT: Duration = Duration::from_secs(600);

/// `qute-bench archive`
#[derive(Args, Debug)]
pub struct ArchiveArgs {
    /// Brokers
    #[arg(long, default_value_t = 3)]
    brokers: usize,
    /// Partitions
    #[arg(long, default_value_t = 8)]
    partitions: u32,
    /// How often the topic has the input: the flights, and then 60 MB in random records of 1 kB
    #[arg(long, value_delimiter = ',', default_value = "1,10")]
    copies: Vec<usize>,
}

pub(crate) struct Cost {
    pub(crate) seconds: f64,
    pub(crate) peak_bytes: u64,
}

/// Measures each input at each size.
///
/// # Errors
/// When a command fails, or records are missing.
pub fn measure(args: &ArchiveArgs) -> Result<Value> {
    let line = |key| {
        format!(
            "{key}\t{}\n",
            Alphanumeric.sample_string(&mut rand::rng(), 1000)
        )
    };
    let random: String = (0..60_000).map(line).collect();
    let (cluster, mut cases) = (target::own(args.brokers)?, Vec::new());
    for (name, input) in [("flights", flights::text()?), ("1 kB", random.as_bytes())] {
        for &copies in &args.copies {
            eprintln!("{name}, {copies} times");
            let mut case = case(&cluster, args.partitions, input, copies)?;
            case["input"] = json!(name);
            cases.push(case);
        }
    }
    cluster.stop()?;
    Ok(json!({"cases": cases}))
}

fn case(cluster: &Cluster, partitions: u32, input: &[u8], copies: usize) -> Result<Value> {
    let dir = tempfile::tempdir_in(cluster.dir())?;
    let mut file = File::create(dir.path().join("input"))?;
    (0..copies).try_for_each(|_| file.write_all(input))?;
    file.sync_all()?;
    let records = u64::try_from(copies * input.iter().filter(|it| **it == b'\n').count())?;
    let run = |line: &str| timed(cluster, dir.path(), line);
    let read = |flags: &str| {
        let cost = run(&format!(r"consume t -o start -e -f \n {flags}"))?;
        let lines = dir.path().join("output").metadata()?.len();
        ensure!(lines == records, "{lines} of {records} records were read");
        Ok(cost)
    };
    run(&format!(
        "topic create t --partitions {partitions} --config retention_groups=qute-archive"
    ))?;
    let produce = run(r"produce t -K \t")?;
    let consume = read("")?;
    let archive = run("archive t --to archive --end")?;
    let disk = write_objects(dir.path(), copies * input.len())?;
    run("topic trim t --before end")?;
    let read_archive = read("--archive archive")?;
    run("topic delete t")?;
    let restore = run("cluster restore --archive archive")?;
    read("")?;
    run("topic delete t")?;
    let figures = |cost: &Cost, plain: &Cost| {
        json!({
            "records_per_s": (records as f64 / cost.seconds).round(),
            "ratio": rounded(plain.seconds / cost.seconds),
            "peak_mb": cost.peak_bytes / 1_000_000,
        })
    };
    Ok(json!({
        "records": records,
        "megabytes": copies * input.len() / 1_000_000,
        "produce": figures(&produce, &produce),
        "consume": figures(&consume, &consume),
        "archive": figures(&archive, &consume),
        "disk": {"ratio": rounded(consume.seconds / disk.as_secs_f64())},
        "read_archive": figures(&read_archive, &consume),
        "restore": figures(&restore, &produce),
    }))
}

/// How long the disk alone needs for so many bytes, in files of an object's size with an fsync each.
fn write_objects(dir: &Path, bytes: usize) -> Result<Duration> {
    const THREADS: usize = 8;
    let mut object = vec![0_u8; 16 << 20];
    rand::fill(&mut object[..]);
    let write = |thread: usize| -> std::io::Result<()> {
        let share = bytes / THREADS;
        for start in (0..share).step_by(object.len()) {
            let mut file = File::create(dir.join(format!("disk-{thread}-{start}")))?;
            file.write_all(&object[..object.len().min(share - start)])?;
            file.sync_all()?;
        }
        Ok(())
    };
    let began = Instant::now();
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..THREADS).map(|it| scope.spawn(move || write(it))));
        for thread in threads {
            thread.join().ok().context("a writer has panicked")??;
        }
        Ok(began.elapsed())
    })
}

/// Runs `qute` in `dir`, between the files `input` and `output`.
pub(crate) fn timed(cluster: &Cluster, dir: &Path, line: &str) -> Result<Cost> {
    let mut command = Command::new(std::env::current_exe()?.with_file_name("qute"));
    process::clear_settings(&mut command);
    command
        .args(["-b", &cluster.bootstrap()])
        .args(line.split_whitespace())
        .current_dir(dir);
    command
        .stdin(File::open(dir.join("input"))?)
        .stdout(File::create(dir.join("output"))?);
    let (began, mut peak_bytes) = (Instant::now(), 0);
    let mut child = command.spawn().context("cannot start qute")?;
    while began.elapsed() < COMMAND_LIMIT {
        peak_bytes = procfs::peak_resident_bytes(child.id()).unwrap_or(peak_bytes);
        if let Some(status) = child.try_wait()? {
            ensure!(status.success(), "`qute {line}` has ended with {status}");
            return Ok(Cost {
                seconds: began.elapsed().as_secs_f64(),
                peak_bytes,
            });
        }
        std::thread::sleep(Duration::from_millis(3));
    }
    child.kill()?;
    child.wait()?;
    bail!("`qute {line}` takes too long")
}
