//! Whether the log's bounds let the archive go on, and what it loses then.

use std::ops::Range;

use super::Partition;
use crate::archiver::Archiver;
use crate::archiver::snapshot::Located;
use crate::error::Result;

impl Partition {
    /// Bounds that can be compared with the end of the archive, although another archiver moves that and frees the log.
    pub(super) async fn log_bounds(&mut self, archiver: &Archiver) -> Result<Range<u64>> {
        loop {
            let bounds = self.log.bounds().await?;
            if bounds.start <= self.end() || !self.follow(archiver).await? {
                return Ok(bounds);
            }
        }
    }

    /// Returns the offsets that the archive loses by going on.
    pub(super) async fn check_bounds(
        &mut self,
        archiver: &Archiver,
        bounds: &Range<u64>,
    ) -> Result<Range<u64>> {
        if self.has_expired && self.end() < self.described_end.min(bounds.start) {
            // The audit stores what the log has below it.
            (self.last, self.start) = (None, self.described_end);
            self.needs_audit = true;
        }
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
        // An archive can begin anywhere, but a table needs all records or a snapshot of them.
        if archived >= bounds.start || (archived == 0 && !self.is_compacted) {
            return Ok(0..0);
        }
        let gap = archived..bounds.start;
        if self.is_compacted && !archiver.allow_gaps && self.is_covered(archiver, &gap).await? {
            return Ok(0..0);
        }
        match archiver.allow_gaps {
            true => Ok(gap),
            false => Err(self.refusal(&format!(
                "{}; --allow-gaps goes on without them",
                self.loss(&gap)
            ))),
        }
    }

    async fn is_covered(&self, archiver: &Archiver, gap: &Range<u64>) -> Result<bool> {
        let snapshot = Box::pin(Located::find(archiver, self, 0)).await?;
        let is_covered = snapshot.is_some_and(|it| it.cut() >= gap.end);
        if is_covered && gap.start > 0 {
            let text = format!("{}, which the archiver stores", self.loss(gap));
            archiver.warn_once(self.refusal(&text).to_string());
        }
        Ok(is_covered)
    }
}
