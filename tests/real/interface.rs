//! What scripts rely on stays: flags, variables, settings, JSON fields, metrics and exit codes.
//!
//! Each line of the files in `tests/data/interface` is `subject => facts`, with the facts that `tests/record-releases` has taken from
//! the released programs. This release has to show all of them, and may show more.

mod facts;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use qute_e2e::binaries::Binaries;
use qute_e2e::cluster::Cluster;
use qute_e2e::command::{Qute, Running};
use qute_e2e::ports::Port;
use qute_e2e::{http, wait};

use crate::bins;
use facts::Facts;

const TESTS: &str = env!("CARGO_MANIFEST_DIR");

/// The released programs, if their facts are to be added to the lists.
fn recorded_programs() -> Option<Binaries> {
    Binaries::from_env("TEST_QUTE_RECORD")
}

fn list(name: &str) -> PathBuf {
    Path::new(TESTS).join("data/interface").join(name)
}

/// Checks that no released fact is missing, and returns the line for those that were found.
fn check(subject: &str, released: &str, found: Facts) -> Result<String> {
    // A field that was null is listed without a type, and may have any.
    let is_found = |fact: &str| {
        found
            .iter()
            .any(|it| it == fact || it.split(':').next() == Some(fact))
    };
    let gone = Vec::from_iter(released.split_whitespace().filter(|it| !is_found(it)));
    let found = Vec::from_iter(found).join(" ");
    ensure!(
        gone.is_empty(),
        "`{subject}` has lost {gone:?}; it has {found}"
    );
    Ok(format!("{subject} => {found}").trim_end().to_owned())
}

fn save_if_recording(name: &str, lines: &[String]) -> Result<()> {
    if recorded_programs().is_some() {
        std::fs::write(list(name), lines.join("\n") + "\n")?;
    }
    Ok(())
}

#[test]
fn released_commands_keep_their_flags() -> Result<()> {
    let programs = recorded_programs().unwrap_or_else(bins);
    let mut found = BTreeMap::new();
    for program in [programs.qute, programs.broker] {
        let script = Qute::new(&program).args(["completion", "fish"]).run()?;
        found.extend(facts::of_completion(&script.ok()?.text()));
    }
    let mut lines = Vec::new();
    for line in std::fs::read_to_string(list("flags.txt"))?.lines() {
        let (command, released) = line.split_once(" =>").context("no arrow")?;
        lines.push(check(
            command,
            released,
            found.remove(command).unwrap_or_default(),
        )?);
    }
    for (command, flags) in found {
        lines.push(check(&command, "", flags)?);
    }
    save_if_recording("flags.txt", &lines)
}

/// Runs the lines of `commands.txt`, whose header describes them.
struct Shell {
    background: Vec<Running>,
    cluster: Cluster,
    exporter: Port,
}

impl Shell {
    fn start(programs: &Binaries) -> Result<Self> {
        let mut cluster = Cluster::prepare(programs, 3)?;
        cluster.encrypt()?;
        for node in &mut cluster.nodes {
            let audit = format!("QUTE_AUDIT_LOG={}.audit", node.dir().display());
            node.set_wrap(&["env", &audit, "QUTE_LOG_FORMAT=json"]);
        }
        cluster.start_all()?;
        std::os::unix::fs::symlink(&programs.qute, cluster.dir().join("qute"))?;
        std::os::unix::fs::symlink(&programs.broker, cluster.dir().join("qute-broker"))?;
        Ok(Self {
            background: Vec::new(),
            cluster,
            exporter: Port::take()?,
        })
    }

    fn command(&self) -> Result<Qute> {
        let dir = self.cluster.dir().to_string_lossy();
        Ok(Qute::new(Path::new("env"))
            .args(["-C", &dir])
            .env("PATH", &format!("{dir}:{}", std::env::var("PATH")?))
            .env("QUTE_BOOTSTRAP", &self.cluster.bootstrap())
            .env("QUTE_CLIENT_CA", "certificates/ca.pem")
            .env("QUTE_CLIENT_CERTIFICATE", "certificates/b0.pem")
            .env("QUTE_CLIENT_KEY", "certificates/b0-key.pem")
            .env("QUTE_CONTEXTS", "contexts.toml")
            .env("EXPORTER", &self.exporter.address())
            .env("ROOT", &format!("{TESTS}/.."))
            .env("JSON", "--output=json"))
    }

    fn observe(&mut self, line: &str) -> Result<Facts> {
        let scrape = |address: String| anyhow::Ok(http::get(&address, "/metrics")?.body);
        if let Some(line) = line.strip_suffix(" &") {
            let command = self.command()?.args(["sh", "-c", &format!("exec {line}")]);
            self.background.push(command.spawn()?);
            Ok(Facts::new())
        } else if let Some(place) = line.strip_prefix("@kill b") {
            self.cluster.node(place.parse()?)?.kill()?;
            Ok(Facts::new())
        } else if line == "@metrics of the brokers" {
            let texts = self.cluster.nodes.iter().map(|it| scrape(it.http()));
            Ok(facts::of_metrics(&texts.collect::<Result<String>>()?))
        } else if line == "@metrics of the exporter" {
            Ok(facts::of_metrics(&scrape(self.exporter.address())?))
        } else {
            // `timeout` ends the whole pipeline.
            let command = self
                .command()?
                .args(["timeout", "-sKILL", "50", "sh", "-c", line]);
            let output = command.run()?;
            eprint!("{}", output.stderr);
            Ok(facts::of_output(&output))
        }
    }
}

#[test]
fn released_settings_json_fields_metrics_and_exit_codes_stay() -> Result<()> {
    let mut shell = Shell::start(&recorded_programs().unwrap_or_else(bins))?;
    let mut lines = Vec::new();
    for line in std::fs::read_to_string(list("commands.txt"))?.lines() {
        if line.starts_with('#') {
            lines.push(line.to_owned());
            continue;
        }
        let (subject, released) = line.split_once(" =>").context("no arrow")?;
        let has_no_result = subject.ends_with('&') || subject.starts_with("@kill");
        let is_recorded = !released.is_empty() || recorded_programs().is_some();
        ensure!(has_no_result || is_recorded, "`{subject}` has no facts");
        let (command, limit) = match subject.strip_prefix("~ ") {
            Some(command) => (command, wait::LONG),
            None => (subject, Duration::ZERO),
        };
        lines.push(wait::until("the released facts", limit, || {
            check(subject, released, shell.observe(command)?).map(Some)
        })?);
    }
    save_if_recording("commands.txt", &lines)?;
    shell.cluster.stop()
}

/// Only a move that is under way shows them.
#[test]
fn released_json_fields_of_a_copy_stay() -> Result<()> {
    let copy = qute_cli::output::Copying {
        broker: "b0".into(),
        copied_bytes: 1,
        total_bytes: 2,
    };
    let json = serde_json::to_value(copy)?;
    ensure!(json["broker"] == "b0" && json["copied_bytes"] == 1 && json["total_bytes"] == 2);
    Ok(())
}

#[test]
fn cluster_info_with_allow_unready_exits_0_whenever_the_cluster_answers() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    let info = ["cluster", "info", "--output", "json"];
    for place in 0..2 {
        cluster.node(place)?.kill()?;
        cluster.qute(info).run()?.expect(1)?;
        let answered = cluster.qute(info).args(["--allow-unready"]).run()?.ok()?;
        ensure!(answered.json()?["ready"] == false);
    }
    cluster.node(2)?.kill()?;
    cluster
        .qute(info)
        .args(["--allow-unready"])
        .run()?
        .expect(1)?;
    cluster.stop()
}

#[test]
fn version_and_build_info_name_the_same_commit() -> Result<()> {
    let (programs, version) = (bins(), env!("CARGO_PKG_VERSION"));
    let cluster = Cluster::start(&programs, 1)?;
    let mut series = cluster.nodes[0].metrics()?.0.into_keys();
    let info = series
        .find(|it| it.starts_with("qute_build_info"))
        .context("no build info")?;
    let commit = info
        .split('"')
        .skip_while(|it| *it != ",commit=")
        .nth(1)
        .context("no label")?;
    // A checkout without a reflog may leave the commit unknown.
    let is_checkout = Path::new(TESTS).join("../.git/logs").exists();
    ensure!(!(is_checkout && commit.is_empty()), "{info}");
    let suffix = format!(" ({commit})").replace(" ()", "");
    for (program, name) in [(programs.qute, "qute"), (programs.broker, "qute-broker")] {
        let print = |flag| anyhow::Ok(Qute::new(&program).args([flag]).run()?.ok()?.text());
        assert_eq!(print("-V")?, format!("{name} {version}\n"));
        // The programs can have been compiled before and after an edit.
        let expected = format!("{name} {version}{suffix}\n").replace("-dirty", "");
        assert_eq!(print("--version")?.replace("-dirty", ""), expected);
    }
    cluster.stop()
}
