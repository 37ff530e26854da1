//! What each fault does to the simulated network, disks and clocks.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use qute_check::deployment::{CLIENT_ZONES, Fault, FileOperation, Node};
use qute_env::random::rng;
use qute_log::fs::{self, FaultOp, Fs as _, SimFs};
use qute_simkit::cluster::{Crash, DISK_BYTES};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::Deployed;
use crate::rules;
use crate::world::net::{BadLink, CallFault};

impl Deployed {
    /// Begins a fault.
    pub fn inject(&self, fault: &Fault) {
        self.faults.lock().push(fault.clone());
        match *fault {
            Fault::Kill {
                machine,
                after_changes: 0,
            } => self.machines[machine].kill(),
            Fault::PowerCut {
                machine,
                after_changes: 0,
            } => self.machines[machine].cut_power(),
            Fault::Kill {
                machine,
                after_changes,
            } => self.machines[machine].crash_after(after_changes, Crash::Kill),
            Fault::PowerCut {
                machine,
                after_changes,
            } => self.machines[machine].crash_after(after_changes, Crash::PowerCut),
            Fault::Reset { node } => {
                for ip in self.ips(&[node]) {
                    self.world.network.reset(ip);
                }
            }
            Fault::LostAnswers => self
                .world
                .network
                .set_call_fault(CallFault::LostAnswer, true),
            Fault::LateRequests => self
                .world
                .network
                .set_call_fault(CallFault::LateRequest, true),
            Fault::ClockStep { machine, by_ms } => self.machines[machine].host.step_clock(by_ms),
            Fault::FlippedBit { machine } => flip_bit(&self.machines[machine].disk()),
            Fault::BadSector { machine } => break_sector(&self.machines[machine].disk()),
            Fault::FullDisk {
                machine,
                free_bytes,
            } => {
                let disk = self.machines[machine].disk();
                disk.set_capacity(disk.used_bytes() + free_bytes);
            }
            Fault::Cut { .. } | Fault::BadLink { .. } | Fault::MtuBlackHole { .. } => {
                self.update_network()
            }
            Fault::Freeze { machine }
            | Fault::SlowDisk { machine, .. }
            | Fault::Eio { machine, .. } => self.update_machine(machine),
        }
    }

    /// Ends a fault, if it was injected.
    pub fn heal(&self, fault: &Fault) {
        let Some(at) = self.faults.lock().iter().position(|active| active == fault) else {
            return;
        };
        self.faults.lock().remove(at);
        match *fault {
            Fault::Kill { machine, .. } | Fault::PowerCut { machine, .. } => {
                self.machines[machine].crash_now_if_armed();
                if matches!(fault, Fault::PowerCut { .. }) {
                    self.machines[machine].power_on();
                }
            }
            Fault::LostAnswers => self
                .world
                .network
                .set_call_fault(CallFault::LostAnswer, false),
            Fault::LateRequests => self
                .world
                .network
                .set_call_fault(CallFault::LateRequest, false),
            Fault::Reset { .. } | Fault::FlippedBit { .. } | Fault::BadSector { .. } => {}
            Fault::ClockStep { machine, by_ms } => self.machines[machine].host.step_clock(-by_ms),
            Fault::FullDisk { machine, .. } => {
                self.machines[machine].disk().set_capacity(DISK_BYTES)
            }
            Fault::Cut { .. } | Fault::BadLink { .. } | Fault::MtuBlackHole { .. } => {
                self.update_network()
            }
            Fault::Freeze { machine }
            | Fault::SlowDisk { machine, .. }
            | Fault::Eio { machine, .. } => self.update_machine(machine),
        }
    }

    /// Whatever has filled the old disk fills the new one, too.
    pub(super) fn fill_new_disk(&self, number: usize) {
        for fault in self.faults.lock().iter() {
            if let Fault::FullDisk {
                machine,
                free_bytes,
            } = *fault
                && machine == number
            {
                self.machines[machine].disk().set_capacity(free_bytes);
            }
        }
    }

    fn ips(&self, nodes: &[Node]) -> Vec<IpAddr> {
        let mut ips = Vec::new();
        for node in nodes {
            match *node {
                Node::Broker(machine) => ips.push(self.machines[machine].host.ip),
                Node::Clients(zone) => {
                    ips.extend(self.programs.lock().iter().skip(zone).step_by(CLIENT_ZONES))
                }
            }
        }
        ips
    }

    pub(super) fn update_network(&self) {
        let (mut cuts, mut bad) = (BTreeSet::new(), Vec::new());
        let mut black_holes = BTreeSet::new();
        for fault in self.faults.lock().iter() {
            match *fault {
                Fault::Cut { ref from, ref to } => {
                    let to = self.ips(to);
                    for from in self.ips(from) {
                        cuts.extend(to.iter().filter(|to| **to != from).map(|to| (from, *to)));
                    }
                }
                Fault::BadLink {
                    node,
                    loss_percent,
                    delay_max,
                } => bad.extend(self.ips(&[node]).into_iter().map(|host| BadLink {
                    host,
                    loss_percent,
                    delay_max,
                })),
                Fault::MtuBlackHole { machine } => {
                    let from = self.machines[machine].host.ip;
                    black_holes.extend(self.machines.iter().map(|to| (from, to.host.ip)));
                }
                _ => {}
            }
        }
        self.world.network.set_faults(cuts, bad);
        self.world.network.set_mtu_black_holes(black_holes);
    }

    /// Applies the lasting faults of a machine, also to a new process.
    pub(super) fn update_machine(&self, number: usize) {
        let (mut is_frozen, mut latency) = (false, None);
        let disk = self.machines[number].disk();
        disk.clear_faults();
        for fault in self.faults.lock().iter() {
            match *fault {
                Fault::Freeze { machine } if machine == number => is_frozen = true,
                Fault::SlowDisk {
                    machine,
                    latency_max,
                } if machine == number => latency = latency.max(Some(latency_max)),
                Fault::Eio {
                    machine,
                    operation,
                    skip,
                    times,
                } if machine == number => {
                    for &op in operations(operation) {
                        disk.inject(fs::Fault {
                            op,
                            path_contains: String::new(),
                            skip,
                            times,
                            errno: libc::EIO,
                        });
                    }
                }
                _ => {}
            }
        }
        self.machines[number].set_frozen(is_frozen);
        self.machines[number].host.set_slow_disk(latency);
    }
}

fn operations(operation: FileOperation) -> &'static [FaultOp] {
    match operation {
        FileOperation::Read => &[FaultOp::Read],
        FileOperation::Write => &[FaultOp::Write],
        FileOperation::Fsync => &[FaultOp::Sync],
        FileOperation::Directory => &[
            FaultOp::Create,
            FaultOp::Rename,
            FaultOp::Remove,
            FaultOp::SyncDir,
        ],
    }
}

fn flip_bit(disk: &SimFs) {
    if let Some((path, at)) = stored_byte(disk) {
        excuse(disk, &path, 1);
        let bit = 1 << rng().random_range(0..8);
        let flipped = disk.damage(&path, |bytes| bytes[at] ^= bit);
        tracing::info!(path = %path.display(), at, ?flipped, "a bit flips");
    }
}

fn break_sector(disk: &SimFs) {
    if let Some((path, at)) = stored_byte(disk) {
        excuse(disk, &path, rules::ANYTHING);
        let broken = disk.break_page(&path, at as u64);
        tracing::info!(path = %path.display(), at, ?broken, "a sector breaks");
    }
}

fn excuse(disk: &SimFs, file: &Path, frames: usize) {
    if !rules::excuse(file, frames) {
        rules::excuse_disk(disk);
    }
}

/// A position in a random file, in front of its preallocated zeros. As on a real disk, most are in segments. Many are near the end,
/// where damage resembles a torn tail.
fn stored_byte(disk: &SimFs) -> Option<(PathBuf, usize)> {
    let weight = |(path, size): &(PathBuf, u64)| match path.extension() {
        _ if *size == 0 => 0,
        Some(extension) if extension == "log" => 8,
        _ => 1,
    };
    let files = disk.file_sizes();
    let (path, size) = files.choose_weighted(&mut rng(), weight).ok()?;
    let mut bytes = vec![0; usize::try_from(*size).ok()?];
    let last = match disk.open(path).ok()?.read_at(&mut bytes, 0) {
        Ok(_) => bytes.iter().rposition(|byte| *byte != 0)?,
        Err(_) => bytes.len() - 1,
    };
    let first = last.saturating_sub(*[500, 2000, last, last].choose(&mut rng())?);
    Some((path.clone(), rng().random_range(first..=last)))
}
