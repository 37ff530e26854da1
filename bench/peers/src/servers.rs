//! The processes of one system under test, with a directory of their own.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

use crate::procfs;

/// What is compared.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum System {
    /// Acknowledges what a majority has synced.
    Qute,
    /// With `sync_interval: always`.
    NatsSynced,
    /// With the default: synced every two minutes.
    NatsDefault,
}

/// Where the programs are.
#[derive(Debug)]
pub struct Programs {
    /// `qute-broker`.
    pub qute_broker: PathBuf,
    /// `nats-server`.
    pub nats_server: PathBuf,
}

/// Running servers. They are killed, and their files deleted, when this is dropped.
#[derive(Debug)]
pub struct Servers {
    /// Addresses for clients.
    pub addresses: Vec<String>,
    processes: Vec<Child>,
    dir: TempDir,
}

/// What all servers together have used so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServerUse {
    /// CPU time, user and system.
    pub cpu_s: f64,
    /// Bytes that the device of their data has taken.
    pub written_bytes: u64,
    /// The most resident memory that each has had, added up.
    pub memory_peak_bytes: u64,
}

impl Servers {
    /// Starts `count` servers that are to form a cluster, with their data in a new directory below `data_dir`.
    pub fn start(
        system: System,
        count: usize,
        programs: &Programs,
        data_dir: &Path,
    ) -> Result<Self> {
        // What the last system has left to write would slow this one down.
        rustix::fs::sync();
        let dir = tempfile::Builder::new()
            .prefix("peers-")
            .tempdir_in(data_dir)
            .with_context(|| format!("no directory for data in {}", data_dir.display()))?;
        let addresses = free_addresses(count)?;
        let others = free_addresses(count)?;
        let mut servers = Self {
            addresses: addresses.clone(),
            processes: Vec::new(),
            dir,
        };
        for (place, (address, other)) in addresses.iter().zip(&others).enumerate() {
            let own_dir = servers.dir.path().join(place.to_string());
            let mut command = match system {
                System::Qute => {
                    let mut command = Command::new(&programs.qute_broker);
                    command
                        .arg(format!("--name=b{place}"))
                        .arg(format!("--data-dir={}", own_dir.display()))
                        .arg(format!("--listen={address}"))
                        .arg(format!("--http={other}"));
                    if count > 1 {
                        command
                            .arg(format!("--seeds={}", addresses.join(",")))
                            .arg(format!("--expect={count}"));
                    }
                    command
                }
                System::NatsSynced | System::NatsDefault => {
                    let config = servers.dir.path().join(format!("{place}.conf"));
                    let synced = system == System::NatsSynced;
                    let text = nats_config(place, address, &own_dir, synced, &others);
                    std::fs::write(&config, text)?;
                    let mut command = Command::new(&programs.nats_server);
                    command.arg("--config").arg(config);
                    command
                }
            };
            // Defaults are compared, whatever the environment sets for a broker.
            for (name, _) in std::env::vars_os() {
                if name.to_string_lossy().starts_with("QUTE_") {
                    command.env_remove(name);
                }
            }
            let log = File::create(servers.log(place))?;
            let child = command
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()
                .with_context(|| format!("can't start {:?}", command.get_program()))?;
            servers.processes.push(child);
        }
        Ok(servers)
    }

    /// Fails if a server has stopped.
    pub fn check(&mut self) -> Result<()> {
        for (place, process) in self.processes.iter_mut().enumerate() {
            if let Some(status) = process.try_wait()? {
                bail!("server {place} has ended with {status}");
            }
        }
        Ok(())
    }

    /// The last lines that each server has printed.
    pub fn log_ends(&self) -> String {
        const LINES: usize = 20;
        let mut text = String::new();
        for place in 0..self.processes.len() {
            let log = std::fs::read(self.log(place)).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let lines: Vec<&str> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(LINES)..].join("\n");
            text += &format!("--- the end of the log of server {place} ---\n{end}\n");
        }
        text
    }

    /// What they have used so far.
    pub fn used(&self) -> Result<ServerUse> {
        // Some leave it to the system when their data go to the disk.
        rustix::fs::sync();
        let pids: Vec<u32> = self.processes.iter().map(Child::id).collect();
        let mut used = ServerUse {
            written_bytes: procfs::written_bytes(self.dir.path(), &pids)?,
            ..ServerUse::default()
        };
        for pid in pids {
            used.cpu_s += procfs::cpu_time(pid)?.as_secs_f64();
            used.memory_peak_bytes += procfs::peak_resident_bytes(pid)?;
        }
        Ok(used)
    }

    fn log(&self, place: usize) -> PathBuf {
        self.dir.path().join(format!("{place}.log"))
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have ended by itself.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Ports that are free now. All are held until the last is found, so that they differ.
fn free_addresses(count: usize) -> Result<Vec<String>> {
    let listeners: Vec<TcpListener> = (0..count)
        .map(|_| TcpListener::bind("127.0.0.1:0"))
        .collect::<std::io::Result<_>>()?;
    let addresses = listeners.iter().map(|listener| {
        let address = listener.local_addr()?;
        Ok(address.to_string())
    });
    addresses.collect()
}

/// Defaults, apart from `synced`. A server alone is no cluster.
fn nats_config(place: usize, address: &str, dir: &Path, synced: bool, routes: &[String]) -> String {
    let dir = dir.display();
    let sync = if synced { "sync_interval: always" } else { "" };
    let mut config = format!(
        "server_name: n{place}\nlisten: \"{address}\"\njetstream {{\n  store_dir: \"{dir}\"\n  {sync}\n}}\n"
    );
    if routes.len() > 1 {
        let urls: Vec<String> = routes
            .iter()
            .map(|route| format!("\"nats-route://{route}\""))
            .collect();
        config += &format!(
            "cluster {{\n  name: peers\n  listen: \"{}\"\n  routes: [{}]\n}}\n",
            routes[place],
            urls.join(", ")
        );
    }
    config
}
