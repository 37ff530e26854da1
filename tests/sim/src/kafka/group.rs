//! The two groups, and what happens to their members.
//!
//! The members of the reading group are restarted, killed and frozen, and can return with the other protocol. Those of the steady group
//! only send heartbeats, and nothing happens to them.
//!
//! Each group has classic members, members with `group.protocol=consumer`, or both, and any member can be static. In the end, each
//! partition has to have an owner, and the reading group has to commit its end (`kafka.owned_in_the_end`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use parking_lot::Mutex;
use qute_proto::ids::TopicId;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::epochs::Epochs;
use super::member::Member;
use super::owners::Owners;
use super::{CATCH_UP, Run, STEADY_GROUP, rebalances};
use crate::jobs::{one_of, up_to};
use crate::until;
use crate::world::Process;

const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Group {
    pub(super) run: Arc<Run>,
    pub(super) name: &'static str,
    pub(super) topic: &'static str,
    pub(super) topic_id: TopicId,
    /// Of its classic members.
    pub(super) is_cooperative: bool,
    /// Each new member draws from these whether it is classic.
    are_classic: [bool; 3],
    are_static: [bool; 3],
    pub(super) owners: Mutex<Owners>,
    pub(super) epochs: Mutex<Epochs>,
    /// How many partitions the leader of each classic generation has assigned.
    pub(super) assigned: Mutex<BTreeMap<i32, usize>>,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Restart,
    Kill,
    Freeze,
    /// It thaws beside its successor.
    FreezeAndReplace,
}

struct Running {
    number: usize,
    process: Arc<Process>,
    sigterm: CancellationToken,
}

impl Group {
    pub(super) async fn new(
        run: &Arc<Run>,
        name: &'static str,
        topic: &'static str,
    ) -> Result<Arc<Self>> {
        let topic_id = run.client.describe_topic(topic).await?.id;
        Ok(Arc::new(Self {
            run: Arc::clone(run),
            name,
            topic,
            topic_id,
            is_cooperative: one_of([false, true]),
            are_classic: one_of([
                [true; 3],
                [false; 3],
                [true, true, false],
                [true, true, false],
            ]),
            are_static: [(); 3].map(|()| one_of([false, true])),
            owners: Mutex::default(),
            epochs: Mutex::default(),
            assigned: Mutex::default(),
        }))
    }

    pub(super) fn is_steady(&self) -> bool {
        self.name == STEADY_GROUP
    }

    pub(super) fn partitions(&self) -> i32 {
        if self.is_steady() {
            1
        } else {
            self.run.partitions.load(Relaxed)
        }
    }

    pub(super) fn note(&self, member: usize, text: &str) {
        self.run
            .note(Some(self.name), &format!("member {member} {text}"));
    }

    /// Adds the last faults and steps of members to a violation.
    pub(super) fn explain(&self, error: &anyhow::Error) -> anyhow::Error {
        anyhow!(
            "group {}: {error:#}\n{}",
            self.name,
            self.run.history_of(self.name)
        )
    }

    pub(super) fn start_steady_members(self: &Arc<Self>) {
        for slot in 0..rebalances::MEMBERS {
            self.start(slot);
        }
    }

    /// Starts three members, and returns when the faults have ended. The last members go on.
    pub(super) async fn hit_members(self: &Arc<Self>) -> Result<()> {
        let mut members = [0, 1, 2].map(|slot| self.start(slot));
        let mut pause = up_to(10_000);
        while self.run.goes_on_after(pause).await {
            let slot: usize = one_of([0, 1, 2]);
            let member = &mut members[slot];
            // A killed member of the consumer protocol keeps its partitions for 45 s, which makes the seed longer.
            let fault = one_of([
                Fault::Restart,
                Fault::Restart,
                Fault::Kill,
                Fault::Freeze,
                Fault::FreezeAndReplace,
            ]);
            self.note(member.number, &format!("gets the fault {fault:?}"));
            self.run.count(&format!("members.{fault:?}"), 1);
            match fault {
                Fault::Restart => {
                    self.stop(member).await;
                    *member = self.start(slot);
                }
                Fault::Kill => {
                    self.kill(member);
                    *member = self.start(slot);
                }
                Fault::Freeze => self.freeze(member).await,
                Fault::FreezeAndReplace => {
                    let old = std::mem::replace(member, self.start(slot));
                    self.freeze(&old).await;
                    sleep(up_to(3000)).await;
                    self.stop(&old).await;
                }
            }
            pause = up_to(12_000);
        }
        Ok(())
    }

    fn start(self: &Arc<Self>, slot: usize) -> Running {
        let instance = self.are_static[slot].then(|| format!("instance{slot}"));
        let member = Member::new(self, instance, one_of(self.are_classic));
        let process = self
            .run
            .cluster
            .program(&format!("{}-member{}", self.name, member.number));
        let running = Running {
            number: member.number,
            process: Arc::clone(&process),
            sigterm: member.sigterm.clone(),
        };
        let group = Arc::clone(self);
        running.process.spawn(async move {
            let violation = member
                .main()
                .await
                .err()
                .map(|it| group.explain(&it).to_string())
                .unwrap_or_default();
            assert!(violation.is_empty(), "{violation}");
            process.kill();
        });
        running
    }

    async fn freeze(&self, member: &Running) {
        member.process.set_frozen(true);
        sleep(up_to(14_000)).await;
        self.note(member.number, "thaws");
        member.process.set_frozen(false);
    }

    async fn stop(&self, member: &Running) {
        member.sigterm.cancel();
        let _ = timeout(CLOSE_TIMEOUT, member.process.ended()).await;
        self.kill(member);
    }

    fn kill(&self, member: &Running) {
        member.process.kill();
        self.note(member.number, "has ended");
        self.owners.lock().end(member.number, self.run.now());
    }

    pub(super) async fn judge(&self) -> Result<()> {
        let settled = until("each partition has an owner", CATCH_UP, async || {
            let unowned = self
                .owners
                .lock()
                .unowned(self.partitions(), self.run.now());
            if let Some(partition) = unowned {
                bail!("partition {partition} has none");
            }
            ensure!(
                !self.is_steady() || self.run.rebalances.lock().is_stable(),
                "the group is not stable"
            );
            Ok(Some(()))
        });
        settled.await.map_err(|it| self.explain(&it))?;
        self.run
            .count_judged("owned_in_the_end", self.partitions().try_into()?, 0);
        Ok(())
    }
}
