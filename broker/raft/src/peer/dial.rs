//! How connections to other brokers are made. The layer above decides whether they are encrypted.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use qute_env::net::TcpStream;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::Uri;
use tower::Service;

/// A connection to another broker.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// Connects to an address (`host:port`).
pub type Dial =
    Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> + Send + Sync>;

/// Makes connections that are not encrypted.
#[must_use]
pub fn dial_unencrypted() -> Dial {
    Arc::new(|address| {
        Box::pin(async move {
            let socket = TcpStream::connect_to_host(&address).await?;
            Ok(Box::new(socket) as Box<dyn Socket>)
        })
    })
}

/// What gRPC channels make their connections with.
pub fn connector(
    dial: Dial,
) -> impl Service<Uri, Response = TokioIo<Box<dyn Socket>>, Error = io::Error, Future: Send + 'static>
+ Send
+ 'static {
    tower::service_fn(move |uri: Uri| {
        let address = uri.authority().map(ToString::to_string);
        let socket = dial(address.unwrap_or_default());
        async move { Ok(TokioIo::new(socket.await?)) }
    })
}
