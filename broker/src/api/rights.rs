//! What the caller of a request may do.
//!
//! Where connections are not encrypted, and for brokers, everything is allowed. Whoever else calls is known by a token or else by
//! a certificate, and needs a rule for each topic and group. Changes count at once, for open streams too.

mod indirect;
mod report;
mod snapshots;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use qute_env::collections::HashSet;
use qute_proto::access::Resource;
use qute_proto::ids::TopicId;
use qute_proto::topic::SNAPSHOT_SUFFIX;
use qute_proto::v1::{self, ErrorCode, Operation};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use super::announcements::Announcements;
use super::audit::{AuditEvent, AuditLog};
use super::quotas::{QuotaExceeded, Quotas, Used};
use crate::cluster::Cluster;
use crate::cluster::metadata::access::{AccessTable, TokenHash};
use crate::cluster::metadata::view::ClusterView;
use crate::directory::Directory;
use crate::net::{Caller, ConnectionInfo};

/// The time that the answer with a new token has to reach the caller whose token it replaces.
const NEW_TOKEN_DELIVERY_MS: u64 = 15_000;

/// What decides about callers.
#[derive(Clone)]
pub struct AccessControl {
    /// Users, rules and quotas come from here.
    pub view: watch::Receiver<Arc<ClusterView>>,
    /// Gets changes and refusals.
    pub audit: AuditLog,
    /// What callers have used.
    pub quotas: Quotas,
    /// What callers have said about themselves.
    pub(crate) announcements: Announcements,
    /// Knows which topics are deleted. `None` in tests of single services.
    directory: Option<Arc<Directory>>,
    /// Knows whether the view has the rules yet. `None` in tests of single services.
    cluster: Option<Cluster>,
}

impl AccessControl {
    /// Follows the users, rules and quotas of the cluster.
    #[must_use]
    pub fn new(view: watch::Receiver<Arc<ClusterView>>, audit: AuditLog) -> Self {
        Self {
            view,
            audit,
            quotas: Quotas::default(),
            announcements: Announcements::default(),
            directory: None,
            cluster: None,
        }
    }

    /// Makes the refusal of a deleted topic final.
    #[must_use]
    pub fn with_directory(mut self, directory: Arc<Directory>) -> Self {
        self.directory = Some(directory);
        self
    }

    /// Makes callers try again while the broker starts.
    pub(crate) fn with_cluster(mut self, cluster: Cluster) -> Self {
        self.cluster = Some(cluster);
        self
    }

    pub(super) fn knows_rules(&self) -> bool {
        let cluster = self.cluster.as_ref();
        cluster.is_none_or(|it| it.readiness().knows_rules())
    }

    /// Clients take a refusal as final, so none may come from a view that lacks the rules.
    ///
    /// # Errors
    /// `UNAVAILABLE`. Only a caller with a certificate is told what the broker waits for.
    pub(super) fn check_knows_rules(&self, caller: &Caller) -> Result<(), Status> {
        if self.knows_rules() {
            return Ok(());
        }
        let text = "this broker does not know the users and rules yet, try again";
        Err(Status::unavailable(match &self.cluster {
            Some(cluster) if *caller != Caller::Anonymous => {
                format!("{text}: {}", cluster.readiness().waits().join("; "))
            }
            _ => text.to_owned(),
        }))
    }

    fn current(&self) -> Arc<ClusterView> {
        Arc::clone(&self.view.borrow())
    }

    fn unknown_topic(&self, id: TopicId) -> v1::Error {
        let is_deleted = self
            .directory
            .as_ref()
            .is_some_and(|it| it.topics.is_deleted(id));
        let text = match is_deleted {
            true => format!("the topic with id {id} was deleted"),
            false => format!("this broker knows no topic with id {id}"),
        };
        v1::Error {
            authoritative: is_deleted,
            ..v1::Error::new(ErrorCode::UnknownTopic, text)
        }
    }

    pub(super) fn table(&self) -> Arc<AccessTable> {
        Arc::clone(&self.view.borrow().access)
    }
}

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct Rights {
    who: Who,
    call: &'static str,
    address: Option<IpAddr>,
    control: Arc<AccessControl>,
    /// By what the caller was last judged: a change between two calls of [`Self::changed`] must not be overlooked.
    seen: JudgedBy,
    /// The change that this call was allowed, until its result is known.
    change: Arc<Mutex<Option<AuditEvent>>>,
}

/// The rules, and whether the caller is still known.
type JudgedBy = (Arc<AccessTable>, bool);

#[derive(Clone)]
enum Who {
    /// The connection is not encrypted.
    Anybody,
    /// With the names in its certificate.
    Broker(Arc<str>),
    Named(Named),
}

#[derive(Clone)]
struct Named {
    name: Arc<str>,
    /// Of a user without a certificate.
    token: Option<TokenHash>,
    /// When the certificate ends.
    until_ms: u64,
    /// Of the connection.
    close: CancellationToken,
    kept_until_ms: Arc<AtomicU64>,
}

impl Named {
    /// Whether the certificate or the token still counts.
    ///
    /// If the user has another token by now, this cuts the connection off before any refusal is sent. A client then connects again
    /// with what its token file holds, so a rotation interrupts no program.
    fn is_known(&self, table: &AccessTable, now_ms: u64) -> bool {
        let Some(token) = &self.token else {
            return now_ms < self.until_ms;
        };
        let is_accepted = table
            .users
            .get(&*self.name)
            .map(|it| it.accepts(token, now_ms));
        if is_accepted == Some(false) && now_ms >= self.kept_until_ms.load(Ordering::Acquire) {
            self.close.cancel();
        }
        is_accepted == Some(true)
    }
}

impl Rights {
    /// Those of whoever is at the other end of this connection. `None`: nobody knows who that is.
    pub(super) fn of_connection(
        info: &ConnectionInfo,
        call: &'static str,
        control: &Arc<AccessControl>,
    ) -> Option<Self> {
        let named = |name: &Arc<str>, token, until_ms| {
            let named = Named {
                name: Arc::clone(name),
                token,
                until_ms,
                close: info.close.clone(),
                kept_until_ms: Arc::clone(&info.kept_until_ms),
            };
            let is_known = named.is_known(&control.table(), qute_raft::wall_ms());
            is_known.then_some(Who::Named(named))
        };
        let who = match (&info.caller, info.login.get()) {
            (Caller::Unknown, _) => Who::Anybody,
            (_, Some((name, token))) => named(name, Some(*token), 0)?,
            (Caller::Broker { names, .. }, None) => Who::Broker(Arc::clone(names)),
            (Caller::Client { name, until_ms }, None) => named(name, None, *until_ms)?,
            (Caller::Anonymous, None) => return None,
        };
        Some(Self {
            who,
            call,
            address: info.address,
            control: Arc::clone(control),
            seen: (control.table(), true),
            change: Arc::default(),
        })
    }

    /// Those of the caller, which the server has put into the request.
    ///
    /// # Errors
    /// The request has not come through the table of calls.
    pub(super) fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let rights = request.extensions().get::<Self>();
        rights
            .cloned()
            .ok_or_else(|| Status::internal("unauthenticated caller"))
    }

    /// Whether the caller may do this.
    pub(super) fn allow(&self, operation: Operation, resource: Resource<'_>) -> bool {
        if self.denial_through_table(operation, resource).is_some() {
            return false;
        }
        self.allow_directly(operation, resource)
            || matches!(resource, Resource::Topic(name) if self.allow_through_table(operation, name))
    }

    /// Whether the rules for the resource itself allow this.
    fn allow_directly(&self, operation: Operation, resource: Resource<'_>) -> bool {
        match &self.who {
            Who::Anybody | Who::Broker(_) => true,
            Who::Named(named) => {
                let table = self.control.table();
                // Clients find their coordinators in the cluster's own topics.
                let is_internal = matches!(resource, Resource::Topic(name) if qute_proto::topic::is_reserved(name));
                let is_allowed = is_internal && operation == Operation::Describe
                    || table.allows(&named.name, operation, resource);
                is_allowed && self.is_known()
            }
        }
    }

    /// Whether the certificate or the token of the caller still counts.
    fn is_known(&self) -> bool {
        match &self.who {
            Who::Anybody | Who::Broker(_) => true,
            Who::Named(named) => named.is_known(&self.control.table(), qute_raft::wall_ms()),
        }
    }

    /// The call is about to replace this user's token. If that is the caller's own, the connection stays for the answer.
    pub(super) fn expect_new_token(&self, user: &str) {
        if let Who::Named(named) = &self.who
            && *named.name == *user
        {
            let until_ms = qute_raft::wall_ms() + NEW_TOKEN_DELIVERY_MS;
            named.kept_until_ms.store(until_ms, Ordering::Release);
        }
    }

    /// Who calls, for people.
    pub(super) fn name(&self) -> &str {
        match &self.who {
            Who::Named(named) => &named.name,
            Who::Anybody => "anybody",
            Who::Broker(_) => "a broker",
        }
    }

    /// The same for every topic and group.
    pub(super) fn allow_everything(&self) -> bool {
        !matches!(self.who, Who::Named(_))
    }

    /// # Errors
    /// `DENIED`, whether the resource exists or not.
    pub(super) fn check(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), v1::Error> {
        if !self.allow(operation, resource) {
            return Err(v1::Error::new(
                ErrorCode::Denied,
                self.refuse(operation, resource),
            ));
        }
        if let Resource::Topic(name) = resource {
            self.check_table_of(operation, name)?;
        }
        if matches!(
            operation,
            Operation::Create | Operation::Delete | Operation::Alter | Operation::Reset
        ) {
            self.note_change(operation, resource);
        }
        Ok(())
    }

    /// The same for a topic by its id.
    ///
    /// # Errors
    /// `DENIED`. `UNKNOWN_TOPIC` if rules apply and the view lacks the name: a replica can be open nevertheless, or open during
    /// the call.
    pub(super) fn check_topic(&self, operation: Operation, id: TopicId) -> Result<(), v1::Error> {
        let view = self.control.current();
        match view.topics_by_id.get(&id) {
            Some(topic) => self.check(operation, Resource::Topic(&topic.name)),
            None if self.allow_everything() => Ok(()),
            None => Err(self.control.unknown_topic(id)),
        }
    }

    /// As [`Self::allow`] for a topic by its id. Only a caller that may do everything is allowed an unknown one.
    pub(super) fn allow_topic(&self, operation: Operation, id: TopicId) -> bool {
        let view = self.control.current();
        match view.topics_by_id.get(&id) {
            Some(topic) => self.allow(operation, Resource::Topic(&topic.name)),
            None => self.allow_everything(),
        }
    }

    /// Waits until the caller may do less or more than at the last return of this function.
    ///
    /// # Cancel safety
    /// Safe: the next call returns for what has changed meanwhile.
    pub(super) async fn changed(&mut self) {
        let Who::Named(named) = &self.who else {
            return std::future::pending().await;
        };
        let mut view = self.control.view.clone();
        loop {
            let table = Arc::clone(&view.borrow_and_update().access);
            let now_ms = qute_raft::wall_ms();
            let is_known = named.is_known(&table, now_ms);
            if !Arc::ptr_eq(&table, &self.seen.0) || is_known != self.seen.1 {
                self.seen = (table, is_known);
                return;
            }
            let expires_ms = match &named.token {
                Some(token) => table
                    .users
                    .get(&*named.name)
                    .and_then(|it| it.end_of(token))
                    .unwrap_or(0),
                None => named.until_ms,
            };
            let left = match expires_ms.saturating_sub(now_ms) {
                // It has ended already.
                0 => Duration::MAX,
                left => Duration::from_millis(left),
            };
            if let Ok(Err(_)) = tokio::time::timeout(left, view.changed()).await {
                // The broker stops.
                return std::future::pending().await;
            }
        }
    }

    /// Waits until the caller may not do this any more.
    ///
    /// # Cancel safety
    /// Safe.
    pub(super) async fn denied(
        &mut self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> v1::Error {
        loop {
            if let Err(denied) = self.check(operation, resource) {
                return denied;
            }
            self.changed().await;
        }
    }

    /// Notes what the caller has used, and returns how long to wait before the next.
    pub(super) fn charge(&self, used: Used, amount: usize) -> Duration {
        let Some((name, quota)) = self.quota() else {
            return Duration::ZERO;
        };
        let limit = match used {
            Used::BytesIn => quota.bytes_in_per_second,
            Used::BytesOut => quota.bytes_out_per_second,
        };
        let amount = u64::try_from(amount).unwrap_or(u64::MAX);
        self.control.quotas.charge(&name, used, amount, limit)
    }

    fn quota(&self) -> Option<(Arc<str>, v1::Quota)> {
        let Who::Named(named) = &self.who else {
            return None;
        };
        let table = self.control.table();
        let quota = table.quota(&named.name)?.clone();
        Some((Arc::clone(&named.name), quota))
    }

    /// Makes partitions, if the caller may have so many more now. Only those that are made count.
    ///
    /// # Errors
    /// `THROTTLED` with the time to wait; `INVALID_ARGUMENT` if the quota never allows so many; and those of `make`.
    pub(super) async fn make_partitions<T>(
        &self,
        count: u32,
        make: impl Future<Output = Result<T, v1::Error>>,
    ) -> Result<T, v1::Error> {
        let Some((name, quota)) = self.quota() else {
            return make.await;
        };
        let (count, limit) = (u64::from(count.max(1)), quota.partitions_per_hour);
        let quotas = &self.control.quotas;
        quotas
            .take_partitions(&name, count, limit)
            .map_err(|exceeded| match exceeded {
                QuotaExceeded::For(wait) => {
                    let text = format!(
                        "the quota of partitions is used up: try again in {} s, or see `qute quota list`",
                        wait.as_secs() + 1
                    );
                    v1::Error::new(ErrorCode::Throttled, text)
                }
                QuotaExceeded::Always => {
                    let text = format!(
                        "{count} partitions are more than the quota of {limit} an hour: see `qute quota list`"
                    );
                    v1::Error::new(ErrorCode::InvalidArgument, text)
                }
            })?;
        let made = make.await;
        if made.is_err() {
            quotas.return_partitions(&name, count, limit);
        }
        made
    }
}

/// Remembers which topics a stream may use, because a producer sends thousands of batches a second.
pub(super) struct TopicRights {
    rights: Rights,
    operation: Operation,
    table: Arc<AccessTable>,
    allowed: HashSet<TopicId>,
}

impl TopicRights {
    pub(super) fn new(rights: Rights, operation: Operation) -> Self {
        Self {
            rights,
            operation,
            table: Arc::default(),
            allowed: HashSet::default(),
        }
    }

    /// # Errors
    /// Those of [`Rights::check_topic`].
    pub(super) fn check(&mut self, id: TopicId) -> Result<(), v1::Error> {
        let Who::Named(named) = &self.rights.who else {
            return Ok(());
        };
        let table = self.rights.control.table();
        if !Arc::ptr_eq(&table, &self.table) {
            (self.table, self.allowed) = (table, HashSet::default());
        }
        let is_known = named.is_known(&self.table, qute_raft::wall_ms());
        if is_known && self.allowed.contains(&id) {
            return Ok(());
        }
        self.rights.check_topic(self.operation, id)?;
        // The right to a snapshot topic also depends on the settings of its table.
        let view = self.rights.control.current();
        if view
            .topics_by_id
            .get(&id)
            .is_some_and(|it| !it.name.ends_with(SNAPSHOT_SUFFIX))
        {
            self.allowed.insert(id);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use qute_proto::partition::KeyRanges;

    use super::*;
    use crate::cluster::metadata::settings::TopicSettings;
    use crate::cluster::metadata::view::Topic;

    fn alice(views: &watch::Sender<Arc<ClusterView>>) -> Rights {
        let control = AccessControl::new(views.subscribe(), AuditLog::default());
        let info = ConnectionInfo {
            caller: Caller::Client {
                name: "alice".into(),
                until_ms: u64::MAX,
            },
            ..ConnectionInfo::default()
        };
        Rights::of_connection(&info, "/call", &Arc::new(control)).unwrap()
    }

    fn put_topic(views: &watch::Sender<Arc<ClusterView>>, name: &str, id: TopicId, cleanup: &str) {
        let topic = Topic {
            name: name.to_owned(),
            id,
            config: [("cleanup".to_owned(), cleanup.to_owned())].into(),
            settings: TopicSettings::default(),
            partitions: Vec::new(),
            key_ranges: KeyRanges::equal(1),
            first_offsets: Vec::new(),
            table_id: None,
            predates_transactions: false,
        };
        views.send_modify(|view| {
            Arc::make_mut(view).put_topic(topic);
        });
    }

    /// Replaces the rules by these, each for Alice and one topic.
    fn allow(views: &watch::Sender<Arc<ClusterView>>, rules: &[(Operation, &str)]) {
        let rules = rules.iter().map(|&(operation, name)| v1::AccessRule {
            principal: "alice".to_owned(),
            operation: operation.into(),
            kind: v1::ResourceKind::Topic.into(),
            name: name.to_owned(),
            ..v1::AccessRule::default()
        });
        let table = AccessTable {
            rules: rules.collect(),
            ..AccessTable::default()
        };
        views.send_modify(|view| Arc::make_mut(view).access = Arc::new(table));
    }

    #[test]
    fn unknown_topic_is_refused_until_it_can_be_judged() {
        let views = watch::Sender::new(Arc::new(ClusterView::default()));
        let mut rights = TopicRights::new(alice(&views), Operation::Write);
        let id = TopicId::random();
        let refused = rights.check(id).unwrap_err();
        assert_eq!(refused.code(), ErrorCode::UnknownTopic);
        assert!(!refused.authoritative);
        put_topic(&views, "t", id, "delete");
        assert_eq!(rights.check(id).unwrap_err().code(), ErrorCode::Denied);
    }

    #[test]
    fn ordinary_topic_with_two_underscores_is_described_only_by_a_rule() {
        let views = watch::Sender::new(Arc::new(ClusterView::default()));
        let describes = |name| alice(&views).allow(Operation::Describe, Resource::Topic(name));
        assert!(describes("__groups") && !describes("__beat"));
        allow(&views, &[(Operation::Describe, "__beat")]);
        assert!(describes("__beat"));
    }

    #[test]
    fn change_of_snapshots_needs_a_right_to_their_table() {
        let views = watch::Sender::new(Arc::new(ClusterView::default()));
        let (table, snapshots) = (TopicId::random(), TopicId::random());
        put_topic(&views, "t.snapshot", snapshots, "delete");
        let all = (Operation::Unspecified, "t.snapshot");
        for operation in [
            Operation::Create,
            Operation::Write,
            Operation::Alter,
            Operation::Delete,
        ] {
            let mut stream = TopicRights::new(alice(&views), operation);
            allow(&views, &[all, (Operation::Describe, "t")]);
            put_topic(&views, "t", table, "delete");
            stream.check(snapshots).unwrap();
            put_topic(&views, "t", table, "compact");
            assert_eq!(
                stream.check(snapshots).unwrap_err().code(),
                ErrorCode::Denied
            );
            for sufficient in [Operation::Read, operation] {
                allow(&views, &[all, (sufficient, "t")]);
                stream.check(snapshots).unwrap();
            }
        }
    }

    #[test]
    fn read_on_a_table_covers_only_its_own_snapshots_and_only_by_name() {
        use Operation::{Describe, Read, Write};
        const NAME: &str = "t.snapshot";
        let views = watch::Sender::new(Arc::new(ClusterView {
            feature_level: 5,
            ..ClusterView::default()
        }));
        let (rights, table) = (alice(&views), TopicId::random());
        let may = || [Describe, Read, Write].map(|it| rights.allow(it, Resource::Topic(NAME)));
        allow(&views, &[(Operation::Unspecified, "t")]);
        put_topic(&views, "t", table, "compact");
        assert_eq!(may(), [true, false, false], "before it exists");
        put_topic(&views, NAME, TopicId::random(), "delete");
        assert_eq!(may(), [false; 3], "without a link");
        views.send_modify(|view| {
            let linked = Topic {
                table_id: Some(table),
                ..Topic::clone(&view.topics[NAME])
            };
            Arc::make_mut(view).put_topic(linked);
        });
        assert_eq!(may(), [true, true, false]);
        assert!(rights.shows(NAME, true) && !rights.shows(NAME, false));
        allow(&views, &[(Write, "t")]);
        assert_eq!(may(), [false; 3]);
        allow(&views, &[(Read, "t"), (Describe, NAME)]);
        assert!(rights.shows(NAME, false) && !rights.shows_to_patterns(NAME));
        allow(&views, &[(Read, "t"), (Read, NAME)]);
        assert!(rights.shows_to_patterns(NAME));
        views.send_modify(|view| {
            Arc::make_mut(&mut Arc::make_mut(view).access).rules[1].deny = true
        });
        assert_eq!(may(), [true, false, false], "a denial wins");
        for is_prefix in [true, false] {
            allow(&views, &[(Read, "t"), (Read, NAME)]);
            views.send_modify(|view| {
                let rules = &mut Arc::make_mut(&mut Arc::make_mut(view).access).rules;
                rules[0].deny = true;
                rules[1].is_prefix = is_prefix;
            });
            assert_eq!(may(), [true, !is_prefix, false], "the table is denied");
            assert_eq!(rights.shows_to_patterns(NAME), !is_prefix);
            let reason = rights.denial(Read, Resource::Topic(NAME));
            assert_eq!(reason.contains("forbids"), is_prefix);
        }
        allow(&views, &[(Read, "t")]);
        views.send_modify(|view| Arc::make_mut(view).remove_topic(table));
        put_topic(&views, "t", TopicId::random(), "compact");
        assert_eq!(may(), [false; 3], "another table");
    }

    #[test]
    fn denial_for_a_table_covers_its_snapshots_without_a_link_and_without_the_table() {
        use Operation::{Alter, Delete, Read, Write};
        const NAMES: [&str; 2] = ["t.snapshot", "t.snapshot.snapshot"];
        let views = watch::Sender::new(Arc::new(ClusterView::default()));
        let (rights, table) = (alice(&views), TopicId::random());
        // Alice may do anything to any topic, except this to the table.
        let deny = |operation| {
            allow(&views, &[(Operation::Unspecified, ""), (operation, "t")]);
            views.send_modify(|view| {
                let rules = &mut Arc::make_mut(&mut Arc::make_mut(view).access).rules;
                (rules[0].is_prefix, rules[1].deny) = (true, true);
            });
        };
        let may = |operation, name| rights.check(operation, Resource::Topic(name)).is_ok();
        for name in NAMES {
            put_topic(&views, name, TopicId::random(), "delete");
        }
        put_topic(&views, "other.snapshot", TopicId::random(), "delete");
        for cleanup in [Some("compact"), Some("delete"), None] {
            match cleanup {
                Some(cleanup) => put_topic(&views, "t", table, cleanup),
                None => views.send_modify(|view| Arc::make_mut(view).remove_topic(table)),
            }
            deny(Read);
            for name in NAMES {
                assert!(!may(Read, name), "{name}, {cleanup:?}");
                assert!(!rights.shows_to_patterns(name), "{name}, {cleanup:?}");
            }
            assert!(may(Read, "other.snapshot") && may(Write, NAMES[0]));
            deny(Operation::Unspecified);
            for operation in [Write, Alter, Delete] {
                for name in NAMES {
                    assert!(!may(operation, name), "{operation:?}, {name}, {cleanup:?}");
                }
                assert!(may(operation, "other.snapshot"));
            }
        }
        let endless = "t".to_owned() + &SNAPSHOT_SUFFIX.repeat(100_000);
        assert!(may(Read, &endless) && may(Write, &endless));
    }

    #[test]
    fn rule_with_a_whole_name_allows_changes_despite_a_denial_unless_there_is_a_table() {
        use Operation::{Delete, Read, Write};
        let views = watch::Sender::new(Arc::new(ClusterView::default()));
        let rights = alice(&views);
        let may = |operation, name| rights.check(operation, Resource::Topic(name)).is_ok();
        allow(&views, &[(Read, ""), (Write, "x.snapshot"), (Delete, "x.")]);
        views.send_modify(|view| {
            let rules = &mut Arc::make_mut(&mut Arc::make_mut(view).access).rules;
            (rules[0].is_prefix, rules[0].deny) = (true, true);
            rules[2].is_prefix = true;
        });
        assert!(may(Write, "x.snapshot") && !may(Delete, "x.snapshot"));
        put_topic(&views, "x", TopicId::random(), "compact");
        assert!(!may(Write, "x.snapshot"));
    }

    #[test]
    fn offsets_need_read_or_delete_and_those_of_compactors_also_the_snapshots() {
        let views = watch::Sender::new(Arc::new(ClusterView::default()));
        let allowed = |rules: &[(Operation, &str)]| {
            allow(&views, rules);
            ["g", "qute-compact"]
                .map(|group| alice(&views).missing_for_offsets(group, "t").is_none())
        };
        let (read, snapshots) = ((Operation::Read, "t"), (Operation::Write, "t.snapshot"));
        assert_eq!(
            allowed(&[(Operation::Write, "t"), snapshots]),
            [false, false]
        );
        assert_eq!(allowed(&[read]), [true, false]);
        assert_eq!(allowed(&[read, snapshots]), [true, true]);
        assert_eq!(allowed(&[(Operation::Delete, "t")]), [true, true]);
    }

    #[test]
    fn refusal_says_whether_a_rule_is_missing_or_the_certificate_has_ended() {
        let views = watch::Sender::new(Arc::new(ClusterView::default()));
        let refusal = |rights: &Rights| {
            let checked = rights.check(Operation::Read, Resource::Topic("t"));
            checked.unwrap_err().message
        };
        let mut rights = alice(&views);
        assert!(refusal(&rights).contains("qute acl add"));
        let Who::Named(named) = &mut rights.who else {
            panic!("alice has a name");
        };
        named.until_ms = 1;
        assert!(refusal(&rights).contains("certificate"));
    }

    #[test]
    fn name_that_is_too_long_for_a_topic_is_cut() {
        let views = watch::Sender::new(Arc::new(ClusterView::default()));
        let name = "x".repeat(1 << 20);
        let checked = alice(&views).check(Operation::Read, Resource::Group(&name));
        assert!(checked.unwrap_err().message.len() < 1000);
    }

    #[tokio::test]
    async fn change_while_nobody_waits_is_not_overlooked() {
        let views = watch::Sender::new(Arc::new(ClusterView::default()));
        let mut rights = alice(&views);
        assert!(!rights.allow(Operation::Read, Resource::Topic("t")));
        assert!(rights.changed().now_or_never().is_none());
        allow(&views, &[(Operation::Unspecified, "t")]);
        assert!(rights.changed().now_or_never().is_some());
        assert!(rights.allow(Operation::Read, Resource::Topic("t")));
        assert!(rights.changed().now_or_never().is_none());
    }
}
