//! When a topic gets a new description. Descriptions do not expire, so they have to be few.

use std::time::Duration;

use qute_client::{Barrier, ClusterId, ReplicaRole, TopicDescription, raw};
use qute_proto::topic::is_compacted;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Archiver;
use super::audit::Findings;
use super::identity::Writer;
use crate::catalog::{DescribedPartition, Description, TOPICS, directory};
use crate::error::Result;
use crate::store::numbered;

/// How often ends alone are described, if backups have the ends in between.
const ENDS_EVERY: Duration = Duration::from_secs(3600);
const WRITERS_MAX: usize = 8;

/// A description, with what only archivers read.
#[derive(Serialize, Deserialize)]
struct Document {
    #[serde(flatten)]
    description: Description,
    /// The newest comes first. Earlier releases name none.
    #[serde(default)]
    writers: Vec<Writer>,
    /// By partition. Restores read where holes are to be expected.
    #[serde(default)]
    audits: Vec<Findings>,
}

/// The descriptions of one topic.
#[derive(Default)]
pub(super) struct Descriptions {
    /// The newest one that is known, and its number.
    stored: Option<(u64, Document)>,
    /// When this archiver last described new ends.
    ends_stored_at: Option<Instant>,
}

impl Descriptions {
    pub(super) async fn load(
        &mut self,
        archiver: &Archiver,
        listed: &TopicDescription,
    ) -> Result<()> {
        if self.stored.is_none() {
            self.stored = archiver
                .archive
                .numbered_description(&listed.name, listed.id)
                .await?;
        }
        Ok(())
    }

    pub(super) fn newest(&self) -> Option<&Description> {
        self.stored.as_ref().map(|(_, it)| &it.description)
    }

    pub(super) fn writers(&self) -> &[Writer] {
        match &self.stored {
            Some((_, document)) => &document.writers,
            None => &[],
        }
    }

    pub(super) fn findings(&self, partition: usize) -> Findings {
        let stored = self
            .stored
            .as_ref()
            .and_then(|(_, it)| it.audits.get(partition));
        stored.copied().unwrap_or_default()
    }

    /// Stores a description if something has changed. `ends_can_wait`: see [`ENDS_EVERY`].
    pub(super) async fn update(
        &mut self,
        archiver: &Archiver,
        listed: &mut TopicDescription,
        ends: &[u64],
        mut audits: Vec<Findings>,
        ends_can_wait: bool,
    ) -> Result<()> {
        let (archive, writer) = (&archiver.archive, Writer::of(archiver));
        let ends_wait = ends_can_wait
            && self
                .ends_stored_at
                .is_some_and(|it| it.elapsed() < ENDS_EVERY);
        loop {
            if self.newest().is_some_and(|it| it.settings != listed.config) {
                confirm_settings(archiver, listed).await?;
            }
            let description = describe(archiver.cluster_id()?, listed, ends, self.newest());
            let change = self
                .newest()
                .map_or(Change::Other, |it| change(it, &description));
            let mut has_expired = false;
            for (number, own) in audits.iter_mut().enumerate() {
                let stored = self.findings(number);
                has_expired |= own.expires_below > stored.expires_below
                    || own.stored_again_below > stored.stored_again_below;
                own.expires_below = own.expires_below.max(stored.expires_below);
                own.stored_again_below = own.stored_again_below.max(stored.stored_again_below);
            }
            if self.writers().contains(&writer)
                && !has_expired
                && (change == Change::None || (change == Change::Ends && ends_wait))
            {
                return Ok(());
            }
            let mut writers = self.writers().to_vec();
            writers.retain(|it| *it != writer);
            writers.insert(0, writer.clone());
            writers.truncate(WRITERS_MAX);
            let number = self.stored.as_ref().map_or(0, |it| it.0.saturating_add(1));
            let path = numbered(&directory(TOPICS, &listed.name, listed.id), number);
            let document = Document {
                description,
                writers,
                audits: audits.clone(),
            };
            if archive.create_json(&path, &document).await? {
                self.stored = Some((number, document));
                if change == Change::Ends {
                    self.ends_stored_at = Some(Instant::now());
                }
                return Ok(());
            }
            self.stored = None;
            self.load(archiver, listed).await?;
            if self.stored.as_ref().is_none_or(|it| it.0 < number) {
                return Err(archive.being_uploaded(&path));
            }
        }
    }
}

/// Stored settings that differ can be newer: another archiver may have listed the topic since this pass began.
async fn confirm_settings(archiver: &Archiver, listed: &mut TopicDescription) -> Result<()> {
    let client = &archiver.client;
    let topic = raw::Topic::open(client, &listed.name).await?;
    if topic.id() == listed.id {
        let mut settings = topic.settings(client).await?;
        if is_compacted(&settings) {
            settings = raw::Consent::of(client).await?.export(&settings);
        }
        listed.config = settings;
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    None,
    /// Only those of partitions that had objects before.
    Ends,
    Other,
}

fn change(old: &Description, new: &Description) -> Change {
    let shape = |it: &DescribedPartition| (it.first_key_hash, it.source, it.barrier, it.end > 0);
    let has_same_shape = old
        .partitions
        .iter()
        .map(shape)
        .eq(new.partitions.iter().map(shape));
    if !has_same_shape || old.settings != new.settings {
        Change::Other
    } else if old.partitions == new.partitions {
        Change::None
    } else {
        Change::Ends
    }
}

/// Neither an end nor the number of partitions falls below what is stored.
fn describe(
    cluster_id: ClusterId,
    listed: &TopicDescription,
    ends: &[u64],
    stored: Option<&Description>,
) -> Description {
    let ranges = &listed.key_ranges;
    let describe = |(number, first_key_hash): (u32, u32)| {
        let source = ranges.source_of(number);
        let end = ends.get(number as usize).copied().unwrap_or(0);
        DescribedPartition {
            first_key_hash,
            source: source.map(|it| it.partition),
            barrier: match source.map(|it| it.barrier) {
                Some(Barrier::At(offset)) => Some(offset),
                _ => stored.and_then(|it| it.partitions.get(number as usize)?.barrier),
            },
            end: end.max(stored.map_or(0, |it| it.end(number))),
        }
    };
    let mut partitions = Vec::from_iter((0..).zip(ranges.first_hashes()).map(describe));
    let known = partitions.len();
    partitions.extend(
        stored
            .iter()
            .flat_map(|it| &it.partitions)
            .skip(known)
            .cloned(),
    );
    let replicas = listed.partitions.iter().take(1).flat_map(|it| &it.replicas);
    Description {
        cluster_id,
        time_ms: qute_env::time::unix_ms(),
        settings: listed.config.clone(),
        replicas: replicas
            .map(|it| u32::from(it.role == ReplicaRole::Voter))
            .sum(),
        partitions,
    }
}
