//! The programs of a run. They use the client's public API, and record what they see in the [`History`].
//!
//! A seed chooses the programs and the habits of each, so that one run does much of a few things (swarm testing).
//!
//! | file | holds |
//! | --- | --- |
//! | `payload.rs` | records that name and verify themselves |
//! | `context.rs` | what each program has: its client, its random choices, the phase of the run |
//! | `producer.rs`, `reader.rs`, `member.rs`, `appender.rs`, `worker.rs`, `observer.rs`, `surveyor.rs` | the programs |
//! | `watch.rs` | records their sessions, claims and views |
//! | `load.rs` | bursts and pauses of the writers |
//! | `supervisor.rs` | starts, stops, kills and freezes them |
//! | `final_read.rs` | reads topics and disks at the end |

mod appender;
mod context;
mod deadline;
mod final_read;
mod load;
mod member;
mod observer;
mod payload;
mod producer;
mod reader;
mod supervisor;
mod surveyor;
mod watch;
mod worker;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use qute_client::Position;
use qute_env::task::spawn_in;
use tokio::sync::watch::Sender;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::checkers;
use crate::deployment::Deployment;
use crate::history::{
    Crew, CrewKind, Entry, Event, FinalState, FinalTopics, History, JobEnd, Name,
};
use context::{Choices, Phase, Shared};
use deadline::Deadline;
pub use final_read::{forced_recovery, read_disks, read_topics};
pub use load::Load;
use member::Group;
pub use producer::probe;
use supervisor::{Role, Supervisor};

#[derive(Clone, Copy, Debug)]
pub struct Config {
    pub seed: u64,
    /// Of all producers together, on average.
    pub batches_per_second: f64,
    /// Whether programs are killed and frozen.
    pub disturbs: bool,
    /// Whether there are more groups, whose members live shorter.
    pub stresses_groups: bool,
}

impl Config {
    /// Whether the run has a queue, which needs its topic of dead letters.
    pub fn has_queue(&self) -> bool {
        Choices::new(!self.seed).percent(60)
    }
}

/// The running programs. Dropping it kills them.
pub struct Work {
    shared: Arc<Shared>,
    groups: BTreeSet<Name>,
    producers: JoinSet<()>,
    consumers: JoinSet<()>,
}

impl Work {
    /// The programs use the topics whose creation is in `history`, now or later.
    pub fn start(
        deployment: Arc<dyn Deployment>,
        history: History,
        load: Load,
        config: Config,
    ) -> Self {
        let mut choices = Choices::new(config.seed);
        let mut roles = choose_roles(&mut choices, &history, config);
        roles.extend(choose_crews(&mut choices, &history, config));
        let groups = roles.iter().filter_map(Role::group).cloned().collect();
        let shared = Arc::new(Shared {
            history,
            load,
            machines: deployment.machines(),
            batch_interval: Duration::from_secs(1).div_f64(config.batches_per_second),
            kills_and_freezes: config.disturbs,
            stresses_groups: config.stresses_groups,
            results: Default::default(),
            phase: Sender::new(Phase::Disturbed),
            suspended: Sender::new(None),
        });
        let (mut producers, mut consumers) = (JoinSet::new(), JoinSet::new());
        for role in roles {
            let set = match role {
                Role::Producer { .. } | Role::Appender => &mut producers,
                _ => &mut consumers,
            };
            let supervisor = Supervisor::new(&shared, &deployment, role, choices.fork());
            spawn_in(set, supervisor.run());
        }
        Self {
            shared,
            groups,
            producers,
            consumers,
        }
    }

    /// With the queue and the transform.
    pub(crate) fn groups(&self) -> &BTreeSet<Name> {
        &self.groups
    }

    /// Asks the members of a group to stop, and starts none until `operation` has ended.
    pub(crate) async fn without_members<T>(
        &self,
        group: &str,
        operation: impl Future<Output = T>,
    ) -> T {
        self.shared.suspended.send_replace(Some(group.into()));
        let result = operation.await;
        self.shared.suspended.send_replace(None);
        result
    }

    /// Thaws all programs, and stops, kills and freezes none any more.
    pub fn calm(&self) {
        self.enter(Phase::Calm);
    }

    /// Closes the producers. The cluster has to be healed.
    pub async fn end_writes(&mut self) {
        self.enter(Phase::CatchingUp);
        std::mem::take(&mut self.producers).join_all().await;
    }

    /// Gives the consumers `limit` to catch up, or longer while they make progress, and closes them. `recreated` has the
    /// topics that were created again.
    pub async fn finish(&mut self, recreated: FinalTopics, limit: Duration) {
        let state = FinalState {
            topics: recreated,
            ..FinalState::default()
        };
        let history = &self.shared.history;
        history.record(Event::CatchUpBegan);
        let (deadline, mut pause) = (Deadline::after(limit), Duration::from_secs(1));
        while !deadline.has_passed() && !checkers::has_caught_up(&history.entries(), &state) {
            sleep(pause).await;
            pause = (pause + Duration::from_millis(500)).min(Duration::from_secs(10));
            deadline.note(progress(&history.entries()));
        }
        history.record(Event::CatchUpEnded);
        self.enter(Phase::Over);
        std::mem::take(&mut self.consumers).join_all().await;
    }

    fn enter(&self, next: Phase) {
        self.shared
            .phase
            .send_modify(|phase| *phase = next.max(*phase));
    }
}

/// How many different records the consumers have got through since the catch-up began, and offsets they have committed.
fn progress(entries: &[Entry]) -> usize {
    let events = entries.iter().rev().map(|it| &it.event);
    let recent = events.take_while(|it| !matches!(it, Event::CatchUpBegan));
    let steps = recent.filter_map(|event| match event {
        Event::JobEnded(job, JobEnd::Done) | Event::Transformed(job) => {
            Some((&job.program, &job.place, job.offset))
        }
        Event::Received {
            program: who,
            place,
            offset,
            ..
        }
        | Event::Committed {
            group: who,
            place,
            offset,
            ..
        } => Some((who, place, *offset)),
        _ => None,
    });
    // A program that fails again and again must not earn time under each of its names: only those count that ran before.
    let earlier = entries
        .iter()
        .take_while(|it| !matches!(it.event, Event::CatchUpBegan));
    let known = BTreeSet::from_iter(earlier.filter_map(|it| match &it.event {
        Event::Connected(name, _) | Event::Committed { group: name, .. } => Some(name),
        _ => None,
    }));
    BTreeSet::from_iter(steps.map(|(who, place, offset)| (known.get(who), place, offset))).len()
}

/// The producers, readers and groups of a run.
fn choose_roles(choices: &mut Choices, history: &History, config: Config) -> Vec<Role> {
    let producers = choices.pick(&[1, 2, 3]);
    let mut roles: Vec<_> = (0..producers)
        .map(|_| Role::Producer { producers })
        .collect();
    roles.extend((0..choices.pick(&[0, 1, 1, 2])).map(|_| Role::Reader));
    roles.extend(vec![Role::Surveyor; choices.pick(&[0, 1, 2])]);
    let mut groups = Vec::new();
    let more = if config.stresses_groups { 5 } else { 0 };
    for _ in 0..choices.pick(&[0, 1, 1, 2, 2]) + more {
        let (members, has_namesake) = (choices.pick(&[1, 1, 2, 2, 3]), choices.percent(25));
        let group = Group {
            is_shared: members > 1 || has_namesake,
            // The name decides which partition of `__groups` stores it.
            name: format!("group-{}", choices.below(1_000_000_000)).into(),
            topics: choices.selection(history),
            start: choices.pick(&[Position::Start, Position::End]),
            bounded_percent: choices.pick(&[0, 0, 30, 100]),
        };
        let stable_percent = choices.pick(&[0, 50, 100]);
        for number in 0..members {
            let instance = choices
                .percent(stable_percent)
                .then(|| format!("instance-{number}"));
            let taken = instance.clone().filter(|_| has_namesake && number == 0);
            roles.extend(taken.map(|it| Role::Namesake(group.clone(), it)));
            roles.push(Role::Member(group.clone(), instance));
        }
        groups.push(group.name);
    }
    if !groups.is_empty() {
        roles.push(Role::Observer(
            groups.iter().map(|it| (it.clone(), None)).collect(),
        ));
    }
    roles
}

/// The appenders, the queue and the transform of a run.
fn choose_crews(choices: &mut Choices, history: &History, config: Config) -> Vec<Role> {
    let mut roles = vec![Role::Appender; choices.pick(&[0, 1, 2])];
    let kinds = [
        config.has_queue().then_some(CrewKind::Queue),
        choices.percent(60).then_some(CrewKind::Transform),
    ];
    for kind in kinds.into_iter().flatten() {
        let crew = Crew {
            kind,
            name: format!("{kind:?}-{}", choices.below(1_000_000_000)).into(),
            topics: choices.selection(history),
            crashes_max: choices.pick(&[1, 2, 3, 1000]),
        };
        history.record(Event::Formed(crew.clone()));
        roles.push(Role::Observer(vec![(crew.name.clone(), Some(kind))]));
        roles.extend(vec![Role::Worker(crew); choices.pick(&[1, 2, 3])]);
    }
    roles
}
