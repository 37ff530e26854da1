//! The transport between brokers. It carries frames and knows no replica.
//!
//! | module | holds |
//! | --- | --- |
//! | `clock`, `hello`, `identity`, `age` | what brokers tell about themselves, and its checks (S23) |
//! | `frames` | frames that wait for a stream, packed into messages |
//! | `copying`, `retry` | the rates at which new replicas are filled, and failed requests are repeated |
//! | `context` | what all connections share |
//! | `dial`, `connection`, `outgoing` | an outgoing connection: its socket, its requests, its task |
//! | `peers`, `ask` | [`Peers`]: all other brokers; one request to all of them |
//! | `reply`, `incoming` | an incoming stream and its answers |

mod age;
mod ask;
mod clock;
mod connection;
mod context;
mod copying;
mod dial;
mod frames;
mod hello;
mod identity;
mod incoming;
mod outgoing;
mod peers;
mod reply;
mod retry;

pub(crate) use clock::millis;
pub use clock::wall_ms;
pub(crate) use connection::{PeerConnection, PendingAnswer, RequestError, Traffic};
pub use context::HintSink;
pub use dial::{Dial, Socket, connector, dial_unencrypted};
pub(crate) use frames::Urgency;
#[cfg(test)]
pub(crate) use hello::PROTOCOL_VERSIONS;
pub use hello::{HelloRefusal, Identity, common_version, is_credible};
#[cfg(test)]
pub(crate) use identity::KnownPeers;
pub(crate) use incoming::FrameReceiver;
pub use incoming::PeerAnswers;
#[cfg(test)]
pub(crate) use outgoing::{CONNECTION_WINDOW_BYTES, HTTP2_FRAME_BYTES, STREAM_WINDOW_BYTES};
pub use peers::Peers;
pub(crate) use reply::Reply;
pub(crate) use retry::retry_pause;
