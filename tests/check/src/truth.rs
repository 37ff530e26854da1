//! What a run has done to the machines. The checkers compare the cluster's reports with it.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::time::Duration;

use qute_proto::ids::BrokerId;
use tokio::time::Instant;

use crate::deployment::{Fault, Node};
use crate::targets::Targets;

/// By then a broker has noticed what a fault has done to it.
const AFTERMATH: Duration = Duration::from_secs(5);

/// What a disk has gone through since it was empty.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Disk {
    /// Damage can stay unnoticed for any time, so only a new disk ends this.
    pub(crate) is_damaged: bool,
    pub(crate) times_full: u32,
    /// It has failed or was full since its broker was last started.
    pub(crate) has_failed_since_start: bool,
    /// It has replaced another one.
    pub(crate) is_replacement: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct MachineState {
    /// `None` until the broker on this disk has answered.
    pub(crate) id: Option<BrokerId>,
    pub(crate) disk: Disk,
    /// Somebody works on it, or it is to stay down: the supervisor leaves it alone.
    pub(crate) is_held: bool,
    /// Its disk is replaced, and the cluster has not been ready since.
    pub(crate) is_refilling: bool,
    /// File operations were made to fail since its broker was last well.
    pub(crate) had_eio: bool,
    /// It was frozen, or its disk was slow, since its broker was last started or well.
    pub(crate) was_delayed: bool,
    /// When its last fault was healed.
    pub(crate) healed_at: Option<Instant>,
    pub(crate) is_exit_judged: bool,
    /// File operations were made to fail since its broker was last started or well.
    pub(crate) had_eio_since_start: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Truth {
    pub(crate) machines: Vec<MachineState>,
    /// The brokers whose disks were replaced.
    pub(crate) former: Vec<BrokerId>,
    /// Injected and not healed.
    pub(crate) faults: Vec<Fault>,
    /// When the last fault ended that can keep a live quorum from committing.
    pub(crate) hindered_until: Option<Instant>,
    /// Replicas may have failed since the cluster was last ready. They are opened again only after minutes.
    pub(crate) may_have_failed_replicas: bool,
    /// The broker that shall have no replicas.
    pub(crate) drained: Option<BrokerId>,
    /// Brokers for which a drain, or the end of one, has an unknown outcome.
    pub(crate) maybe_drained: BTreeSet<BrokerId>,
    /// The moves that the operator has asked for since the cluster was last settled and healed.
    pub(crate) targets: Targets,
}

impl Truth {
    pub(crate) fn new(machines: usize) -> Self {
        Self {
            machines: vec![MachineState::default(); machines],

            ..Self::default()
        }
    }

    /// Notes a fault, unless it conflicts with one that is present.
    pub(crate) fn add(&mut self, fault: &Fault) -> bool {
        let conflicts = |other: &Fault| match (fault, other) {
            (Fault::Cut { .. }, _) => fault == other,
            // S19 allows for one wrong clock.
            (Fault::ClockStep { .. }, Fault::ClockStep { .. }) => true,
            _ => discriminant(fault) == discriminant(other) && victim(fault) == victim(other),
        };
        if self.faults.iter().any(conflicts) {
            return false;
        }
        self.faults.push(fault.clone());
        self.mark(fault);
        true
    }

    fn mark(&mut self, fault: &Fault) {
        match *fault {
            Fault::Eio { machine, .. } => {
                self.machines[machine].had_eio = true;
                self.machines[machine].disk.has_failed_since_start = true;
                self.machines[machine].had_eio_since_start = true;
                self.may_have_failed_replicas = true;
            }
            Fault::FullDisk { machine, .. } => {
                self.machines[machine].disk.times_full += 1;
                self.machines[machine].disk.has_failed_since_start = true;
            }
            Fault::SlowDisk { machine, .. } | Fault::Freeze { machine } => {
                self.machines[machine].was_delayed = true
            }
            _ => {}
        }
    }

    pub(crate) fn remove(&mut self, fault: &Fault, now: Instant) {
        self.faults.retain(|it| it != fault);
        if let Some(machine) = victim(fault) {
            self.machines[machine].healed_at = Some(now);
        }
        if hinders(fault) {
            self.hindered_until = Some(now);
        }
    }

    pub(crate) fn faults_of(&self, machine: usize) -> impl Iterator<Item = &Fault> {
        self.faults
            .iter()
            .filter(move |it| victim(it) == Some(machine))
    }

    pub(crate) fn note_start(&mut self, machine: usize) {
        let has_eio = self
            .faults_of(machine)
            .any(|it| matches!(it, Fault::Eio { .. }));
        let is_delayed = self
            .faults_of(machine)
            .any(|it| matches!(it, Fault::SlowDisk { .. } | Fault::Freeze { .. }));
        let is_full = self
            .faults_of(machine)
            .any(|it| matches!(it, Fault::FullDisk { .. }));
        let state = &mut self.machines[machine];
        state.disk.has_failed_since_start = has_eio || is_full;
        (state.had_eio_since_start, state.was_delayed) = (has_eio, is_delayed);
        state.is_exit_judged = false;
    }

    /// A broker that is ready a while after its last fault is well: those faults excuse nothing more.
    pub(crate) fn note_broker_ready(&mut self, machine: usize, now: Instant) {
        let has_fault = self.faults_of(machine).next().is_some();
        let state = &mut self.machines[machine];
        if !has_fault && state.healed_at.is_some_and(|at| now >= at + AFTERMATH) {
            (state.had_eio, state.had_eio_since_start, state.was_delayed) = (false, false, false);
        }
    }

    pub(crate) fn note_new_disk(&mut self, machine: usize) {
        let state = &mut self.machines[machine];
        state.is_refilling = true;
        state.disk = Disk {
            is_replacement: true,
            ..Disk::default()
        };
        if let Some(id) = state.id.take() {
            self.former.push(id);
            self.drained.take_if(|it| *it == id);
            self.maybe_drained.remove(&id);
        }
        let present: Vec<Fault> = self.faults_of(machine).cloned().collect();
        present.iter().for_each(|fault| self.mark(fault));
    }

    /// S30: from here on, any one broker can be lost.
    pub(crate) fn note_ready(&mut self) {
        self.may_have_failed_replicas = false;
        for machine in &mut self.machines {
            machine.is_refilling = false;
        }
    }

    pub(crate) fn shall_run(&self, machine: usize) -> bool {
        !self.machines[machine].is_held && !self.faults_of(machine).any(is_crash)
    }

    /// The machines that may lack data, so that no quorum can count on them.
    pub(crate) fn unreliable(&self) -> BTreeSet<usize> {
        let machines = self.machines.iter().enumerate();
        let found = machines.filter(|(_, it)| it.is_refilling || it.disk.is_damaged);
        found.map(|(machine, _)| machine).collect()
    }

    /// Whether partitions with three replicas keep a majority if this disk goes.
    pub(crate) fn can_lose(&self, machine: usize) -> bool {
        !self.machines[machine].is_refilling && self.unreliable().iter().all(|it| *it == machine)
    }
}

/// The one machine that a fault is confined to.
pub(crate) fn victim(fault: &Fault) -> Option<usize> {
    let only = |nodes: &[Node]| match nodes {
        [Node::Broker(machine)] => Some(*machine),
        _ => None,
    };
    match fault {
        Fault::LostAnswers | Fault::LateRequests => None,
        Fault::Cut { from, to } => only(from).or(only(to)),
        Fault::BadLink { node, .. } | Fault::Reset { node } => only(&[*node]),
        Fault::Kill { machine, .. }
        | Fault::PowerCut { machine, .. }
        | Fault::Freeze { machine }
        | Fault::FullDisk { machine, .. }
        | Fault::SlowDisk { machine, .. }
        | Fault::Eio { machine, .. }
        | Fault::MtuBlackHole { machine }
        | Fault::FlippedBit { machine }
        | Fault::BadSector { machine }
        | Fault::ClockStep { machine, .. } => Some(*machine),
    }
}

pub(crate) fn is_crash(fault: &Fault) -> bool {
    matches!(fault, Fault::Kill { .. } | Fault::PowerCut { .. })
}

/// Whether a fault can keep brokers that are alive from committing.
pub(crate) fn hinders(fault: &Fault) -> bool {
    !is_crash(fault)
        && !matches!(
            fault,
            Fault::ClockStep { .. } | Fault::LostAnswers | Fault::LateRequests
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_disk_goes_only_after_the_cluster_was_ready_without_the_first() {
        let mut truth = Truth::new(3);
        let losable = |truth: &Truth| [0, 1, 2].map(|machine| truth.can_lose(machine));
        truth.machines[1].disk.is_damaged = true;
        truth.note_ready();
        assert_eq!(losable(&truth), [false, true, false]);
        truth.note_new_disk(1);
        assert_eq!(losable(&truth), [false; 3]);
        truth.note_ready();
        assert_eq!(losable(&truth), [true; 3]);
    }

    #[test]
    fn only_one_clock_is_wrong_at_a_time() {
        let mut truth = Truth::new(3);
        let step = |machine| Fault::ClockStep { machine, by_ms: 1 };
        assert!(truth.add(&step(0)));
        assert!(!truth.add(&step(1)));
        truth.remove(&step(0), Instant::now());
        assert!(truth.add(&step(1)));
    }
}
