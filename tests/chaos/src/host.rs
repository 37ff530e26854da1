//! One machine: its broker, its disk, and the faults that concern only these. All calls block.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use rustix::process::Signal;

use crate::broker::Broker;
use crate::disk::Disk;

pub struct Host {
    /// Dropped before its disk.
    pub broker: Broker,
    /// Without privileges, `dir` is a plain directory.
    disk: Option<Disk>,
    dir: PathBuf,
}

impl Host {
    pub fn new(mut broker: Command, dir: PathBuf, has_disk: bool) -> Result<Self> {
        std::fs::create_dir(&dir)?;
        let disk = has_disk.then(|| Disk::new(&dir)).transpose()?;
        broker.arg("--data-dir").arg(data_dir(&dir));
        let broker = Broker::new(broker, dir.with_extension("log"))?;
        Ok(Self { broker, disk, dir })
    }

    pub fn data_dir(&self) -> PathBuf {
        data_dir(&self.dir)
    }

    pub fn disk(&self) -> Result<&Disk> {
        self.disk.as_ref().context("this fault needs privileges")
    }

    pub fn cut_power(&mut self) -> Result<()> {
        // After SIGKILL no fsync returns, so the broker cannot act on a false success.
        self.broker.end(Signal::KILL)?;
        self.disk()?.cut_power()?;
        self.broker.kill()
    }

    pub fn wipe(&mut self) -> Result<()> {
        self.broker.forget_exit()?;
        if self.data_dir().exists() {
            std::fs::remove_dir_all(self.data_dir())?;
        }
        // Otherwise a power cut brings the old data back.
        Ok(std::fs::File::open(&self.dir)?.sync_all()?)
    }
}

fn data_dir(dir: &Path) -> PathBuf {
    dir.join("data")
}
