//! Creates the next object of a partition.
//!
//! All archivers give it the same name: the end of the last one, or the offset at which this topic id begins. So one of them
//! creates it, and the others go on from the end in its header. That is also all that a lost answer or a restart needs.

use std::ops::Range;
use std::time::Duration;

use qute_client::raw;
use qute_proto::v1::Fingerprint;
use tokio::time::timeout;

use super::Archiver;
use crate::catalog::Objects;
use crate::error::{Error, ErrorKind, Result};
use crate::format::{Header, ObjectBuilder};

/// How long a slow leader can hold up the read of another partition.
const READ_WAIT_MAX: Duration = Duration::from_millis(250);

pub(super) struct Partition {
    topic: String,
    log: raw::Partition,
    objects: Objects,
    /// The name of the first object: 0, or the end of the topic's origin or of the objects that are gone.
    start: u64,
    /// The last object that is known.
    last: Option<Header>,
    /// The log has been compared with the archive.
    is_checked: bool,
    /// Those of the log at the start of this pass. `None`: the leader has not answered.
    bounds: Option<Range<u64>>,
    /// The records below it are due.
    target: u64,
    /// The round is complete once the records below it are archived.
    pub(super) goal: Option<u64>,
    pub(super) committed: Option<u64>,
    pub(super) is_compacted: bool,
}

impl Partition {
    pub(super) fn new(archiver: &Archiver, topic: &raw::Topic, number: u32, start: u64) -> Self {
        Self {
            topic: topic.name().to_owned(),
            log: topic.partition(number),
            objects: Objects::new(&archiver.archive, topic.name(), topic.id(), number),
            start,
            last: None,
            is_checked: false,
            bounds: None,
            target: 0,
            goal: None,
            committed: None,
            is_compacted: false,
        }
    }

    pub(super) fn plan(&mut self, bounds: Option<Range<u64>>, take_new: bool) {
        if let Some(bounds) = &bounds {
            let end = bounds.end;
            // A forced recovery can shorten the log.
            self.target = if take_new || self.goal.is_none() {
                end
            } else {
                self.target.min(end)
            };
            self.goal = Some(self.goal.unwrap_or(end).min(end));
            self.is_checked &= self.end() <= end && self.committed <= Some(self.end());
        }
        self.bounds = bounds;
    }

    pub(super) fn end(&self) -> u64 {
        self.last.map_or(self.start, |it| it.end)
    }

    pub(super) fn has_work(&self) -> bool {
        let is_behind = self.end() < self.target || self.committed < Some(self.end());
        self.bounds.is_some() && (is_behind || !self.is_checked)
    }

    /// The last archived record, unless this pass compares it with the log anyway, or cannot.
    pub(super) fn idle_at(&self) -> Option<Fingerprint> {
        let is_idle = self.bounds.is_some() && self.is_checked && self.target <= self.end();
        self.seen().filter(|_| is_idle)
    }

    pub(super) fn require_check(&mut self) {
        self.is_checked = false;
    }

    pub(super) fn has_reached_goal(&self) -> bool {
        self.is_checked && self.goal.is_some_and(|it| it <= self.end())
    }

    pub(super) fn pending_records(&self) -> u64 {
        let archived = self
            .last
            .map(|it| it.end)
            .or(self.committed)
            .unwrap_or(self.start);
        self.bounds
            .as_ref()
            .map_or(0, |it| it.end.saturating_sub(archived.max(it.start)))
    }

    /// Creates one object if one is due, and commits.
    pub(super) async fn advance(&mut self, archiver: &Archiver) -> Result<()> {
        self.find_last().await?;
        if self.committed > Some(self.end()) {
            archiver.warn_once(format!(
                "group {} is ahead of {} in topic {}, so retention does not wait for this archive: the group was reset, objects \
                 are gone, or another archive uses the same group",
                archiver.group, archiver.archive, self.topic
            ));
        }
        if self.end() < self.target || !self.is_checked {
            let bounds = self.log_bounds().await?;
            self.target = self.target.min(bounds.end);
            let gap = self.check_bounds(archiver, &bounds).await?;
            let object = self.read(archiver, bounds).await?;
            self.check_history(archiver).await?;
            self.is_checked = true;
            if self.end() < self.target {
                self.upload(archiver, object, gap).await?;
            }
        }
        if self.committed < Some(self.end()) {
            let committing = self
                .log
                .commit_seen(&archiver.group, self.end(), self.seen());
            self.committed = Some(committing.await?);
        }
        Ok(())
    }

    async fn find_last(&mut self) -> Result<()> {
        // If it has expired, a new archiver would choose another name for the next one.
        if let Some(last) = self.last {
            self.last = self.objects.header(last.name).await?;
        }
        if self.last.is_none()
            && let Some(name) = self.objects.names().await?.pop()
        {
            self.last = self.objects.header(name).await?;
        }
        self.follow().await.map(drop)
    }

    /// Passes the objects that other archivers have created, and returns whether there were any.
    async fn follow(&mut self) -> Result<bool> {
        let known = self.end();
        while let Some(header) = self.objects.header(self.end()).await? {
            self.last = Some(header);
        }
        Ok(known < self.end())
    }

    /// Bounds that can be compared with the end of the archive, although another archiver moves that and frees the log.
    async fn log_bounds(&mut self) -> Result<Range<u64>> {
        loop {
            let bounds = self.log.bounds().await?;
            if bounds.start <= self.end() || !self.follow().await? {
                return Ok(bounds);
            }
        }
    }

    /// Returns the offsets that the archive loses by going on.
    async fn check_bounds(
        &mut self,
        archiver: &Archiver,
        bounds: &Range<u64>,
    ) -> Result<Range<u64>> {
        let mut archived = self.end();
        if bounds.end < archived {
            return Err(self.diverged(
                archiver,
                &format!(
                    "the log ends at {}, but the archive at {archived}",
                    bounds.end
                ),
            ));
        }
        if self.last.is_none() && archived < bounds.start {
            let place = self.objects.partition;
            let description = archiver
                .archive
                .description(&self.topic, place.topic)
                .await?;
            archived = archived.max(description.map_or(0, |it| it.end(place.partition)));
            // Objects that cannot be written again keep their names, so that readers see the loss.
            if archived <= bounds.start {
                self.start = archived;
            }
        }
        // An archive can begin anywhere, but a table needs all records.
        if archived >= bounds.start || (archived == 0 && !self.is_compacted) {
            return Ok(0..0);
        }
        let gap = archived..bounds.start;
        match archiver.allow_gaps {
            true => Ok(gap),
            false => Err(self.refusal(&format!(
                "{}; --allow-gaps goes on without them",
                self.loss(&gap)
            ))),
        }
    }

    /// The last archived record.
    fn seen(&self) -> Option<Fingerprint> {
        let Header { end, last, .. } = self.last.filter(Header::has_records)?;
        Some(Fingerprint::new(
            end - 1,
            last.broker_time_ms,
            Some(last.crc),
        ))
    }

    /// S38: what was just read continues the archive. Objects are never replaced, so an archiver cannot go back to a fork.
    async fn check_history(&self, archiver: &Archiver) -> Result<()> {
        if let Some(seen) = self.seen()
            && self.log.has_lost(seen).await?
        {
            let finding = format!(
                "the log has another record at offset {} than the archive",
                seen.offset
            );
            return Err(self.diverged(archiver, &finding));
        }
        Ok(())
    }

    /// Reads what is due.
    async fn read(&self, archiver: &Archiver, bounds: Range<u64>) -> Result<ObjectBuilder> {
        let (name, first) = (self.end(), self.end().max(bounds.start));
        let mut object = ObjectBuilder::new(self.objects.partition, name, first);
        if name >= self.target || first >= bounds.end {
            return Ok(object);
        }
        let _reading = timeout(READ_WAIT_MAX, archiver.reading.acquire()).await;
        let mut reader = self
            .log
            .read(first..bounds.end, archiver.object_bytes)
            .await?;
        while let Some(batches) = reader.next().await? {
            if object.fill(&batches, archiver.object_bytes) {
                break;
            }
        }
        Ok(object)
    }

    async fn upload(
        &mut self,
        archiver: &Archiver,
        object: ObjectBuilder,
        gap: Range<u64>,
    ) -> Result<()> {
        let (archive, header) = (&archiver.archive, object.header);
        let path = self.objects.path(header.name);
        // Before the upload, whose answer can be lost.
        if !gap.is_empty() {
            archiver.warn_once(self.refusal(&self.loss(&gap)).to_string());
        } else if header.name < header.first {
            let start = format!(
                "the archive begins at offset {}, since the log has no earlier records",
                header.first
            );
            archiver.warn_once(self.refusal(&start).to_string());
        }
        if !archive.create(&path, object.finish()).await? {
            return match self.follow().await? {
                true => Ok(()),
                false => Err(archive.being_uploaded(&path)),
            };
        }
        self.last = Some(header);
        let (mut status, records) = (archiver.status.lock(), header.end - header.first);
        status.objects += 1;
        status.records += records;
        status.bytes += header.body_bytes;
        status.lost_records += gap.end - gap.start;
        status.pending_records = status.pending_records.saturating_sub(records);
        Ok(())
    }

    fn loss(&self, gap: &Range<u64>) -> String {
        let table = if self.is_compacted {
            format!(
                ", so a restore can give the whole table only if {}.snapshot is archived too",
                self.topic
            )
        } else {
            String::new()
        };
        format!(
            "the offsets {} to {} are neither in the log nor in the archive{table}",
            gap.start,
            gap.end - 1
        )
    }

    fn diverged(&self, archiver: &Archiver, finding: &str) -> Error {
        self.refusal(&format!(
            "{finding}, as after a forced recovery; run `qute group delete {}`, and archive into another place than {}",
            archiver.group, archiver.archive
        ))
    }

    fn refusal(&self, text: &str) -> Error {
        let message = format!(
            "topic {} partition {}: {text}",
            self.topic, self.objects.partition.partition
        );
        Error::new(ErrorKind::Refused, message)
    }
}
