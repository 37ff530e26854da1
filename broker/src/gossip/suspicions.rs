//! Finds the suspicions that foca will never end. Pure.
//!
//! Only the member whose probe has failed has a timer for a suspicion, and it drops its timers when it renews its identity. The
//! suspect refutes a suspicion only if it hears of it, and a network cut can swallow all those datagrams. It would then answer each
//! probe, and stay a suspect for ever.

use std::time::Duration;

use foca::{Member, State};
use tokio::time::Instant;

use super::wire::GossipIdentity;

/// The suspects, each with the time at which it was first seen as one.
#[derive(Default)]
pub(super) struct Suspicions(Vec<(Member<GossipIdentity>, Instant)>);

impl Suspicions {
    /// Notes the present suspects, and returns those whose suspicion has lasted for `limit`. A suspicion of a new identity or
    /// incarnation is a new one.
    pub(super) fn overdue<'a>(
        &mut self,
        members: impl Iterator<Item = &'a Member<GossipIdentity>>,
        now: Instant,
        limit: Duration,
    ) -> Vec<GossipIdentity> {
        let suspects = members.filter(|member| member.state() == State::Suspect);
        let noted = suspects.map(|suspect| {
            let earlier = self.0.iter().find(|(member, _)| member == suspect);
            (suspect.clone(), earlier.map_or(now, |(_, since)| *since))
        });
        self.0 = noted.collect();
        let overdue = self.0.iter().filter(|(_, since)| now - *since >= limit);
        overdue.map(|(member, _)| member.id().clone()).collect()
    }
}
