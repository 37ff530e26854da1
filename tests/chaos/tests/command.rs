//! How the program ends, with shell scripts for brokers.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;

/// The program without privileges. It works in the directory, and `tmp` in that is its `TMPDIR`.
fn chaos(broker_script: &str) -> Result<(Command, TempDir)> {
    let dir = tempfile::tempdir()?;
    let (broker, tmp) = (dir.path().join("broker"), dir.path().join("tmp"));
    fs::write(&broker, format!("#!/bin/sh\n{broker_script}\n"))?;
    fs::set_permissions(&broker, Permissions::from_mode(0o755))?;
    fs::create_dir(&tmp)?;
    let mut command = Command::new("setpriv");
    if geteuid().is_root() {
        command.args(["--bounding-set=-sys_admin", "--inh-caps=-sys_admin"]);
    }
    command.args([env!("CARGO_BIN_EXE_qute-chaos"), "--seed=7", "--broker"]);
    command.arg(broker).env("TMPDIR", tmp).current_dir(&dir);
    Ok((command, dir))
}

fn is_clean(dir: &TempDir) -> Result<bool> {
    Ok(fs::read_dir(dir.path().join("tmp"))?.next().is_none())
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
    let start = Instant::now();
    while !condition() {
        ensure!(start.elapsed() < Duration::from_secs(60), "never: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

#[test]
fn run_without_privileges_names_the_flag() -> Result<()> {
    let (mut command, dir) = chaos("")?;
    let output = command.output()?;
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8(output.stderr)?.contains("--unprivileged"));
    assert!(is_clean(&dir)?);
    Ok(())
}

#[test]
fn failure_keeps_the_logs_and_prints_the_seed() -> Result<()> {
    let (mut command, _dir) = chaos("echo panicked at the start; exit 101")?;
    let output = command.args(["--unprivileged", "--for=1h"]).output()?;
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let text = String::from_utf8(output.stdout)?;
    assert!(text.ends_with("tests/chaos/run --seed 7\n"), "{text}");
    assert!(text.contains("panic: b0: panicked at the start"), "{text}");
    let kept = text
        .lines()
        .find_map(|line| line.strip_prefix("logs and disks: "));
    let log = Path::new(kept.context("no directory")?).join("machines/b0.log");
    assert!(fs::read_to_string(log)?.contains("panicked"));
    Ok(())
}

#[test]
fn signal_leaves_no_broker_behind() -> Result<()> {
    for signal in [Signal::INT, Signal::TERM, Signal::KILL] {
        let (mut command, dir) = chaos("echo $$ >>pids; exec sleep 600")?;
        let mut run = command
            .arg("--unprivileged")
            .stdout(Stdio::null())
            .spawn()?;
        let pids = || fs::read_to_string(dir.path().join("pids")).unwrap_or_default();
        let started = wait_until("a broker runs", || !pids().is_empty());
        kill_process(Pid::from_child(&run), signal)?;
        let ended = wait_until("it ends", || !matches!(run.try_wait(), Ok(None)));
        run.kill()?;
        let status = run.wait()?;
        started.and(ended)?;
        // A zombie has no program.
        let runs = |pid| Path::new(&format!("/proc/{pid}/exe")).exists();
        wait_until("no broker runs", || {
            !pids().lines().map(str::to_owned).any(runs)
        })?;
        if signal != Signal::KILL {
            assert_eq!(status.code(), Some(130));
            assert!(is_clean(&dir)?);
        }
    }
    Ok(())
}
