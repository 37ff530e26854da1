//! Starts, kills and freezes the programs. They are futures of the main task, since a mirror stays on one thread.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use qute_check::Violation;
use tokio::time::sleep;

use super::Run;
use super::programs::Role;
use crate::archives::is_outage;
use crate::jobs::{one_of, up_to};
use crate::world::Process;

impl Run {
    /// Ends only with a violation.
    pub(super) async fn keep_programs(&self) -> Result<()> {
        let mut all = FuturesUnordered::from_iter(Role::ALL.map(|role| self.keep(role)));
        all.next().await.unwrap_or(Ok(()))
    }

    async fn keep(&self, role: Role) -> Result<()> {
        loop {
            sleep(Duration::from_millis(200) + up_to(1000)).await;
            if !self.kept.lock().contains(&role) {
                continue;
            }
            let process = Process::new(&self.hosts[&role], &format!("{role:?}"));
            self.processes.lock().insert(role, Arc::clone(&process));
            let ended = tokio::select! {
                biased;
                () = process.ended() => Ok(()),
                ended = process.enter(|| qute_env::task::bind(self.program(role))) => ended,
            };
            process.kill();
            self.owns_archive.lock().remove(&role);
            if role.begins_anew() {
                self.ledger.lock().received.remove(&role);
            }
            if let Err(error) = ended {
                let text = format!("{role:?} has failed: {error:#}");
                if !is_outage(&error) {
                    return Err(Violation::new("combined", text).into());
                }
                self.note(&text);
            }
        }
    }

    /// Kills all other programs for good.
    pub(super) fn run_only(&self, roles: &[Role]) {
        self.note(&format!("only {roles:?} run"));
        *self.kept.lock() = roles.to_vec();
        for (role, process) in self.processes.lock().iter() {
            if !roles.contains(role) {
                process.kill();
            }
        }
    }

    pub(super) fn kill(&self, role: Role) {
        if let Some(process) = self.processes.lock().get(&role) {
            self.note(&format!("{role:?} is killed"));
            self.count("programs_killed");
            process.kill();
        }
    }

    fn set_frozen(&self, role: Role, is_frozen: bool) {
        if let Some(process) = self.processes.lock().get(&role) {
            tracing::info!(?role, is_frozen, "a program is frozen or thawed");
            process.set_frozen(is_frozen);
        }
    }

    /// Freezes some readers, so that they come back to a log that has passed their positions.
    pub(super) fn freeze_readers(&self) -> Vec<Role> {
        let mut roles = self.setup.roles.clone();
        roles.retain(|it| !Role::WRITERS.contains(it) && !matches!(it, Role::Gateway(_)));
        roles.retain(|_| one_of([false, true]));
        self.note(&format!("{roles:?} are frozen"));
        for &role in &roles {
            self.set_frozen(role, true);
        }
        roles
    }

    /// A frozen program runs on, or a successor resumes from its commits.
    pub(super) fn thaw_or_replace(&self, role: Role) {
        self.set_frozen(role, false);
        if !role.begins_anew() && one_of([false, true]) {
            self.kill(role);
        }
    }

    /// So that each seed hits one. The pause can outlast its lease.
    pub(super) async fn disturb_agent(&self) {
        sleep(up_to(6000)).await;
        let (role, pause) = (one_of(Role::AGENTS), up_to(one_of([1000, 16_000])));
        self.note(&format!("for {pause:?}, {role:?} is frozen"));
        self.set_frozen(role, true);
        sleep(pause).await;
        self.thaw_or_replace(role);
    }

    /// Hits the programs and the archive's store.
    pub(super) async fn disturb(&self, length: Duration) {
        let end = self.now() + length;
        while self.now() < end {
            let any = one_of(Role::ALL);
            // The agents take the hits of the programs that they replace.
            let role = match self.setup.roles.contains(&any) {
                true => any,
                false => one_of(Role::AGENTS),
            };
            let pause = up_to(one_of([1000, 6000]));
            let (store, percent) = (self.store(), one_of([0, 0, 30, 100]));
            self.note(&format!(
                "for {pause:?}, {role:?} is frozen and the store fails {percent}% of its requests"
            ));
            store.fail(percent);
            self.set_frozen(role, true);
            sleep(pause).await;
            self.thaw_or_replace(role);
            store.fail(0);
        }
    }
}
