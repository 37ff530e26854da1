//! The stream to the coordinator of a group, and the way there.
//!
//! ```text
//!  [closed] --find--> [searching] --> [connecting] --> [connected] --join--> [opening] --> [open]
//!     ^                    |               |                                    |            |
//!     '--------------------'---------------'------------------------------------'---- broken '
//! ```

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use qute_proto::v1::session_request::Request;
use qute_proto::v1::session_response::Response;
use qute_proto::v1::{self, ErrorCode};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

use crate::client::Shared;
use crate::env;
use crate::error::{Code, Error, Result};
use crate::net::{Address, Connection, Connections, Lane, call_error, groups_client};
use crate::routing::{Destination, Leader, LeaderSearch, Routing};

/// Limit of one search, after which it begins anew.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a coordinator may take to accept the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// What happens on the stream.
pub(crate) enum SessionEvent {
    /// The coordinator is reached, and waits for [`SessionStream::join`].
    Connected,
    Response(Response),
    /// There is no stream any more.
    Broken(Error),
    /// No other attempt will succeed.
    Refused(Error),
}

enum Stage {
    Closed,
    Searching(BoxFuture<'static, (LeaderSearch, Result<(Leader, Address)>)>),
    Connecting(BoxFuture<'static, Result<Coordinator>>),
    Connected(Coordinator),
    Opening(BoxFuture<'static, Result<OpenStream>>),
    Open(Box<OpenStream>),
}

/// The broker that coordinates the group.
struct Coordinator {
    address: Address,
    connection: Connection,
}

struct OpenStream {
    target: Coordinator,
    since: Instant,
    /// Few requests wait at a time: a member has one commit and one release under way.
    requests: mpsc::UnboundedSender<v1::SessionRequest>,
    responses: Streaming<v1::SessionResponse>,
}

/// See the module header.
pub(crate) struct SessionStream {
    connections: Arc<Connections>,
    routing: Arc<Routing>,
    /// `None` while [`Stage::Searching`] has it.
    search: Option<LeaderSearch>,
    stage: Stage,
}

impl SessionStream {
    pub(crate) fn new(shared: &Shared, group: &str) -> Self {
        let coordinator = Destination::Coordinator(group.into());
        Self {
            connections: Arc::clone(&shared.connections),
            routing: Arc::clone(&shared.routing),
            search: Some(LeaderSearch::new(&shared.routing, coordinator)),
            stage: Stage::Closed,
        }
    }

    /// Looks for the coordinator, unless there is a stream or an attempt at one.
    pub(crate) fn find(&mut self) {
        if !matches!(self.stage, Stage::Closed) {
            return;
        }
        let Some(mut search) = self.search.take() else {
            return;
        };
        self.stage = Stage::Searching(Box::pin(async move {
            let found = search.next(env::deadline(SEARCH_TIMEOUT)).await;
            (search, found)
        }));
    }

    /// Opens the stream with this message.
    pub(crate) fn join(&mut self, join: v1::Join) {
        match std::mem::replace(&mut self.stage, Stage::Closed) {
            Stage::Connected(target) => {
                let opening = open(Arc::clone(&self.connections), target, join);
                self.stage = Stage::Opening(Box::pin(opening));
            }
            other => self.stage = other,
        }
    }

    /// How long the present stream has been open.
    pub(super) fn open_for(&self) -> Duration {
        match &self.stage {
            Stage::Open(open) => open.since.elapsed(),
            _ => Duration::ZERO,
        }
    }

    /// False if there is no stream.
    pub(crate) fn send(&self, request: Request) -> bool {
        let request = v1::SessionRequest {
            request: Some(request),
        };
        matches!(&self.stage, Stage::Open(open) if open.requests.send(request).is_ok())
    }

    /// Leaves a coordinator that does not do what it should.
    pub(crate) fn fail(&mut self, error: Error) {
        if !matches!(self.stage, Stage::Searching(_)) {
            self.stage = Stage::Closed;
        }
        if let Some(search) = &mut self.search {
            search.failed(error);
        }
    }

    /// Waits for what happens next.
    ///
    /// # Cancel safety
    /// Safe: nothing is lost.
    pub(crate) async fn next(&mut self) -> SessionEvent {
        loop {
            let error = match &mut self.stage {
                Stage::Closed | Stage::Connected(_) => std::future::pending().await,
                Stage::Searching(searching) => {
                    let (search, found) = searching.await;
                    self.search = Some(search);
                    self.stage = Stage::Closed;
                    match found {
                        Ok((_, address)) => {
                            let connecting = connect(Arc::clone(&self.connections), address);
                            self.stage = Stage::Connecting(Box::pin(connecting));
                            continue;
                        }
                        // The next search goes on where this one ended.
                        Err(error) => return ended(error),
                    }
                }
                Stage::Connecting(connecting) => match connecting.await {
                    Ok(target) => {
                        self.stage = Stage::Connected(target);
                        return SessionEvent::Connected;
                    }
                    Err(error) => error,
                },
                Stage::Opening(opening) => match opening.await {
                    Ok(open) => {
                        self.stage = Stage::Open(Box::new(open));
                        continue;
                    }
                    Err(error) => error,
                },
                Stage::Open(open) => match next_response(open, &mut self.search).await {
                    Ok(response) => {
                        self.connections.answered(&open.target.address);
                        self.note(&response);
                        return SessionEvent::Response(response);
                    }
                    Err(error) => error,
                },
            };
            self.fail(error.clone());
            if error.exact() == Code::Tls && !self.routing.tls_fails_everywhere() {
                return SessionEvent::Broken(error);
            }
            return ended(error);
        }
    }

    /// Remembers whether this broker coordinates the group.
    fn note(&mut self, response: &Response) {
        let Some(search) = &mut self.search else {
            return;
        };
        match response {
            Response::Joined(_) => search.succeeded(),
            Response::Error(error) => {
                if error.code() == ErrorCode::UnknownMember {
                    // It coordinates the group, and is asked again at once, but not again and again.
                    search.failed(Error::from_wire(error));
                } else {
                    search.refused(error);
                }
                self.stage = Stage::Closed;
            }
            _ => {}
        }
    }
}

/// A connection that breaks may call that an internal error, which is no reason to give up.
fn ended(error: Error) -> SessionEvent {
    match error.is_retriable() || error.exact() == Code::Internal {
        true => SessionEvent::Broken(error),
        false => SessionEvent::Refused(error),
    }
}

async fn next_response(
    open: &mut OpenStream,
    search: &mut Option<LeaderSearch>,
) -> Result<Response> {
    let deposed = async {
        match search {
            Some(search) => search.deposed().await,
            None => std::future::pending().await,
        }
    };
    tokio::pin!(deposed);
    loop {
        let response = tokio::select! {
            response = open.responses.message() => response,
            () = &mut deposed => {
                return Err(Error::new(Code::NoLeader, "there is a newer coordinator"));
            }
        };
        match response {
            Ok(Some(response)) => {
                // A response without a content is of a newer version.
                if let Some(response) = response.response {
                    return Ok(response);
                }
            }
            Ok(None) => {
                let cause = "the coordinator ended the stream";
                return Err(Error::new(Code::NotReady, cause));
            }
            Err(status) => return Err(call_error(&open.target.address, &status)),
        }
    }
}

async fn connect(connections: Arc<Connections>, address: Address) -> Result<Coordinator> {
    let connection = connections.ready(&address, Lane::Control).await?;
    Ok(Coordinator {
        address,
        connection,
    })
}

async fn open(
    connections: Arc<Connections>,
    target: Coordinator,
    join: v1::Join,
) -> Result<OpenStream> {
    let (requests, outbound) = mpsc::unbounded_channel();
    // The receiver is here.
    let _ = requests.send(v1::SessionRequest {
        request: Some(Request::Join(join)),
    });
    let mut client = groups_client(target.connection.channel());
    let opening = client.session(UnboundedReceiverStream::new(outbound));
    match timeout(OPEN_TIMEOUT, opening).await {
        Ok(Ok(response)) => Ok(OpenStream {
            target,
            since: env::now(),
            requests,
            responses: response.into_inner(),
        }),
        Ok(Err(status)) => {
            connections.broken(&target.connection, &status);
            Err(call_error(&target.address, &status))
        }
        Err(_) => {
            connections.discard(&target.connection);
            let cause = "the coordinator did not accept the stream in time";
            Err(Error::new(Code::Timeout, cause))
        }
    }
}
