//! What the gateway keeps for one token: its client, its producer, and its members of queues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use qute_client::{Client, Producer, ProducerConfig};
use tokio_util::sync::CancellationToken;

use crate::changes::Changes;
use crate::error::Result;
use crate::member::Member;
use crate::shared::Shared;

/// SDKs wait 30 s or longer for an answer.
pub(crate) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
const BUFFER_BYTES: usize = 16 << 20;

pub(crate) struct Caller {
    pub(crate) client: Client,
    pub(crate) changes: Changes,
    producer: qute_client::Result<Producer>,
    shared: Arc<Shared>,
    members: Mutex<BTreeMap<String, Arc<Member>>>,
    /// Cancelled when the token has ended or is unused, or the gateway has answered its last request.
    ended: CancellationToken,
}

impl Caller {
    pub(crate) fn new(shared: Arc<Shared>, client: Client, ended: CancellationToken) -> Arc<Self> {
        let config = ProducerConfig::default()
            .delivery_timeout(DELIVERY_TIMEOUT)
            .buffer_bytes(BUFFER_BYTES);
        Arc::new(Self {
            producer: client.producer(config),
            client,
            changes: Changes::default(),
            shared,
            members: Mutex::default(),
            ended,
        })
    }

    pub(crate) fn producer(&self) -> Result<&Producer> {
        Ok(self.producer.as_ref()?)
    }

    /// The member of this queue, which joins if there is none.
    pub(crate) fn member(&self, queue: &str) -> Result<Arc<Member>> {
        let mut members = self.members.lock();
        if let Some(member) = members.get(queue).filter(|it| it.keep()) {
            return Ok(Arc::clone(member));
        }
        members.retain(|_, it| !it.has_ended());
        let (client, producer) = (self.client.clone(), self.producer()?.clone());
        let ended = self.ended.child_token();
        let member = Member::start(&self.shared, client, producer, queue, ended);
        members.insert(queue.to_owned(), Arc::clone(&member));
        Ok(member)
    }

    /// Has the member of a deleted queue leave.
    pub(crate) fn leave(&self, queue: &str) {
        if let Some(member) = self.members.lock().remove(queue) {
            member.leave();
        }
    }
}
