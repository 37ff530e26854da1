//! Holes that expiry leaves.
//!
//! An object that was stored again outlives its successors. If the log has deleted their records by the time they expire, the
//! hole stays. Archivers describe where that can happen, and a restore begins after such a hole. Any other object would have
//! expired before its successor, so a hole after it is damage.

use std::ops::Range;

use serde::Deserialize;

use super::History;
use crate::error::{Error, Result};

/// The part of a description that is needed here.
#[derive(Deserialize)]
struct Document {
    #[serde(default)]
    audits: Vec<Expiry>,
}

/// Where audits expect holes.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Expiry {
    expires_below: u64,
    stored_again_below: u64,
}

impl Expiry {
    pub(crate) fn explains(self, hole: Range<u64>) -> bool {
        hole.start <= self.stored_again_below && hole.end <= self.expires_below
    }
}

impl History {
    pub(crate) async fn expiry(&self) -> Result<Expiry> {
        let mut all = Expiry::default();
        for span in self.spans() {
            let (archive, place) = (&span.objects.archive, span.objects.partition);
            let read = archive
                .numbered_description::<Document>(&self.topic, place.topic)
                .await;
            let document = match read {
                Err(error) if error.is_of_object() => None,
                read => read?,
            };
            let own = document.and_then(|(_, it)| it.audits.get(place.partition as usize).copied());
            let (own, end) = (own.unwrap_or_default(), span.offsets.end);
            all.expires_below = own.expires_below.min(end).max(all.expires_below);
            all.stored_again_below = own.stored_again_below.min(end).max(all.stored_again_below);
        }
        Ok(all)
    }

    /// Leaves out the objects before the last such hole, and returns the hole's error.
    pub(crate) async fn skip_expired(&mut self) -> Result<Option<Error>> {
        let expiry = self.expiry().await?;
        if expiry.expires_below == 0 {
            return Ok(None);
        }
        let mut next = self.described_end().await?;
        for name in self.names().await?.into_iter().rev() {
            if expiry.explains(name..next) {
                let end = match self.header(name).await {
                    Err(error) if error.is_of_object() => next,
                    header => header?.end,
                };
                if end < next && expiry.explains(end..next) {
                    self.window.start = next;
                    return Ok(Some(self.span(end).objects.lost_beginning(end, next)));
                }
            }
            next = name;
        }
        Ok(None)
    }
}
