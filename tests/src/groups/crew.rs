//! The members of one group, and what is asked about it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Result, ensure};
use qute_check::checkers::check_group;
use qute_check::history::{Event, History, Written};
use qute_client::group::{GroupDescription, GroupState, MemberId};
use qute_client::{Client, ClientConfig, OffsetSpec, TopicPartition};
use tokio::sync::oneshot;

use super::member::{Joining, Member, Plan, Shared};
use crate::poll::{self, LONG};

/// How often somebody asks for the committed offsets.
const LOOK: Duration = Duration::from_millis(500);

/// The members of one group.
pub struct Crew {
    pub group: String,
    pub history: History,
    pub client: Client,
    bootstrap: String,
    watch: Option<(oneshot::Sender<()>, tokio::task::JoinHandle<()>)>,
}

/// Who holds a partition: its member, and the epoch of its claim.
pub type Claims = BTreeMap<TopicPartition, (MemberId, u64)>;

/// What happened, in numbers.
#[derive(Debug, Default)]
pub struct Story {
    /// Records that were delivered again, under a later epoch.
    pub redelivered: u64,
    /// Claims under which anything was delivered.
    pub claims: u64,
}

impl Crew {
    pub async fn new(bootstrap: &str, group: &str) -> Result<Self> {
        let client = connect(bootstrap, "crew").await?;
        Ok(Self {
            group: group.to_owned(),
            history: History::default(),
            client,
            bootstrap: bootstrap.to_owned(),
            watch: None,
        })
    }

    /// A member begins to join.
    pub fn begin(&self, name: &str, plan: Plan) -> Joining {
        let shared = Shared {
            name: name.into(),
            group: self.group.as_str().into(),
            history: self.history.clone(),
            seen: Mutex::default(),
        };
        Joining::begin(shared, &self.bootstrap, &self.client, plan)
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
    pub async fn offsets(&self) -> Result<BTreeMap<TopicPartition, u64>> {
        offsets(&self.client, &self.group).await
    }

    /// Where the partitions of a topic end.
    pub async fn ends(&self, topic: &str, partitions: u32) -> Result<Written> {
        let queries: Vec<_> = (0..partitions).map(|p| (p, OffsetSpec::End)).collect();
        let listed = self.client.list_offsets(topic, &queries);
        let listed = listed.await?;
        let end = |(partition, listed): (u32, qute_client::ListedOffset)| {
            (TopicPartition::new(topic, partition), 0..listed.offset)
        };
        Ok((0..partitions).zip(listed).map(end).collect())
    }

    /// Waits until all of it is acknowledged.
    pub async fn wait_handled(&self, written: &Written) -> Result<()> {
        poll::until_true("every record to be handled", LONG, async || {
            let entries = self.history.entries();
            let handled = BTreeSet::from_iter(entries.iter().filter_map(|it| match &it.event {
                Event::Handled { place, offset, .. } => Some((place, *offset)),
                _ => None,
            }));
            for (place, offsets) in written {
                let open = offsets.clone().find(|it| !handled.contains(&(place, *it)));
                ensure!(open.is_none(), "{place}: {open:?} is missing");
            }
            Ok(true)
        })
        .await
    }

    /// Waits until the group has committed the end of each of these partitions, and nothing else. Returns the offsets.
    pub async fn wait_committed(&self, written: &Written) -> Result<BTreeMap<TopicPartition, u64>> {
        let ends = BTreeMap::from_iter(written.iter().map(|(place, it)| (place.clone(), it.end)));
        poll::until("everything to be committed", LONG, async || {
            let committed = self.offsets().await?;
            ensure!(committed == ends, "{committed:?} of {ends:?}");
            Ok(Some(committed))
        })
        .await
    }

    /// Somebody asks for the committed offsets from now on, again and again.
    pub fn watch_offsets(&mut self) {
        let (stop, mut stopped) = oneshot::channel();
        let (client, group) = (self.client.clone(), self.group.clone());
        let history = self.history.clone();
        let task = qute_env::task::spawn(async move {
            while stopped.try_recv().is_err() {
                let asked = Some(history.now());
                for (place, offset) in offsets(&client, &group).await.unwrap_or_default() {
                    history.record(Event::Committed {
                        group: group.as_str().into(),
                        place,
                        offset,
                        epoch: None,
                        asked,
                    });
                }
                tokio::time::sleep(LOOK).await;
            }
        });
        self.watch = Some((stop, task));
    }

    /// Holds everything that happened against the rules.
    pub async fn check(&mut self, written: &Written) -> Result<Story> {
        if let Some((stop, task)) = self.watch.take() {
            let _ = stop.send(());
            task.await?;
        }
        let entries = self.history.entries();
        let violations = check_group(&entries, &self.group, written);
        ensure!(violations.is_empty(), "{violations:#?}");
        let (mut story, mut records, mut claims) =
            (Story::default(), BTreeSet::new(), BTreeSet::new());
        for entry in &entries {
            if let Event::Received {
                place,
                offset,
                claim,
                ..
            } = &entry.event
            {
                story.redelivered += u64::from(!records.insert((place, offset)));
                story.claims += u64::from(claims.insert((place, claim.map(|it| it.epoch))));
            }
        }
        Ok(story)
    }
}

pub async fn connect(bootstrap: &str, name: &str) -> Result<Client> {
    let config = ClientConfig::new(bootstrap)?.client_name(name);
    let config = config.call_timeout(LONG);
    Ok(Client::connect_with(config).await?)
}

async fn offsets(client: &Client, group: &str) -> Result<BTreeMap<TopicPartition, u64>> {
    let committed = client.groups().offsets(group).await?;
    let known = committed.into_iter().filter_map(|it| {
        let place = TopicPartition::new(it.partition.topic?, it.partition.partition);
        Some((place, it.offset))
    });
    Ok(known.collect())
}

pub fn claims_of(seen: &GroupDescription) -> Claims {
    let claims = seen.claims.iter().filter_map(|claim| {
        let topic = claim.partition.topic.clone()?;
        let place = TopicPartition::new(topic, claim.partition.partition);
        Some((place, (claim.member, claim.claim_epoch)))
    });
    claims.collect()
}
