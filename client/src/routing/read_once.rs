//! Reads committed batches from a leader, as a request with one answer.

use std::time::Duration;

use qute_proto::v1::{self, fetch_response::Response};
use tonic::transport::Channel;

use super::request::{Answering, RoutedRequest};
use crate::net::Lane;
use crate::net::range_read::RangeRequest;

/// A fetch stream that ends at the high watermark, or with its credit.
#[derive(Clone)]
pub(crate) struct ReadOnce(pub(crate) RangeRequest);

/// There are no batches if the log has lost the fingerprint of the request.
type Fetched = Result<Vec<v1::FetchedBatch>, v1::Error>;

impl RoutedRequest for ReadOnce {
    type Answer = Fetched;

    const LANE: Lane = Lane::Fetch(0);
    /// A quota or a slow link can hold a batch up. A leader that is deposed is left before.
    const TIMEOUT: Duration = Duration::from_secs(30);

    fn send(self, channel: Channel) -> Answering<Fetched> {
        Box::pin(async move {
            let mut read = self.0.open(channel).await?;
            let mut batches = Vec::new();
            while let Some(response) = read.next().await? {
                match response {
                    Response::Batches(more) => batches.extend(more.batches),
                    Response::Fork(_) => return Ok(tonic::Response::new(Ok(Vec::new()))),
                    Response::Error(error) if batches.is_empty() => {
                        return Ok(tonic::Response::new(Err(error)));
                    }
                    _ => {}
                }
            }
            // The offset exists, so this leader is behind its successor.
            let behind = || {
                v1::Error::new(
                    v1::ErrorCode::NotReady,
                    "the broker does not have the record yet",
                )
            };
            let has_first = batches
                .first()
                .is_some_and(|it: &v1::FetchedBatch| it.base_offset <= self.0.offset);
            Ok(tonic::Response::new(if has_first {
                Ok(batches)
            } else {
                Err(behind())
            }))
        })
    }

    fn refusal(answer: &Fetched) -> Option<&v1::Error> {
        answer.as_ref().err()
    }
}
