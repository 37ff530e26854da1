//! The stored form of a classic group (docs/FORMATS.md). Timers, open requests and pending member ids are not part of it.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Classic, Member, State};
use crate::groups::codec::{Reader, Writer};
use crate::groups::protocol::{Encoded, Profile, Restore};

const PREPARING_REBALANCE: u8 = 1;
const COMPLETING_REBALANCE: u8 = 2;
const STABLE: u8 = 3;

pub(super) fn encode(classic: &Classic) -> Encoded {
    let mut group = Writer::new();
    group.u8(match classic.state {
        State::Stable => STABLE,
        State::CompletingRebalance => COMPLETING_REBALANCE,
        State::Empty | State::PreparingRebalance { .. } | State::Draining => PREPARING_REBALANCE,
    });
    group.text(&classic.protocol);
    group.text(&classic.leader);
    // A new member owns nothing and may not know its id, so the next coordinator must not wait for it.
    let members = classic.members.iter().filter(|it| !it.1.is_new);
    let members = members.map(|(id, member)| {
        let mut out = Writer::new();
        member.profile.write(&mut out);
        out.bytes(&member.assignment);
        (id.clone(), out.finish())
    });
    Encoded {
        group: group.finish(),
        members: members.collect(),
    }
}

impl Classic {
    pub(in crate::groups) fn decode(encoded: &Encoded, restore: &Restore<'_>) -> Option<Self> {
        let mut group = Self::empty(
            restore.initial_delay,
            restore.generation,
            restore.protocol_type,
        );
        let mut input = Reader::new(&encoded.group)?;
        let state = input.u8()?;
        input.text()?.clone_into(&mut group.protocol);
        input.text()?.clone_into(&mut group.leader);
        let mut bytes = 0;
        for (id, entry) in &encoded.members {
            let mut input = Reader::new(entry)?;
            let profile = Profile::read(&mut input, restore)?;
            let assignment = Bytes::copy_from_slice(input.bytes()?);
            bytes += id.len() + assignment.len();
            group
                .members
                .insert(id.clone(), Member::new(profile, assignment, restore.now));
        }
        group._assignments = (restore.reserve)(bytes)?;
        match state {
            PREPARING_REBALANCE => group.await_joins(restore.now),
            COMPLETING_REBALANCE => group.await_syncs(restore.now),
            STABLE => group.state = State::Stable,
            _ => return None,
        }
        group.is_consistent().then_some(group)
    }

    fn is_consistent(&self) -> bool {
        let profiles = || self.members.values().map(|it| &it.profile);
        let is_common = |name: &str| profiles().all(|it| it.metadata(name).is_some());
        let mut instances = BTreeSet::new();
        let are_distinct = profiles()
            .filter_map(|it| it.instance.as_deref())
            .all(|it| instances.insert(it));
        are_distinct
            && match self.state {
                State::PreparingRebalance { .. } => is_common(&self.vote()),
                _ => is_common(&self.protocol) && self.members.contains_key(&self.leader),
            }
    }
}
