//! The members of one group, and what is asked about it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, ensure};
use qute_client::group::{GroupDescription, GroupState, MemberId};
use qute_client::{Client, ClientConfig, OffsetSpec};
use tokio::sync::oneshot;

use super::member::{Joining, Member, Plan, Spot, lock};
use crate::oracle::{Place, Ranges, Step, Story, Trace};
use crate::poll::{self, LONG};

/// How often somebody asks for the committed offsets.
const LOOK: Duration = Duration::from_millis(500);

/// The members of one group.
pub struct Crew {
    pub group: String,
    pub trace: Trace,
    pub client: Client,
    bootstrap: String,
    handled: Arc<Mutex<BTreeMap<Place, Ranges>>>,
    watch: Option<(oneshot::Sender<()>, tokio::task::JoinHandle<()>)>,
}

/// Who holds a partition: its member, and the epoch of its claim.
pub type Claims = BTreeMap<Place, (MemberId, u64)>;

impl Crew {
    pub async fn new(bootstrap: &str, group: &str) -> Result<Self> {
        let client = connect(bootstrap, "crew").await?;
        Ok(Self {
            group: group.to_owned(),
            trace: Trace::default(),
            client,
            bootstrap: bootstrap.to_owned(),
            handled: Arc::default(),
            watch: None,
        })
    }

    /// A member begins to join.
    pub fn begin(&self, name: &str, plan: Plan) -> Joining {
        let spot = Spot {
            name: name.into(),
            trace: self.trace.clone(),
            handled: Arc::clone(&self.handled),
        };
        Joining::begin(spot, &self.bootstrap, &self.client, &self.group, plan)
    }

    /// A member joins.
    pub async fn join(&self, name: &str, plan: Plan) -> Result<Member> {
        self.begin(name, plan).wait().await
    }

    pub async fn describe(&self) -> Result<GroupDescription> {
        let described = self.client.groups();
        Ok(described.describe(&self.group).await?)
    }

    /// Who holds what.
    pub async fn claims(&self) -> Result<Claims> {
        Ok(claims_of(&self.describe().await?))
    }

    /// Waits until these many members have shared these many partitions out and nothing moves.
    pub async fn wait_stable(&self, members: usize, partitions: usize) -> Result<GroupDescription> {
        let what = format!("{members} members to share {partitions} partitions");
        poll::until(&what, LONG, async || {
            let seen = self.describe().await?;
            let stable = seen.listing.state == GroupState::Stable
                && seen.members.len() == members
                && seen.claims.len() == partitions;
            ensure!(
                stable,
                "{} with {} members and {} claims",
                seen.listing.state,
                seen.members.len(),
                seen.claims.len()
            );
            Ok(Some(seen))
        })
        .await
    }

    /// What the group has committed.
    pub async fn offsets(&self) -> Result<BTreeMap<Place, u64>> {
        offsets(&self.client, &self.group).await
    }

    /// Where the partitions of a topic end.
    pub async fn ends(&self, topic: &str, partitions: u32) -> Result<BTreeMap<Place, Range<u64>>> {
        let queries: Vec<_> = (0..partitions).map(|p| (p, OffsetSpec::End)).collect();
        let listed = self.client.list_offsets(topic, &queries);
        let listed = listed.await?;
        let end = |(partition, listed): (u32, qute_client::ListedOffset)| {
            (Place::new(topic, partition), 0..listed.offset)
        };
        Ok((0..partitions).zip(listed).map(end).collect())
    }

    /// Waits until all of it is acknowledged.
    pub async fn wait_handled(&self, written: &BTreeMap<Place, Range<u64>>) -> Result<()> {
        poll::until_true("every record to be handled", LONG, async || {
            let handled = lock(&self.handled);
            for (place, offsets) in written {
                let done = handled.get(place);
                let hole = match done {
                    Some(done) => done.holes(offsets.clone()).next(),
                    None => Some(offsets.clone()).filter(|offsets| !offsets.is_empty()),
                };
                ensure!(hole.is_none(), "{place}: {hole:?} are missing");
            }
            Ok(true)
        })
        .await
    }

    /// Somebody asks for the committed offsets from now on, again and again.
    pub fn watch_offsets(&mut self) {
        let (stop, mut stopped) = oneshot::channel();
        let (client, group, trace) = (self.client.clone(), self.group.clone(), self.trace.clone());
        let task = qute_env::task::spawn(async move {
            while stopped.try_recv().is_err() {
                let asked = trace.len();
                if let Ok(offsets) = offsets(&client, &group).await {
                    let mut steps = trace.lock();
                    for (place, offset) in offsets {
                        steps.push(Step::Seen {
                            place,
                            offset,
                            asked,
                        });
                    }
                }
                tokio::time::sleep(LOOK).await;
            }
        });
        self.watch = Some((stop, task));
    }

    /// Holds everything that happened against the rules.
    pub async fn check(&mut self, written: &BTreeMap<Place, Range<u64>>) -> Result<Story> {
        if let Some((stop, task)) = self.watch.take() {
            let _ = stop.send(());
            task.await?;
        }
        self.trace.check(written)
    }
}

pub async fn connect(bootstrap: &str, name: &str) -> Result<Client> {
    let config = ClientConfig::new(bootstrap)?.client_name(name);
    let config = config.call_timeout(LONG);
    Ok(Client::connect_with(config).await?)
}

async fn offsets(client: &Client, group: &str) -> Result<BTreeMap<Place, u64>> {
    let committed = client.groups().offsets(group).await?;
    let known = committed.into_iter().filter_map(|it| {
        let place = Place::new(it.partition.topic?, it.partition.partition);
        Some((place, it.offset))
    });
    Ok(known.collect())
}

pub fn claims_of(seen: &GroupDescription) -> Claims {
    let claims = seen.claims.iter().filter_map(|claim| {
        let topic = claim.partition.topic.clone()?;
        let place = Place::new(topic, claim.partition.partition);
        Some((place, (claim.member, claim.claim_epoch)))
    });
    claims.collect()
}
