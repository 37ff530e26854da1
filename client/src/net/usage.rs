//! How many streams and subscriptions the connections of a lane carry.
//!
//! A broker limits both for each connection. HTTP/2 lets a stream beyond the limit wait until another one ends, which
//! those of producers, consumers and members never do. So a lane has as many connections as its streams need.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use qute_env::Threshold;

/// Half of what a broker takes. The rest is for short calls, and for streams that are still closing.
const STREAMS_MAX: Threshold<usize> = Threshold::new("client.connection_streams_max", 128, &[3]);

/// The number of a connection in its lane. Each clone counts as a stream on that connection.
pub(super) type StreamPermit = Arc<usize>;

/// Of one lane to one address.
#[derive(Default)]
pub(super) struct LaneUsage {
    connections: Vec<StreamPermit>,
    pub(super) subscriptions: Arc<AtomicUsize>,
}

impl LaneUsage {
    /// Takes room for a stream on the first connection that has some.
    pub(super) fn reserve(&mut self) -> StreamPermit {
        let streams_max = STREAMS_MAX.get();
        let mut connections = self.connections.iter();
        if let Some(permit) = connections.find(|it| Arc::strong_count(it) <= streams_max) {
            return Arc::clone(permit);
        }
        let permit = Arc::new(self.connections.len());
        self.connections.push(Arc::clone(&permit));
        permit
    }

    pub(super) fn has_streams(&self) -> bool {
        self.connections.iter().any(|it| Arc::strong_count(it) > 1)
    }
}
