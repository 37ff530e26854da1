//! Serves the streams of other brokers without the rest of a broker.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use parking_lot::Mutex;
use qute_proto::internal::peer_server::Peer;
use qute_proto::internal::{
    FoundRequest, FoundResponse, FrameKind, JoinRequest, JoinResponse, PeerFrame, PeerMessage,
    ProbeRequest, ProbeResponse, PromiseRequest, PromiseResponse, ProposeRequest, ProposeResponse,
    ReportRequest, ReportResponse,
};
use tonic::{Request, Response, Status, Streaming};

use crate::groups::RaftGroups;
use crate::peer::PeerAnswers;

/// Which of the frames for a broker are lost on their way.
type FrameLoss = Arc<Mutex<Box<dyn Fn(&mut PeerFrame) -> bool + Send>>>;

/// The peer service with nothing but the stream.
#[derive(Clone)]
pub struct StreamOnly(RaftGroups, FrameLoss, Arc<Mutex<Duration>>);

impl StreamOnly {
    pub fn new(groups: RaftGroups) -> Self {
        Self(
            groups,
            Arc::new(Mutex::new(Box::new(|_| false))),
            Arc::default(),
        )
    }

    /// From now on, each request for a vote holds its stream up for so long, as on a broker that lacks CPU time.
    #[cfg(test)]
    pub(crate) fn set_vote_cost(&self, cost: Duration) {
        *self.2.lock() = cost;
    }

    /// From now on, exactly these frames do not reach the groups.
    pub fn lose_frames(&self, is_lost: impl Fn(&PeerFrame) -> bool + Send + 'static) {
        self.intercept_frames(move |frame| is_lost(frame));
    }

    /// The same, and the frames can be changed.
    pub(crate) fn intercept_frames(
        &self,
        is_lost: impl Fn(&mut PeerFrame) -> bool + Send + 'static,
    ) {
        *self.1.lock() = Box::new(is_lost);
    }
}

#[tonic::async_trait]
impl Peer for StreamOnly {
    type StreamStream = PeerAnswers;

    async fn stream(
        &self,
        request: Request<Streaming<PeerMessage>>,
    ) -> Result<Response<PeerAnswers>, Status> {
        let is_lost = Arc::clone(&self.1);
        let messages = request.into_inner().map_ok(move |mut message| {
            message.frames.retain_mut(|frame| !is_lost.lock()(frame));
            message
        });
        let vote_cost = Arc::clone(&self.2);
        let messages = messages.and_then(move |message: PeerMessage| {
            let kinds = message.frames.iter().map(PeerFrame::kind);
            let votes =
                kinds.filter(|it| matches!(it, FrameKind::PreVoteRequest | FrameKind::VoteRequest));
            let cost: Duration = votes.map(|_| *vote_cost.lock()).sum();
            async move {
                if !cost.is_zero() {
                    tokio::time::sleep(cost).await;
                }
                Ok(message)
            }
        });
        Ok(Response::new(self.0.serve_stream(Box::pin(messages))))
    }

    async fn probe(&self, _: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        Err(Status::unimplemented("probe"))
    }

    async fn promise(
        &self,
        _: Request<PromiseRequest>,
    ) -> Result<Response<PromiseResponse>, Status> {
        Err(Status::unimplemented("promise"))
    }

    async fn found(&self, _: Request<FoundRequest>) -> Result<Response<FoundResponse>, Status> {
        Err(Status::unimplemented("found"))
    }

    async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        Err(Status::unimplemented("join"))
    }

    async fn propose(
        &self,
        _: Request<ProposeRequest>,
    ) -> Result<Response<ProposeResponse>, Status> {
        Err(Status::unimplemented("propose"))
    }

    async fn report(&self, _: Request<ReportRequest>) -> Result<Response<ReportResponse>, Status> {
        Err(Status::unimplemented("report"))
    }
}
