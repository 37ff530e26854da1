//! The task that tells other brokers which groups this broker leads.
//!
//! It follows the leadership of all local replicas. Changes are sent to all connected brokers after a short
//! pause, so that many of them share a message. Because a message can be lost with its connection, a broker
//! gets the complete list when it connects, and all brokers get it every 15 seconds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use futures::stream::{FuturesUnordered, StreamExt as _};
use qute_proto::ids::BrokerId;
use qute_proto::internal::GroupLeader;
use qute_raft::{GroupId, Leadership, LeadershipWatch, Peers, RaftReplica};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};

use super::Directory;

/// Changes within this time share a message.
const SEND_DELAY: Duration = Duration::from_millis(10);
/// How often this task looks for new connections.
const CONNECTION_CHECK: Duration = Duration::from_secs(1);
/// The complete list is sent to all brokers after this number of checks.
const CHECKS_PER_FULL_LIST: u32 = 15;

/// The next change of a group's leadership. `None`: the replica has closed.
type NextChange = BoxFuture<'static, (GroupId, LeadershipWatch, Option<Leadership>)>;

fn next_change(group: GroupId, mut leadership: LeadershipWatch) -> NextChange {
    Box::pin(async move {
        let change = leadership.changed().await;
        (group, leadership, change)
    })
}

/// Follows all replicas that arrive through `opened`, until that channel is closed.
pub async fn run(directory: Arc<Directory>, peers: Peers, mut opened: mpsc::Receiver<RaftReplica>) {
    let leaders = &directory.leaders;
    let mut changes: FuturesUnordered<NextChange> = FuturesUnordered::new();
    let mut unsent: Vec<GroupLeader> = Vec::new();
    let mut send_at: Option<Instant> = None;
    let mut connected = BTreeSet::new();
    let mut checks: u32 = 0;
    let mut check = tokio::time::interval(CONNECTION_CHECK);
    check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        if unsent.is_empty() {
            send_at = None;
        } else {
            send_at.get_or_insert_with(|| Instant::now() + SEND_DELAY);
        }
        tokio::select! {
            handle = opened.recv() => {
                let Some(handle) = handle else { return };
                let (group, leadership) = (handle.id(), handle.watch_leadership());
                unsent.extend(leaders.learn_own(group, leadership.current()));
                changes.push(next_change(group, leadership));
            }
            Some((group, leadership, change)) = changes.next() => match change {
                Some(change) => {
                    unsent.extend(leaders.learn_own(group, change));
                    changes.push(next_change(group, leadership));
                }
                None => leaders.remove_own(group),
            },
            Some(()) = OptionFuture::from(send_at.map(tokio::time::sleep_until)) => {
                peers.broadcast_hints(std::mem::take(&mut unsent));
            }
            _ = check.tick() => {
                checks = checks.wrapping_add(1);
                let now = connected_brokers(&directory, &peers);
                let own = leaders.own_hints();
                if !own.is_empty() {
                    if checks.is_multiple_of(CHECKS_PER_FULL_LIST) {
                        leaders.renew_own();
                        peers.broadcast_hints(own);
                    } else {
                        for broker in now.difference(&connected) {
                            peers.send_hints(*broker, own.clone());
                        }
                    }
                }
                connected = now;
            }
        }
    }
}

fn connected_brokers(directory: &Directory, peers: &Peers) -> BTreeSet<BrokerId> {
    let all = directory.addresses.all().into_iter();
    all.map(|broker| BrokerId(broker.broker_id))
        .filter(|broker| peers.is_connected(*broker))
        .collect()
}
