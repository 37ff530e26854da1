//! Places the replicas of all partitions: one task on the controller.
//!
//! It asks all brokers how they are, decides by [`plan`] which partitions shall have other replicas, and stores that in
//! `__cluster` as targets, which the leaders of the partitions reach (`moves.rs`). So a new controller goes on where the last
//! one stopped. What it has seen itself, such as since when a broker is out of reach, begins anew.
//!
//! | file | holds |
//! | --- | --- |
//! | `plan.rs` | which replicas go where (pure) |
//! | `voters.rs` | which brokers vote in `__cluster` |
//! | `report.rs` | what a broker tells about itself |
//! | `contact.rs` | which brokers are new, out of reach, lost or replaced (pure) |
//! | `overview.rs` | which partitions are not as they shall be, since when (pure) |

mod contact;
mod overview;
pub mod plan;
pub mod report;
pub mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use qute_proto::ids::{BrokerId, PartitionId, ReplicaId};
use qute_proto::internal::cluster_command::Command;
use qute_proto::internal::{
    DrainBrokerCommand, PartitionTarget, RemoveBrokerCommand, ReportRequest, SetTargetsCommand,
};
use qute_proto::v1::{self, Drain};
use qute_raft::RaftReplica;
use tokio::time::Instant;

use self::contact::Contacts;
use self::overview::{Reports, Troubles};
use self::plan::{Balance, BrokerCondition, PlannedMove, Situation, plan, plan_balance};
use super::facade::Inner;
use super::features;
use super::reconciler::placements;
use super::view::ClusterView;

/// How often the controller looks at the cluster.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// How often it asks the brokers how they are.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const REPORT_DEADLINE: Duration = Duration::from_secs(2);
/// A new controller waits so long for brokers that do not report.
const FIRST_REPORTS: Duration = Duration::from_secs(15);
const DECIDE_DEADLINE: Duration = Duration::from_secs(5);
/// A move that has made no progress for so long is cancelled.
const STALLED_AFTER: Duration = Duration::from_secs(600);
/// The same if a broker that shall get a replica is out of reach.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
/// The partition is then left alone for so long, doubled each time.
const POSTPONED_FOR: Duration = Duration::from_secs(600);
const POSTPONED_MAX: Duration = Duration::from_secs(7200);

/// What the controller knows about the cluster. Only the controller has it.
#[derive(Clone, Debug, Default)]
pub struct Overview {
    /// Partitions that are not as they shall be.
    pub partitions: Vec<v1::PartitionStatus>,
    /// What keeps it from placing replicas as they shall be.
    pub waits: Vec<String>,
    brokers: BTreeMap<BrokerId, BrokerCondition>,
    bytes: Arc<BTreeMap<PartitionId, u64>>,
    failed: BTreeSet<ReplicaId>,
    leaderless: BTreeSet<PartitionId>,
}

impl Overview {
    /// All moves that spread the replicas evenly.
    #[must_use]
    pub fn plan_balance(&self, view: &ClusterView) -> Vec<PlannedMove> {
        // Somebody wants it now. New brokers count, and the reports about leaders are some seconds old.
        let mut brokers = self.brokers.clone();
        brokers.values_mut().for_each(|it| it.is_new = false);
        plan_balance(Situation {
            view,
            brokers: &brokers,
            bytes: &self.bytes,
            failed: &self.failed,
            leaderless: &BTreeSet::new(),
            postponed: &BTreeSet::new(),
            balance: Balance::UntilEven,
            is_limited: false,
        })
    }
}

/// A move that is under way.
#[derive(Clone, Copy, Debug)]
struct MoveProgress {
    version: u64,
    copied_bytes: u64,
    since: Instant,
}

/// A partition whose move was cancelled.
#[derive(Clone, Copy, Debug)]
struct Postponed {
    until: Instant,
    next: Duration,
}

pub(super) struct Planner {
    inner: Arc<Inner>,
    raft: RaftReplica,
    began: Instant,
    contacts: Contacts,
    reported_at: Option<Instant>,
    reports: Reports,
    bytes: Arc<BTreeMap<PartitionId, u64>>,
    failed_since: BTreeMap<ReplicaId, Instant>,
    progress: BTreeMap<PartitionId, MoveProgress>,
    postponed: BTreeMap<PartitionId, Postponed>,
    troubles: Troubles,
    is_balancing: bool,
}

/// Runs whenever `raft`, the replica of `__cluster`, leads. Ends with it.
pub(super) async fn run(inner: Arc<Inner>, raft: RaftReplica) {
    let mut leadership = raft.watch_leadership();
    loop {
        if leadership.current().is_local {
            let mut planner = Planner::new(Arc::clone(&inner), raft.clone());
            while leadership.current().is_local {
                planner.round().await;
                // A change of the leader is noticed at once.
                let _ = tokio::time::timeout(ROUND_INTERVAL, leadership.changed()).await;
            }
            inner.overview.send_replace(None);
        }
        if leadership.changed().await.is_none() {
            return;
        }
    }
}

impl Planner {
    fn new(inner: Arc<Inner>, raft: RaftReplica) -> Self {
        let now = Instant::now();
        Self {
            contacts: Contacts::new(inner.lost_after),
            inner,
            raft,
            began: now,
            reported_at: None,
            reports: Reports::default(),
            bytes: Arc::default(),
            failed_since: BTreeMap::new(),
            progress: BTreeMap::new(),
            postponed: BTreeMap::new(),
            troubles: Troubles::default(),
            is_balancing: false,
        }
    }

    async fn round(&mut self) {
        let view = Arc::clone(&self.inner.view.borrow());
        if view.cluster_id.is_none() || self.raft.serving().is_none() {
            return;
        }
        let now = Instant::now();
        let is_due = |at: Instant| now.duration_since(at) >= REPORT_INTERVAL;
        if self.reported_at.is_none_or(is_due) {
            self.reported_at = Some(now);
            self.ask_for_reports(&view).await;
            self.note_failures(now);
        }
        let directory = &self.inner.directory;
        let is_alive = |id| directory.broker_state(id) != v1::BrokerState::Dead;
        let mut brokers = self.contacts.look(&view, is_alive, now);
        for (id, condition) in &mut brokers {
            if let Some(report) = self.reports.brokers.get(id) {
                condition.available_bytes = report.available_bytes;
                condition.replicas_max = report.replicas_max;
            }
        }
        let mut overview = Overview {
            partitions: self.troubles.look(&view, &self.reports, directory),
            waits: Vec::new(),
            bytes: Arc::clone(&self.bytes),
            failed: self.failed(now),
            leaderless: self.reports.leaderless(&view),
            brokers,
        };
        if view.feature_level >= features::MOVES {
            overview.waits = self.contacts.waits(&view, &overview.brokers, now);
            voters::change(&self.raft, &view, &overview.brokers).await;
            self.drain_given_up(&view).await;
            self.remove_replaced(&view, &overview.brokers).await;
            self.cancel_stalled(&view, &overview.brokers, now).await;
            self.place(&view, &mut overview, now).await;
        }
        self.inner.overview.send_replace(Some(Arc::new(overview)));
    }

    async fn ask_for_reports(&mut self, view: &ClusterView) {
        let inner = &self.inner;
        let others = view.brokers.values().filter(|it| it.id != inner.me_id());
        let asked: FuturesUnordered<_> = others
            .map(async |broker| {
                let address = inner.directory.addresses.get(broker.id);
                let address =
                    address.map_or_else(|| broker.peer_address.clone(), |it| it.peer_address);
                let report =
                    inner
                        .calls
                        .report(&address, ReportRequest::default(), REPORT_DEADLINE);
                (broker.id, report.await)
            })
            .collect();
        let answers: Vec<_> = asked.collect().await;
        let mut reports = vec![(inner.me_id(), inner.report())];
        for (broker, answer) in answers {
            match answer {
                Ok(report) => reports.push((broker, report)),
                Err(error) => tracing::debug!(%broker, %error, "a broker did not report"),
            }
        }
        self.reports.update(view, reports);
        self.bytes = Arc::new(self.reports.sizes());
    }

    /// A failed replica is opened again and again, and has not recovered before that succeeds.
    fn note_failures(&mut self, now: Instant) {
        let replicas = &self.reports.replicas;
        let is_open = |id: &ReplicaId| replicas.get(id).is_none_or(|it| it.open);
        self.failed_since.retain(|id, _| !is_open(id));
        for (id, _) in replicas.iter().filter(|(_, it)| it.failed) {
            self.failed_since.entry(*id).or_insert(now);
        }
    }

    fn failed(&self, now: Instant) -> BTreeSet<ReplicaId> {
        let is_old = |since: &Instant| now.duration_since(*since) >= self.inner.lost_after;
        let failed = self.failed_since.iter().filter(|(_, since)| is_old(since));
        failed.map(|(id, _)| *id).collect()
    }

    /// S24: brokers that a forced recovery has given up shall have no replicas. Only the brokers that were recovered know them.
    async fn drain_given_up(&self, view: &ClusterView) {
        for id in self.inner.peers.lost_brokers().iter() {
            if view.is_registered(*id) && view.drain(*id) != Drain::Replicas {
                let drain = DrainBrokerCommand {
                    broker_id: id.0,
                    drain: Drain::Replicas.into(),
                };
                self.propose(Command::DrainBroker(drain)).await;
            }
        }
    }

    /// A broker whose address belongs to another one now will not return. It goes once its replicas are elsewhere.
    async fn remove_replaced(
        &self,
        view: &ClusterView,
        brokers: &BTreeMap<BrokerId, BrokerCondition>,
    ) {
        let is_alive = |id| brokers.get(&id).is_some_and(|it| it.is_alive);
        let is_replaced = |id| brokers.get(&id).is_some_and(|it| it.is_replaced);
        let replaced = view.brokers.values().filter(|it| is_replaced(it.id));
        for broker in replaced {
            let id = broker.id;
            if view.replicas_on(id) > 0 || !voters::can_spare(&self.raft, view, id, is_alive) {
                continue;
            }
            let remove = RemoveBrokerCommand {
                broker_id: id.0,
                boot: broker.boot,
            };
            if self.propose(Command::RemoveBroker(remove)).await {
                tracing::info!(broker = %id, "a broker was removed, because another one has taken its place");
            }
        }
    }

    /// Makes the present replicas the target of moves that get nowhere.
    async fn cancel_stalled(
        &mut self,
        view: &ClusterView,
        brokers: &BTreeMap<BrokerId, BrokerCondition>,
        now: Instant,
    ) {
        let mut targets = Vec::new();
        let known = std::mem::take(&mut self.progress);
        self.postponed.retain(|_, it| now < it.until + it.next);
        for (partition, _, placement) in placements(view) {
            let is_moving = !placement.target.is_empty() && placement.target != placement.replicas;
            if !is_moving {
                continue;
            }
            let copies = self.reports.copies(placement);
            let copied_bytes = copies.iter().map(|copy| copy.copied_bytes).sum();
            let progress = known
                .get(&partition)
                .copied()
                .filter(|it| it.version == placement.version && it.copied_bytes == copied_bytes);
            let progress = progress.unwrap_or(MoveProgress {
                version: placement.version,
                copied_bytes,
                since: now,
            });
            self.progress.insert(partition, progress);
            let is_alive = |id| brokers.get(&id).is_some_and(|it| it.is_alive);
            let can_go_on = placement.target.iter().all(|it| is_alive(it.broker));
            let limit = match can_go_on {
                true => STALLED_AFTER,
                false => ABANDONED_AFTER,
            };
            if now.duration_since(progress.since) < limit {
                continue;
            }
            let postponed = self.postponed.entry(partition).or_insert(Postponed {
                until: now,
                next: POSTPONED_FOR,
            });
            // Another broker can take the replica at once.
            if can_go_on {
                postponed.until = now + postponed.next;
                postponed.next = (postponed.next * 2).min(POSTPONED_MAX);
            }
            tracing::warn!(
                partition = view.name_of(partition),
                copied_bytes,
                "a move of replicas makes no progress and is cancelled"
            );
            targets.push(PlannedMove {
                partition,
                version: placement.version,
                brokers: placement.replicas.iter().map(|it| it.broker).collect(),
                renewed: Vec::new(),
            });
        }
        self.set_targets(targets).await;
    }

    async fn place(&mut self, view: &ClusterView, overview: &mut Overview, now: Instant) {
        let has_reported = |(id, it): (&BrokerId, &BrokerCondition)| {
            !it.is_alive || self.reports.brokers.contains_key(id)
        };
        if !overview.brokers.iter().all(has_reported)
            && now.duration_since(self.began) < FIRST_REPORTS
        {
            return;
        }
        let postponed = self.postponed.iter().filter(|(_, it)| now < it.until);
        let postponed = postponed.map(|(partition, _)| *partition).collect();
        let balance = match self.contacts.are_settled(now) {
            false => Balance::Never,
            true if self.is_balancing => Balance::UntilEven,
            true => Balance::IfUneven,
        };
        let planned = plan(Situation {
            view,
            brokers: &overview.brokers,
            bytes: &overview.bytes,
            failed: &overview.failed,
            leaderless: &overview.leaderless,
            postponed: &postponed,
            balance,
            is_limited: true,
        });
        let is_moving = placements(view).any(|(_, _, it)| !it.target.is_empty());
        self.is_balancing = planned.is_balancing || (self.is_balancing && is_moving);
        overview.waits.extend(planned.waits);
        for one in &planned.moves {
            tracing::info!(
                partition = view.name_of(one.partition),
                brokers = ?one.brokers,
                "replicas will be moved"
            );
        }
        self.set_targets(planned.moves).await;
    }

    async fn set_targets(&self, moves: Vec<PlannedMove>) {
        if moves.is_empty() {
            return;
        }
        let targets = moves.into_iter().map(|it| PartitionTarget {
            topic_id: it.partition.topic.to_wire(),
            partition: it.partition.partition,
            version: it.version,
            broker_ids: it.brokers.into_iter().map(|it| it.0).collect(),
            renewed_broker_ids: it.renewed.into_iter().map(|it| it.0).collect(),
        });
        let targets = targets.collect();
        self.propose(Command::SetTargets(SetTargetsCommand { targets }))
            .await;
    }

    async fn propose(&self, command: Command) -> bool {
        let decided = self.inner.proposer.propose(command, DECIDE_DEADLINE).await;
        let refusal = decided.map(|decided| decided.refusal());
        let refusal = refusal.unwrap_or_else(Some);
        if let Some(error) = &refusal {
            tracing::debug!(
                error = error.message,
                "a decision about replicas was not made; trying again"
            );
        }
        refusal.is_none()
    }
}
