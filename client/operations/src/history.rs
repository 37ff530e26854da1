//! Asks leaders whether their logs still have the records that stored state refers to (S38).

use std::ops::Range;

use qute_client::{Client, ErrorKind, OffsetSpec, Result};
use qute_proto::v1::{Fingerprint, HistoryCheck, OffsetAnswer, OffsetBounds};

/// A topic, a partition, and the newest record that was seen there.
pub(crate) type Query<'a> = (&'a str, u32, Option<Fingerprint>);

/// A partition as its leader has it now.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checked {
    /// The log start and the high watermark.
    pub(crate) log: Range<u64>,
    pub(crate) leader_epoch: u64,
    /// The log has lost what was seen, and can have other records from this offset on.
    pub(crate) fork: Option<u64>,
    /// Its last record. Brokers of earlier releases name none.
    pub(crate) last: Option<Fingerprint>,
}

impl Checked {
    fn new(answer: &OffsetAnswer, seen: Option<Fingerprint>) -> Self {
        let bounds = answer.bounds.unwrap_or_default();
        let end = bounds.high_watermark;
        // A broker of an earlier release shows a loss only by its end.
        let is_short =
            answer.history() == HistoryCheck::Unspecified && seen.is_some_and(|it| it.end() > end);
        Self {
            log: bounds.log_start_offset..end,
            leader_epoch: answer.leader_epoch,
            fork: answer.fork.map(|it| it.offset).or(is_short.then_some(end)),
            last: answer.previous,
        }
    }
}

/// One result for each query, in their order.
pub(crate) async fn check_all(client: &Client, queries: &[Query<'_>]) -> Vec<Result<Checked>> {
    let mut ends = Vec::with_capacity(queries.len());
    for &(topic, partition, seen) in queries {
        ends.push((topic, partition, u64::MAX, seen));
    }
    let answers = client.check_positions(&ends).await;
    let mut all = Vec::with_capacity(queries.len());
    for (index, answer) in answers.into_iter().enumerate() {
        let (topic, partition, seen) = queries[index];
        let answer = match answer {
            // The level-2 release does not know that query.
            Err(error) if error.kind() == ErrorKind::Invalid => {
                bounds(client, topic, partition).await
            }
            answer => answer,
        };
        all.push(answer.map(|it| Checked::new(&it, seen)));
    }
    all
}

async fn bounds(client: &Client, topic: &str, partition: u32) -> Result<OffsetAnswer> {
    let listed = client
        .list_offsets(topic, &[(partition, OffsetSpec::End)])
        .await?;
    Ok(OffsetAnswer {
        bounds: listed.first().map(|it| OffsetBounds {
            log_start_offset: it.log_start_offset,
            high_watermark: it.high_watermark,
        }),
        ..OffsetAnswer::default()
    })
}

pub(crate) async fn check(client: &Client, query: Query<'_>) -> Result<Checked> {
    check_all(client, &[query]).await.remove(0)
}
