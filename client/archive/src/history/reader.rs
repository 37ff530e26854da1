//! The archive as consumers read it.

use qute_client::TopicId;
use qute_client::archive::{ArchiveFuture, ArchiveReader, ArchivedBatch};

use super::BelowFirst;
use crate::store::Archive;

impl ArchiveReader for Archive {
    fn read<'a>(
        &'a self,
        topic: &'a str,
        topic_id: TopicId,
        partition: u32,
        offset: u64,
    ) -> ArchiveFuture<'a, Vec<ArchivedBatch>> {
        Box::pin(async move {
            let history = self.history(topic, topic_id, partition).await?;
            let batches = history
                .read_from(offset, BelowFirst::Fail)
                .await?
                .map_or_else(Vec::new, |it| it.batches);
            let archived = batches.iter().map(|it| ArchivedBatch {
                base_offset: it.base_offset,
                broker_time_ms: it.broker_time_ms,
                bytes: it.batch.as_bytes().clone(),
            });
            Ok(archived.collect())
        })
    }

    fn offset_at<'a>(
        &'a self,
        topic: &'a str,
        topic_id: TopicId,
        partition: u32,
        time_ms: u64,
    ) -> ArchiveFuture<'a, Option<u64>> {
        Box::pin(async move {
            let _permit = self.searches.acquire().await?;
            let history = self.history(topic, topic_id, partition).await?;
            let found = history.offset_at(time_ms).await?;
            // The absent records are all too old only if a present one is.
            if let Some(lost) = history.lost_beginning().await?
                && (time_ms == 0 || !history.offset_at(0).await.is_ok_and(|first| first != found))
            {
                tracing::warn!("{lost}");
            }
            Ok(found)
        })
    }
}
