//! One machine: its disk, and the process of its broker, which does what the program `qute-broker` does.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use parking_lot::Mutex;
use qute_broker::{Broker, Settings};
use qute_log::fs::SimFs;
use tokio_util::sync::CancellationToken;

use crate::world::{Host, Process, World};

pub const DATA_DIR: &str = "/data";
pub const DISK_BYTES: u64 = 64 << 30;
/// As in the program.
const STOP_DEADLINE: Duration = Duration::from_secs(25);

pub struct Machine {
    pub name: String,
    /// `HOST:PORT`, for clients and brokers.
    pub address: String,
    pub rack: String,
    pub host: Arc<Host>,
    settings: Mutex<BTreeMap<String, String>>,
    disk: Arc<Mutex<SimFs>>,
    /// What happens when the disk switches off after its last change.
    armed: Arc<Mutex<Option<Crash>>>,
    daemon: Mutex<Option<Arc<Daemon>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Crash {
    Kill,
    PowerCut,
}

/// One start of the broker.
struct Daemon {
    process: Arc<Process>,
    broker: Mutex<Weak<Broker>>,
    sigterm: CancellationToken,
    error: Mutex<Option<String>>,
}

impl Daemon {
    async fn main(&self, config: Settings, disk: SimFs) -> Result<()> {
        let start = Broker::start_with_fs(config, Arc::new(disk));
        let Some(started) = self.sigterm.run_until_cancelled(start).await else {
            return Ok(());
        };
        let broker = Arc::new(started?);
        *self.broker.lock() = Arc::downgrade(&broker);
        let fatal = self.sigterm.run_until_cancelled(broker.fatal()).await;
        if self.process.is_alive() {
            // A kill during the shutdown must not hide it.
            self.error.lock().clone_from(&fatal);
        }
        let Some(broker) = Arc::into_inner(broker) else {
            bail!("the broker is still borrowed");
        };
        let stopped = tokio::time::timeout(STOP_DEADLINE, broker.shutdown()).await;
        if let Some(fatal) = fatal {
            bail!(fatal);
        }
        ensure!(stopped.is_ok(), "stopped without waiting for the disk");
        Ok(())
    }
}

fn empty_disk() -> SimFs {
    let disk = SimFs::new(qute_env::random::random());
    disk.set_capacity(DISK_BYTES);
    disk
}

impl Machine {
    pub(super) fn new(world: &Arc<World>, number: usize, ip: Ipv4Addr, rack: &str) -> Self {
        let machine = Self {
            name: format!("b{number}"),
            address: format!("{ip}:7700"),
            rack: rack.to_owned(),
            host: Host::new(world, ip.into()),
            settings: Mutex::default(),
            disk: Arc::new(Mutex::new(empty_disk())),
            armed: Arc::default(),
            daemon: Mutex::default(),
        };
        machine.set("name", &machine.name);
        machine.set("listen", &machine.address);
        machine.set("rack", rack);
        machine.set("data_dir", DATA_DIR);
        machine.set("http", "");
        machine
    }

    /// Changes a setting of `docs/CONFIG.md` for the next start.
    pub fn set(&self, key: &str, value: &str) {
        self.settings
            .lock()
            .insert(key.to_owned(), value.to_owned());
    }

    /// Starts the broker unless it runs, and does not wait for it.
    ///
    /// # Errors
    /// A setting is invalid.
    pub fn start(&self) -> Result<()> {
        if self.process().is_some() {
            return Ok(());
        }
        let settings = self.settings.lock().clone().into_iter();
        let variables = settings.map(|(key, value)| (format!("QUTE_{key}").into(), value.into()));
        let config = Settings::load(None, variables, [])?;
        self.power_on();
        let disk = self.disk();
        let process = Process::new(&self.host, &self.name);
        let (watched, host, armed) = (
            disk.clone(),
            Arc::clone(&self.host),
            Arc::clone(&self.armed),
        );
        process.end_when(move || {
            if watched.is_off() && *armed.lock() == Some(Crash::PowerCut) {
                host.world.network.set_power(host.ip, false);
            }
            watched.is_off()
        });
        let daemon = Arc::new(Daemon {
            process: Arc::clone(&process),
            broker: Mutex::default(),
            sigterm: CancellationToken::new(),
            error: Mutex::default(),
        });
        *self.daemon.lock() = Some(Arc::clone(&daemon));
        let slot = Arc::clone(&self.disk);
        process.spawn(async move {
            let ended = daemon.main(config, disk.clone()).await;
            if daemon.process.is_alive() {
                if let Err(error) = ended {
                    tracing::error!("the broker exits: {error}");
                    *daemon.error.lock() = Some(error.to_string());
                }
                daemon.process.kill();
                *slot.lock() = disk.restart();
            }
        });
        Ok(())
    }

    /// SIGTERM. Returns once the process has ended.
    pub async fn stop(&self) {
        if let Some(daemon) = self.daemon() {
            daemon.sigterm.cancel();
            daemon.process.ended().await;
        }
    }

    /// SIGKILL.
    pub fn kill(&self) {
        if let Some(process) = self.process() {
            process.kill();
        }
        *self.disk.lock() = self.disk().restart();
    }

    /// The machine stays silent until [`power_on`](Self::power_on) or [`start`](Self::start).
    pub fn cut_power(&self) {
        self.host.world.network.set_power(self.host.ip, false);
        self.kill();
        *self.disk.lock() = self.disk().crash();
    }

    pub fn power_on(&self) {
        self.host.world.network.set_power(self.host.ip, true);
    }

    /// Kills the broker or cuts the power in the middle of its work, after so many changes of files.
    pub fn crash_after(&self, changes: u64, crash: Crash) {
        self.disk().power_off_after(changes);
        let mut armed = self.armed.lock();
        *armed = (*armed).max(Some(crash));
    }

    /// Does not wait any longer for the changes of [`crash_after`](Self::crash_after).
    pub fn crash_now_if_armed(&self) {
        self.disk().cancel_power_off();
        let armed = self.armed.lock().take();
        match armed {
            Some(Crash::Kill) => self.kill(),
            Some(Crash::PowerCut) => self.cut_power(),
            None => {}
        }
    }

    /// SIGSTOP or SIGCONT.
    pub fn set_frozen(&self, is_frozen: bool) {
        if let Some(process) = self.process() {
            process.set_frozen(is_frozen);
        }
    }

    /// The disk. The handle is good until the broker's process ends.
    pub fn disk(&self) -> SimFs {
        let is_running = self.process().is_some();
        let mut disk = self.disk.lock();
        if !is_running && disk.is_off() {
            *disk = if self.armed.lock().take() == Some(Crash::PowerCut) {
                disk.crash()
            } else {
                disk.restart()
            };
        }
        disk.clone()
    }

    /// Kills the broker if it runs, and puts in an empty disk.
    pub fn replace_disk(&self) {
        self.kill();
        *self.disk.lock() = empty_disk();
    }

    /// Exchanges the disks and the settings `name`, `seeds` and `expect` of two machines whose brokers do not run.
    pub fn exchange(&self, other: &Self) {
        let (ours, theirs) = (self.disk(), other.disk());
        *self.disk.lock() = theirs;
        *other.disk.lock() = ours;
        // The last exit belongs to the broker, too.
        std::mem::swap(&mut *self.daemon.lock(), &mut *other.daemon.lock());
        let (mut ours, mut theirs) = (self.settings.lock(), other.settings.lock());
        for key in ["name", "seeds", "expect"] {
            if let Some((ours, theirs)) = ours.get_mut(key).zip(theirs.get_mut(key)) {
                std::mem::swap(ours, theirs);
            }
        }
    }

    /// The last message of a broker that has refused to start or has ended by itself.
    pub fn exit_error(&self) -> Option<String> {
        let daemon = self.daemon().filter(|it| !it.process.is_alive())?;
        daemon.error.lock().clone()
    }

    /// The reasons of `/readyz`; `None` unless the broker would answer.
    pub fn waits_for(&self) -> Option<Vec<String>> {
        self.process().filter(|it| !it.is_frozen())?;
        self.with_broker(Broker::waits)
    }

    pub fn is_ready(&self) -> bool {
        self.waits_for().is_some_and(|waits| waits.is_empty())
    }

    /// Calls the broker within its process; `None` unless it is between its start and its stop.
    pub fn with_broker<T>(&self, call: impl FnOnce(&Broker) -> T) -> Option<T> {
        let broker = self.daemon()?.broker.lock().upgrade()?;
        Some(self.process()?.enter(|| call(&broker)))
    }

    /// The broker's process, while it is alive.
    pub fn process(&self) -> Option<Arc<Process>> {
        Some(Arc::clone(&self.daemon()?.process)).filter(|process| process.is_alive())
    }

    fn daemon(&self) -> Option<Arc<Daemon>> {
        self.daemon.lock().clone()
    }
}
