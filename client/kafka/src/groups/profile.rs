//! What follows from the [`Profile`] of a classic member: its subscription, its size and its stored form.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

use super::codec::{Reader, Writer};
use super::protocol::{Profile, Restore};
use super::{MEMBER_BYTES, subscription};

pub(super) const SESSION_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(30 * 60);
/// The vote compares each protocol with all others. Clients offer a handful.
pub(super) const PROTOCOLS_MAX: usize = 256;
/// The memory of a protocol, besides its name and metadata.
const PROTOCOL_BYTES: usize = 256;

impl Profile {
    pub(super) fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        let found = self.protocols.iter().find(|it| it.0 == protocol);
        found.map(|it| &it.1)
    }

    /// The names that a consumer subscribes to.
    pub(super) fn topics(&self) -> BTreeSet<&str> {
        let is_consumer = self.protocol_type == subscription::CONSUMER;
        let preferred = self.protocols.first().filter(|_| is_consumer);
        preferred
            .and_then(|it| subscription::topics(&it.1))
            .unwrap_or_default()
    }

    /// The memory of a member with this profile.
    pub(super) fn bytes(&self) -> usize {
        let texts = [&self.client_id, &self.host, &self.protocol_type];
        let texts = texts.into_iter().chain(&self.instance).map(String::len);
        let protocols = self.protocols.iter();
        let protocols =
            protocols.map(|(name, metadata)| PROTOCOL_BYTES + name.len() + metadata.len());
        MEMBER_BYTES + texts.chain(protocols).sum::<usize>()
    }

    pub(super) fn write(&self, out: &mut Writer) {
        out.optional_text(self.instance.as_deref());
        out.text(&self.client_id);
        out.text(&self.host);
        out.duration(self.session_timeout);
        out.duration(self.rebalance_timeout);
        out.count(self.protocols.len());
        for (name, metadata) in &self.protocols {
            out.text(name);
            out.bytes(metadata);
        }
    }

    /// It also reserves the member's memory.
    pub(super) fn read(input: &mut Reader<'_>, restore: &Restore<'_>) -> Option<Self> {
        let mut profile = Self {
            instance: input.optional_text()?.map(str::to_owned),
            client_id: input.text()?.to_owned(),
            host: input.text()?.to_owned(),
            session_timeout: input
                .duration()
                .filter(|it| SESSION_TIMEOUTS.contains(it))?,
            rebalance_timeout: input.duration().filter(|it| !it.is_zero())?,
            protocol_type: restore.protocol_type.to_owned(),
            ..Self::default()
        };
        for _ in 0..input
            .count()
            .filter(|it| (1..=PROTOCOLS_MAX).contains(it))?
        {
            let name = input.text()?.to_owned();
            profile
                .protocols
                .push((name, Bytes::copy_from_slice(input.bytes()?)));
        }
        profile._memory = (restore.reserve)(profile.bytes())?;
        Some(profile)
    }
}
