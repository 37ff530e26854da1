//! The processes of one system under test, with a directory of their own.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

use crate::procfs;

const COUNT: usize = 3;

/// A system, with the path of its server.
#[derive(Clone, Copy, Debug)]
pub enum System<'a> {
    Qute(&'a Path),
    /// With `sync_interval: always`, or with the default of an fsync every two minutes.
    Nats {
        program: &'a Path,
        is_synced: bool,
    },
}

/// Running servers. They are killed, and their files deleted, when this is dropped.
#[derive(Debug)]
pub struct Servers {
    /// Addresses for clients.
    pub addresses: Vec<String>,
    processes: Vec<Child>,
    dir: TempDir,
}

impl Servers {
    /// Starts three servers that are to form a cluster, with their data in a new directory below `data_dir`.
    pub fn start(system: System<'_>, data_dir: &Path) -> Result<Self> {
        // What the last system has left to write would slow this one down.
        rustix::fs::sync();
        let dir = tempfile::Builder::new()
            .prefix("peers-")
            .tempdir_in(data_dir)
            .with_context(|| format!("no directory for data in {}", data_dir.display()))?;
        let addresses = free_addresses(COUNT)?;
        let others = free_addresses(COUNT)?;
        let mut servers = Self {
            addresses: addresses.clone(),
            processes: Vec::new(),
            dir,
        };
        for (place, (address, other)) in addresses.iter().zip(&others).enumerate() {
            let own_dir = servers.dir.path().join(place.to_string());
            let mut command = match system {
                System::Qute(program) => {
                    let mut command = Command::new(program);
                    command
                        .arg(format!("--name=b{place}"))
                        .arg(format!("--data-dir={}", own_dir.display()))
                        .arg(format!("--listen={address}"))
                        .arg(format!("--http={other}"))
                        .arg(format!("--seeds={}", addresses.join(",")))
                        .arg(format!("--expect={COUNT}"));
                    command
                }
                System::Nats { program, is_synced } => {
                    let config = servers.dir.path().join(format!("{place}.conf"));
                    let text = nats_config(place, address, &own_dir, is_synced, &others);
                    std::fs::write(&config, text)?;
                    let mut command = Command::new(program);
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

    /// The CPU time of all servers so far.
    pub fn cpu_time(&self) -> Result<Duration> {
        // Some leave it to the system when their data go to the disk.
        rustix::fs::sync();
        let pids = self.processes.iter().map(Child::id);
        pids.map(procfs::cpu_time).sum()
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

/// Defaults, apart from `synced`.
fn nats_config(place: usize, address: &str, dir: &Path, synced: bool, routes: &[String]) -> String {
    let dir = dir.display();
    let sync = if synced { "sync_interval: always" } else { "" };
    let urls: Vec<String> = routes
        .iter()
        .map(|route| format!("\"nats-route://{route}\""))
        .collect();
    format!(
        "server_name: n{place}\nlisten: \"{address}\"\njetstream {{\n  store_dir: \"{dir}\"\n  {sync}\n}}\n\
         cluster {{\n  name: peers\n  listen: \"{}\"\n  routes: [{}]\n}}\n",
        routes[place],
        urls.join(", ")
    )
}
