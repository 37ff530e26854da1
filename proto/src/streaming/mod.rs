//! gRPC streams whose large batches are not copied: those of producers, of consumers and between brokers.
//!
//! tonic copies a message into one buffer when it sends it, and again when it receives it. Here, a large field of bytes is an HTTP/2
//! frame of its own, and a receiver that accepts a frame of this size keeps its buffer.
//! The bytes of the stream are the same, so the other side can be any gRPC program. Headers, statuses and errors are left to tonic.
//!
//! ```text
//! | prefix | fields, head of a large batch | its bytes | fields, head of the next one | its bytes | fields |
//! ```

mod incoming;
mod outgoing;
mod pieces;
#[cfg(test)]
mod tests;

use hyper::http::uri::PathAndQuery;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::tokio_stream::{self, Stream};
use tonic::codegen::{BoxFuture, Service as _};
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;
use tower::ServiceExt as _;

pub use incoming::{Incoming, SharedBody};
pub use outgoing::Encoder;
use outgoing::Outgoing;

/// Before each gRPC message: whether it is compressed, and its length.
pub const PREFIX_BYTES: usize = 5;

/// Messages of this size follow their prefix in a frame of their own. tonic makes space for the whole message once it has read the
/// prefix. If it had a part of the message already, it would copy that part, make space for it twice, and keep it as long as the message.
pub const LARGE_MESSAGE_BYTES: usize = 64 << 10;

/// An HTTP/2 frame has at most this size, unless its stream has proved to be fast. A ping waits for the frame in front of it, so on a
/// slow network, a larger one would make the keep-alive close the connection.
pub const CAUTIOUS_FRAME_BYTES: usize = 256 << 10;

/// Calls the method at `path`, which streams in both directions. `bytes_max` limits the size of a response.
pub fn call<Q, R>(
    mut channel: Channel,
    path: &'static str,
    requests: impl Stream<Item = Q> + Send + 'static,
    bytes_max: usize,
) -> BoxFuture<Incoming<R>, Status>
where
    Q: Message,
    R: Message + Default + 'static,
{
    let mut body = Body::new(Outgoing::new(requests));
    Box::pin(async move {
        if let Err(error) = channel.ready().await {
            return Err(Status::unknown(format!("the channel has failed: {error}")));
        }
        let service = tower::service_fn(move |request: hyper::Request<Body>| {
            let answered = channel.call(request.map(|_| std::mem::take(&mut body)));
            async move {
                let (mut head, body) = answered.await?.into_parts();
                let body = SharedBody::share(body, &mut head.extensions);
                Ok::<_, tonic::transport::Error>(hyper::Response::from_parts(head, body))
            }
        });
        let mut client = tonic::client::Grpc::new(service).max_decoding_message_size(bytes_max);
        let request = Request::new(tokio_stream::empty::<()>());
        let path = PathAndQuery::from_static(path);
        let response = client.streaming(request, path, ProstCodec::default());
        let (_, responses, extensions) = response.await?.into_parts();
        Ok(Incoming::new(responses, extensions, bytes_max))
    })
}
