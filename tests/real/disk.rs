//! A disk that is full: at the start, while records arrive, and for a while.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use qute_e2e::cluster::Cluster;
use qute_e2e::wait;

use crate::bins;

/// A broker on a tmpfs of this size, with `fill_kib` taken; `None` where the
/// system has no user namespaces.
fn on_small_disk(size: &str, fill_kib: u32) -> Result<Option<Cluster>> {
    if !qute_e2e::small_disk::is_available()? {
        return Ok(None);
    }
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.node(0)?.use_small_disk(size, fill_kib)?;
    Ok(Some(cluster))
}

#[test]
fn disk_full_at_first_start_is_fatal_and_named() -> Result<()> {
    let Some(mut cluster) = on_small_disk("64k", 1000)? else {
        return Ok(());
    };
    cluster.start_one(0)?;
    let code = cluster.node(0)?.wait_end(wait::LONG)?;
    ensure!(code == Some(1), "ended with {code:?}");
    let log = cluster.nodes[0].log()?.to_lowercase();
    ensure!(
        log.contains("space") || log.contains("full"),
        "no clear line: {log}"
    );
    ensure!(!log.contains("panicked"), "{log}");
    cluster.stop()
}

#[test]
fn disk_full_refuses_records_and_keeps_serving() -> Result<()> {
    let Some(mut cluster) = on_small_disk("96m", 0)? else {
        return Ok(());
    };
    cluster.start_all()?;
    cluster.create_topic("t", 1, 1)?;
    let mut line = vec![b'x'; 100_000];
    line.push(b'\n');
    let input = line.repeat(2000);
    let words = ["produce", "t", "--timeout", "5s"];
    let output = cluster
        .qute(words)
        .limit(Duration::from_secs(90))
        .run_with(&input)?;
    ensure!(
        matches!(output.code, Some(1 | 3 | 4)),
        "200 MB went to a disk of 96: {:?} {}",
        output.code,
        output.stderr
    );
    let said = output.stderr.to_lowercase();
    ensure!(
        said.contains("full") || said.contains("space"),
        "no reason: {said}"
    );

    ensure!(
        cluster.node(0)?.process()?.ended()?.is_none(),
        "the broker has ended"
    );
    let output = cluster
        .qute(["consume", "t", "-e", "-f", r"%o\n"])
        .run()?
        .ok()?;
    let count = output.text().lines().count();
    ensure!(count > 100, "only {count} records are readable");
    let info = cluster.qute(["cluster", "info"]).run()?;
    ensure!(
        info.code == Some(1) && info.text().contains("full"),
        "{}",
        info.text()
    );
    cluster.stop()
}

#[test]
fn s4_disk_that_another_program_fills_and_frees_only_delays_writing() -> Result<()> {
    let Some(mut cluster) = on_small_disk("96m", 0)? else {
        return Ok(());
    };
    cluster.start_all()?;
    let other = cluster.node(0)?.file_beside_data("other")?;
    fill_and_free(&cluster, &other)?;
    let output = cluster.qute(["consume", "t", "-e"]).run()?.ok()?;
    ensure!(output.text() == "before\nafter\n", "{}", output.text());
    cluster.stop()
}

fn fill_and_free(cluster: &Cluster, other: &Path) -> Result<()> {
    let produce = |line: &[u8]| {
        let words = ["produce", "t", "--timeout", "50s"];
        cluster.qute(words).limit(wait::LONG).run_with(line)?.ok()
    };
    cluster.create_topic("t", 1, 1)?;
    cluster.create_topic("u", 1, 1)?;
    produce(b"before\n")?;
    let mut file = std::fs::File::create(other)?;
    while file.write(&[0; 4096]).is_ok() {}
    // Until it looks at the disk again, the broker accepts records. Replicas count as full earlier, some MiB above the reserve.
    wait::until_true("the broker to notice the full disk", wait::LONG, || {
        let metrics = cluster.nodes[0].metrics()?;
        let reserve = metrics.sum("qute_storage_reserve_bytes");
        Ok(metrics.sum("qute_replica_condition") > 0.0
            && metrics.sum("qute_storage_available_bytes") < reserve)
    })?;
    std::thread::scope(|scope| {
        let produced = scope.spawn(|| produce(b"after\n"));
        // The log of the cluster has to grow for this.
        let delete = ["topic", "delete", "u", "--timeout", "50s"];
        let deleted = scope.spawn(move || cluster.qute(delete).limit(wait::LONG).run()?.ok());
        wait::until_true("a refusal", wait::LONG, || {
            let metrics = cluster.nodes[0].metrics()?;
            Ok(metrics.sum("qute_storage_full_refusals_total") > 0.0)
        })?;
        drop(file);
        std::fs::remove_file(other)?;
        for result in [deleted.join(), produced.join()] {
            result.map_err(|_| anyhow!("a thread panicked"))??;
        }
        Ok(())
    })
}

/// Kills the broker, and starts it on a tmpfs that has its files and not one free byte.
fn restart_without_space(cluster: &mut Cluster, keeps_ballast: bool) -> Result<()> {
    let dir = cluster.nodes[0].dir().to_path_buf();
    let seen = cluster
        .node(0)?
        .file_beside_data("other")?
        .with_file_name(dir.file_name().context("no name")?);
    let saved = cluster.dir().join(format!("saved-{keeps_ballast}"));
    // The tmpfs ends with the process.
    cluster.node(0)?.pause()?;
    let mut copy = std::process::Command::new("cp");
    ensure!(copy.arg("-a").args([&seen, &saved]).status()?.success());
    cluster.node(0)?.kill()?;
    let script = format!(
        "mount -t tmpfs -o size=96m tmpfs '{disk}' && cp -r --sparse=never '{saved}' '{dir}' && \
         {{ {keeps_ballast} || rm -f '{dir}/BALLAST'; cat /dev/zero > '{disk}/fill' 2>/dev/null; true; }} && \
         exec \"$@\"",
        disk = dir.parent().context("no parent")?.display(),
        saved = saved.display(),
        dir = dir.display(),
    );
    cluster
        .node(0)?
        .set_wrap(&["unshare", "-rm", "sh", "-c", &script, "sh"]);
    cluster.start_one(0)?;
    wait::until_true("the broker to serve", wait::LONG, || {
        ensure!(
            cluster.node(0)?.process()?.ended()?.is_none(),
            "it has ended"
        );
        Ok(cluster.leaders("t").is_ok())
    })
}

#[test]
fn broker_starts_on_a_full_disk_and_serves_reads_and_deletions() -> Result<()> {
    let Some(mut cluster) = on_small_disk("96m", 0)? else {
        return Ok(());
    };
    cluster.start_all()?;
    let input: String = (0..80).map(crate::impaired::line).collect();
    let run = |cluster: &Cluster, words: &[&str], input: &str| {
        let command = cluster.qute(words).args(["--timeout", "50s"]);
        command.limit(wait::LONG).run_with(input.as_bytes())?.ok()
    };
    for topic in ["t", "trimmed", "deleted"] {
        let words = ["topic", "create", topic, "--partitions", "1"];
        let command = cluster.qute(words).args(["--config", "segment_bytes=1MiB"]);
        command.run()?.ok()?;
        run(
            &cluster,
            &["produce", topic, "--compression", "none"],
            &input,
        )?;
    }
    let trim = ["topic", "trim", "trimmed", "--before", "end"];
    let delete = ["topic", "delete", "deleted"];
    let mut expected = input;
    // A directory of an earlier release has no ballast.
    for (keeps_ballast, deletion) in [(false, &trim[..]), (true, &delete[..])] {
        restart_without_space(&mut cluster, keeps_ballast)?;
        let read = run(&cluster, &["consume", "t", "-o", "start", "-e"], "")?;
        ensure!(read.text() == expected, "other records were read");
        wait::until_true("a refusal", wait::LONG, || {
            let produce = cluster.qute(["produce", "trimmed", "--timeout", "1s"]);
            let refused = produce.run_with(b"refused\n")?;
            assert_ne!(refused.code, Some(0), "a record was stored");
            Ok(refused.stderr.contains("full"))
        })?;
        run(&cluster, deletion, "")?;
        run(&cluster, &["produce", "t"], "after\n")?;
        expected += "after\n";
    }
    cluster.stop()
}
