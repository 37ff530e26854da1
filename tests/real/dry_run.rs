//! The dry runs that need brokers of their own: at a lower feature level, and stopped. The others are in `cli/tests/live`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use qute_e2e::cluster::Cluster;
use qute_e2e::command::{Output, Qute};
use qute_e2e::wait;

use crate::bins;
use crate::impaired::{produce, segments};

fn qute(cluster: &Cluster, line: &str) -> Result<Output> {
    cluster
        .qute(line.split(' '))
        .args(["--output", "json"])
        .run()
}

/// `line` has `DIR` in place of the data directory.
fn broker(line: &str, dir: &Path) -> Result<Output> {
    let dir = dir.to_string_lossy();
    let words = line.split(' ').map(|word| word.replace("DIR", &dir));
    Qute::new(&bins().broker).args(words).run()
}

/// Every file and directory below `dir`, with its bytes.
fn contents(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::from([(dir.to_owned(), Vec::new())]);
    for entry in dir.read_dir()? {
        let path = entry?.path();
        match path.is_dir() {
            true => found.extend(contents(&path)?),
            false => _ = found.insert(path.clone(), std::fs::read(path)?),
        }
    }
    Ok(found)
}

#[test]
fn every_command_of_the_broker_has_a_dry_run_or_destroys_nothing() -> Result<()> {
    let help = broker("--help", Path::new(""))?.ok()?.text();
    let lines = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let mut without = Vec::new();
    for name in lines.map_while(|line| line.split_whitespace().next()) {
        let own = broker(&format!("help {name}"), Path::new(""))?.ok()?.text();
        without.extend((!own.contains("--dry-run")).then_some(name));
    }
    assert_eq!(without, ["check", "completion", "man", "help"]);
    Ok(())
}

#[test]
fn dry_runs_keep_the_feature_level_and_every_byte_of_a_crashed_broker() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 3)?;
    for node in &mut cluster.nodes {
        node.set_wrap(&["env", "TEST_QUTE_FEATURE_LEVEL=4"]);
    }
    cluster.start_all()?;
    cluster.create_topic("t", 1, 3)?;
    produce(&cluster, 0..3)?;
    // These brokers would take a trial for the change itself.
    qute(&cluster, "topic alter t --set retention_ms=1 --dry-run")?
        .ok()?
        .says("up to 3 records")?;
    qute(&cluster, "topic alter t --set retention_ms=soon --dry-run")?.expect(1)?;
    qute(&cluster, "topic add-partitions t 2 --dry-run")?.ok()?;
    ensure!(qute(&cluster, "topic config t retention_ms")?.json()?[0]["source"] == "default");
    ensure!(qute(&cluster, "topic list")?.json()?[0]["partitions"] == 1);
    qute(&cluster, "cluster finalize --dry-run")?
        .ok()?
        .says("older release")?;

    cluster.stop_all()?;
    for node in &mut cluster.nodes {
        node.set_wrap(&[]);
    }
    cluster.start_all()?;
    wait::until_true("the new release on all brokers", wait::LONG, || {
        let preview = qute(&cluster, "cluster finalize --dry-run")?.ok()?.json()?;
        Ok(preview["destroys"][0]["kind"] == "downgrade")
    })?;
    ensure!(qute(&cluster, "cluster info --allow-unready")?.json()?["feature_level"] == 4);

    let dir = cluster.nodes[0].dir().to_owned();
    broker("restore DIR --dry-run", &dir)?
        .expect(1)?
        .says("in use")?;
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    offline_dry_runs_foretell_their_commands(&dir)
}

fn offline_dry_runs_foretell_their_commands(dir: &Path) -> Result<()> {
    // The second of the three records is damaged.
    let segment = segments(dir, false)?
        .into_iter()
        .next()
        .context("no segment")?;
    let mut bytes = std::fs::read(&segment)?;
    *bytes.get_mut(100_000).context("a short segment")? ^= 1;
    std::fs::write(&segment, bytes)?;
    let replica = {
        // `check` writes the journal into the segments, so it gets a copy.
        let copy = dir.with_extension("copy");
        Qute::new(Path::new("cp"))
            .args(["-a"])
            .args([dir, &copy])
            .run()?
            .ok()?;
        let checked = broker("check DIR", &copy)?.text();
        let line = checked.lines().find(|line| line.ends_with("is damaged"));
        line.and_then(|line| line.split('\t').next())
            .context(checked.clone())?
            .to_owned()
    };
    let truncate = format!("truncate DIR {replica}");
    let before = contents(dir)?;
    for (line, code) in [
        ("truncate DIR other --dry-run", 1),
        ("restore DIR --lost b9 --dry-run", 1),
        ("restore DIR/none --dry-run", 1),
        ("recover DIR --lost b1,b2 --unsafe --dry-run --execute", 2),
        ("restore DIR --lost b1,b2 --dry-run", 0),
        ("recover DIR --lost b1,b2 --dry-run", 0),
        ("recover DIR --lost b1,b2 --unsafe", 0),
        (format!("{truncate} --unsafe --dry-run").as_str(), 0),
    ] {
        broker(line, dir)?.expect(code)?;
        ensure!(
            contents(dir)? == before,
            "`{line}` has changed the directory"
        );
    }
    for (line, acting) in [
        (truncate.as_str(), "--unsafe"),
        ("restore DIR", "--unsafe"),
        ("recover DIR --lost b1,b2", "--unsafe --execute"),
    ] {
        let before = contents(dir)?;
        let dry = broker(&format!("{line} --output json --dry-run"), dir)?.ok()?;
        let foretold = dry.says("nothing was changed")?.json()?;
        ensure!(
            contents(dir)? == before,
            "`{line}` has changed the directory"
        );
        let done = broker(&format!("{line} --output json {acting}"), dir)?
            .ok()?
            .json()?;
        ensure!(
            contents(dir)? != before,
            "`{line} {acting}` has changed nothing"
        );
        // The only topic comes last.
        let end = |rows: &serde_json::Value| rows.as_array()?.last()?["end_offset"].as_u64();
        ensure!(
            [end(&foretold), end(&done)] == [Some(1); 2],
            "{foretold} {done}"
        );
    }
    Ok(())
}
