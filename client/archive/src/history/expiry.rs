//! Holes that expiry leaves.
//!
//! An object that was stored again outlives its successors. If the log has deleted their records by the time they expire, the
//! hole stays. Archivers describe below which offset that can happen, and a restore begins after such a hole.

use serde::Deserialize;

use super::History;
use crate::error::{Error, Result};

/// The part of a description that is needed here.
#[derive(Deserialize)]
struct Document {
    #[serde(default)]
    audits: Vec<Audited>,
}

#[derive(Deserialize)]
struct Audited {
    expires_below: Option<u64>,
}

impl History {
    /// A hole that ends at or below this offset counts as expiry.
    pub(crate) async fn expires_below(&self) -> Result<u64> {
        let mut limit = 0;
        for span in self.spans() {
            let (archive, place) = (&span.objects.archive, span.objects.partition);
            let read = archive
                .numbered_description::<Document>(&self.topic, place.topic)
                .await;
            let document = match read {
                Err(error) if error.is_of_object() => None,
                read => read?,
            };
            let own =
                document.and_then(|(_, it)| it.audits.get(place.partition as usize)?.expires_below);
            limit = own.unwrap_or(0).min(span.offsets.end).max(limit);
        }
        Ok(limit)
    }

    /// Leaves out the objects before the last such hole, and returns the hole's error.
    pub(crate) async fn skip_expired(&mut self) -> Result<Option<Error>> {
        let limit = self.expires_below().await?;
        if limit == 0 {
            return Ok(None);
        }
        let mut next = self.described_end().await?;
        for name in self.names().await?.into_iter().rev() {
            if next <= limit {
                let end = match self.header(name).await {
                    Err(error) if error.is_of_object() => next,
                    header => header?.end,
                };
                if end < next {
                    self.window.start = next;
                    return Ok(Some(self.span(end).objects.lost_beginning(end, next)));
                }
            }
            next = name;
        }
        Ok(None)
    }
}
