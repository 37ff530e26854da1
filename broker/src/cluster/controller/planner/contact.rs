//! Which brokers are new, out of reach, lost or replaced, as the controller has seen it.

use std::collections::BTreeMap;
use std::time::Duration;

use qute_env::Threshold;
use qute_proto::ids::BrokerId;
use qute_proto::v1::Drain;
use tokio::time::Instant;

use super::plan::BrokerCondition;
use crate::cluster::metadata::view::ClusterView;

/// A broker gets replicas once it has been alive for so long.
const NEW_FOR: Duration = Duration::from_secs(5);
/// A broker is replaced if it has been out of reach for so long, and one that joined later has its name and
/// its address.
const REPLACED_AFTER: Duration = Duration::from_secs(10);
/// Replicas are spread evenly once no broker has come or gone for so long.
const SETTLED_AFTER: Threshold<Duration> = Threshold::new(
    "cluster.balance_after",
    Duration::from_secs(60),
    &[Duration::from_secs(6), Duration::from_secs(15)],
);

#[derive(Clone, Copy, Debug)]
struct BrokerContact {
    is_alive: bool,
    since: Instant,
}

#[derive(Debug)]
pub(super) struct Contacts {
    /// A broker that is out of reach for so long counts as lost.
    lost_after: Duration,
    seen: BTreeMap<BrokerId, BrokerContact>,
}

impl Contacts {
    pub(super) fn new(lost_after: Duration) -> Self {
        Self {
            lost_after,
            seen: BTreeMap::new(),
        }
    }

    /// Notes who is alive now, and returns the condition of all registered brokers.
    pub(super) fn look(
        &mut self,
        view: &ClusterView,
        is_alive: impl Fn(BrokerId) -> bool,
        now: Instant,
    ) -> BTreeMap<BrokerId, BrokerCondition> {
        let registered = view.brokers.values().filter(|it| it.registered);
        let seen = registered.clone().map(|broker| {
            let is_alive = is_alive(broker.id);
            let known = self.seen.get(&broker.id).copied();
            let unchanged = known.filter(|it| it.is_alive == is_alive);
            let contact = unchanged.unwrap_or(BrokerContact {
                is_alive,
                since: now,
            });
            (broker.id, contact)
        });
        self.seen = seen.collect();
        let conditions = registered.map(|broker| {
            let contact = self.seen[&broker.id];
            let lasts = now.duration_since(contact.since);
            // Its data directory is gone, and a new broker runs in its place.
            let is_replaced = !contact.is_alive
                && lasts >= REPLACED_AFTER
                && view.brokers.values().any(|other| {
                    other.replaces(broker) && self.seen.get(&other.id).is_some_and(|it| it.is_alive)
                });
            let condition = BrokerCondition {
                is_alive: contact.is_alive,
                is_new: contact.is_alive && lasts < NEW_FOR,
                is_lost: is_replaced || (!contact.is_alive && lasts >= self.lost_after),
                is_replaced,
                ..BrokerCondition::default()
            };
            (broker.id, condition)
        });
        conditions.collect()
    }

    /// Whether no broker has come or gone for a while.
    pub(super) fn are_settled(&self, now: Instant) -> bool {
        let mut contacts = self.seen.values();
        contacts.all(|it| now.duration_since(it.since) >= SETTLED_AFTER.get())
    }

    /// Brokers that may still return, for people.
    pub(super) fn waits(
        &self,
        view: &ClusterView,
        brokers: &BTreeMap<BrokerId, BrokerCondition>,
        now: Instant,
    ) -> Vec<String> {
        let is_awaited = |id: &BrokerId| {
            let condition = brokers.get(id);
            let is_lost = condition.is_none_or(|it| it.is_alive || it.is_lost);
            !is_lost && view.drain(*id) != Drain::Replicas
        };
        let away = self.seen.iter().filter(|(id, _)| is_awaited(id));
        let waits = away.filter_map(|(id, contact)| {
            let left = self
                .lost_after
                .checked_sub(now.duration_since(contact.since))?;
            let broker = view.brokers.get(id)?;
            let replicas = view.replicas_on(*id);
            let has_successor = view.brokers.values().any(|other| other.replaces(broker));
 (replicas > 0 && !has_successor).then(|| {
                format!(
                    "{} cannot be reached: its {replicas} replicas are replaced in {} min if it does not return and others can take them",
                    broker.name,
                    left.as_secs().div_ceil(60)
                )
            })
        });
        waits.collect()
    }
}

#[cfg(test)]
mod tests {

    use std::sync::Arc;

    use qute_proto::ids::ReplicaId;

    use super::*;
    use crate::cluster::metadata::view::RegisteredBroker;

    const MINUTE: Duration = Duration::from_secs(60);

    fn view(addresses: &[&str]) -> ClusterView {
        let broker = |(id, address): (u64, &&str)| {
            let broker = RegisteredBroker {
                id: BrokerId(id),
                cluster_replica: ReplicaId(id),
                peer_address: (*address).to_owned(),
                registered: true,
                ..RegisteredBroker::default()
            };
            (BrokerId(id), Arc::new(broker))
        };
        ClusterView {
            brokers: (1..).zip(addresses).map(broker).collect(),
            ..ClusterView::default()
        }
    }

    #[test]
    fn broker_is_new_then_away_then_lost() {
        let view = view(&["a", "b"]);
        let start = Instant::now();
        let mut contacts = Contacts::new(15 * MINUTE);
        let mut second = |is_alive: bool, at: Duration| {
            let now = start + at;
            let brokers = contacts.look(&view, |id| id.0 == 1 || is_alive, now);
            (brokers[&BrokerId(2)], contacts.are_settled(now))
        };
        assert!(second(true, Duration::ZERO).0.is_new);
        let (settled, is_quiet) = second(true, 2 * MINUTE);
        assert!(settled.is_alive && !settled.is_new && is_quiet);
        let (away, is_quiet) = second(false, 3 * MINUTE);
        assert!(!away.is_alive && !away.is_lost && !is_quiet);
        assert!(!second(false, 17 * MINUTE).0.is_lost);
        assert!(second(false, 18 * MINUTE).0.is_lost);
        assert!(!second(true, 19 * MINUTE).0.is_lost);
    }

    #[test]
    fn broker_whose_address_a_new_one_has_is_lost_soon() {
        let view = view(&["a", "b", "b"]);
        let mut contacts = Contacts::new(15 * MINUTE);
        let start = Instant::now();
        let brokers = contacts.look(&view, |id| id.0 != 2, start);
        assert!(
            !brokers[&BrokerId(2)].is_lost,
            "it may have another address now"
        );
        let brokers = contacts.look(&view, |id| id.0 != 2, start + REPLACED_AFTER);
        assert!(brokers[&BrokerId(2)].is_replaced && brokers[&BrokerId(2)].is_lost);
        assert!(!brokers[&BrokerId(3)].is_replaced);

        let mut renamed = view.clone();
        let third = renamed.brokers.get_mut(&BrokerId(3)).unwrap();
        Arc::make_mut(third).name = "c".to_owned();
        let later = start + 2 * REPLACED_AFTER;
        let brokers = contacts.look(&renamed, |id| id.0 != 2, later);
        assert!(
            !brokers[&BrokerId(2)].is_lost,
            "addresses are given to others"
        );
    }
}
