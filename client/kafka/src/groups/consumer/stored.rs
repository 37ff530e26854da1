//! The stored form of a group under the consumer protocol (docs/FORMATS.md). Timers and pending member ids are not part of it.

use std::collections::BTreeSet;

use bytes::Bytes;
use qute_proto::ids::{PartitionId, TopicId};
use qute_proto::partition::PARTITIONS_MAX;

use super::assignor::{Assignor, Partitions, by_topic};
use super::member::{Member, Subscription};
use super::{Consumer, PARTITION_BYTES, SESSION_TIMEOUT, Topic};
use crate::groups::codec::{Reader, Writer};
use crate::groups::protocol::{Encoded, Profile, Restore};

const CLASSIC_MEMBER: u8 = 0;
const CONSUMER_MEMBER: u8 = 1;

pub(super) fn encode(group: &Consumer) -> Encoded {
    let mut out = Writer::new();
    out.i32(group.assignment_epoch);
    out.count(group.topics.len());
    for (name, (topic, _)) in &group.topics {
        out.text(name);
        out.bytes(topic.id.0.as_bytes());
        out.i32(topic.partitions.cast_signed());
    }
    let members = group
        .members
        .iter()
        .map(|(id, it)| (id.clone(), write_member(it)));
    Encoded {
        group: out.finish(),
        members: members.collect(),
    }
}

fn write_member(member: &Member) -> Bytes {
    let Member {
        profile,
        subscription,
        ..
    } = member;
    let mut out = Writer::new();
    if member.is_classic() {
        out.u8(CLASSIC_MEMBER);
        profile.write(&mut out);
        out.bytes(&member.synced);
    } else {
        out.u8(CONSUMER_MEMBER);
        out.optional_text(profile.instance.as_deref());
        out.text(&profile.client_id);
        out.text(&profile.host);
        out.duration(profile.rebalance_timeout);
        for names in [&subscription.names, &subscription.matched] {
            out.count(names.len());
            names.iter().for_each(|it| out.text(it));
        }
        out.text(&subscription.pattern);
        out.optional_text(subscription.assignor.map(Assignor::name));
        out.optional_text(subscription.rack.as_deref());
    }
    out.i32(member.epoch);
    out.i32(member.previous_epoch);
    for topics in [
        by_topic(&member.target),
        by_topic(&member.assigned),
        by_topic(member.owned.keys()),
    ] {
        out.count(topics.len());
        for (topic, numbers) in topics {
            out.bytes(topic.0.as_bytes());
            out.count(numbers.len());
            numbers.into_iter().for_each(|it| out.i32(it));
        }
    }
    member.owned.values().for_each(|it| out.i32(*it));
    out.finish()
}

impl Consumer {
    pub(in crate::groups) fn decode(encoded: &Encoded, restore: &Restore<'_>) -> Option<Self> {
        let mut group = Self::empty(restore.generation);
        let mut input = Reader::new(&encoded.group)?;
        group.assignment_epoch = input.i32()?;
        for _ in 0..input.count()? {
            let name = input.text()?;
            let topic = Topic {
                id: TopicId::from_wire(input.bytes()?)?,
                partitions: read_number(&mut input)?,
            };
            group.topics.insert(
                name.to_owned(),
                (topic, (restore.reserve)(topic.bytes(name))?),
            );
        }
        for (id, entry) in &encoded.members {
            group
                .members
                .insert(id.clone(), read_member(id, entry, restore)?);
        }
        let members = group.members.values();
        let needed = members
            .map(|it| it.synced.len() + (it.target.len() + it.owned.len()) * PARTITION_BYTES / 2);
        let reserved = group.topics.iter().map(|(name, it)| it.0.bytes(name));
        group._inherited = (restore.reserve)(needed.sum::<usize>().saturating_sub(reserved.sum()))?;
        group.is_consistent().then_some(group)
    }

    fn is_consistent(&self) -> bool {
        let mut owned = BTreeSet::new();
        let mut instances = BTreeSet::new();
        let classic = self.members.iter().find(|it| it.1.is_classic());
        classic.is_none_or(|(id, it)| self.admit(id, &it.profile).is_ok())
            && self.members.values().all(|member| {
                member.owned.keys().all(|it| owned.insert(*it))
                    && member
                        .assigned
                        .iter()
                        .all(|it| member.owned.contains_key(it))
                    && member
                        .profile
                        .instance
                        .as_ref()
                        .is_none_or(|it| instances.insert(it))
            })
    }
}

fn read_member(id: &str, entry: &[u8], restore: &Restore<'_>) -> Option<Member> {
    let input = &mut Reader::new(entry)?;
    let mut member = match input.u8()? {
        CLASSIC_MEMBER => read_classic(input, restore)?,
        CONSUMER_MEMBER => read_consumer(id, input, restore)?,
        _ => return None,
    };
    member.epoch = input.i32()?;
    member.previous_epoch = input.i32()?;
    member.target = read_partitions(input)?;
    member.assigned = read_partitions(input)?;
    for partition in read_partitions(input)? {
        member.owned.insert(partition, input.i32()?);
    }
    Some(member)
}

fn read_classic(input: &mut Reader<'_>, restore: &Restore<'_>) -> Option<Member> {
    let mut member = Member::new(
        Profile::read(input, restore)?,
        Subscription::default(),
        restore.now,
    );
    member.synced = Bytes::copy_from_slice(input.bytes()?);
    Some(member)
}

fn read_consumer(id: &str, input: &mut Reader<'_>, restore: &Restore<'_>) -> Option<Member> {
    let mut profile = Profile {
        instance: input.optional_text()?.map(str::to_owned),
        client_id: input.text()?.to_owned(),
        host: input.text()?.to_owned(),
        session_timeout: SESSION_TIMEOUT,
        rebalance_timeout: input.duration()?,
        ..Profile::default()
    };
    let subscription = Subscription {
        names: read_names(input)?,
        matched: read_names(input)?,
        pattern: input.text()?.to_owned(),
        assignor: input.optional_text()?.and_then(Assignor::named),
        rack: input.optional_text()?.map(str::to_owned),
    };
    profile._memory = (restore.reserve)(id.len() + profile.bytes() + subscription.bytes())?;
    Some(Member::new(profile, subscription, restore.now))
}

fn read_names(input: &mut Reader<'_>) -> Option<BTreeSet<String>> {
    (0..input.count()?)
        .map(|_| input.text().map(str::to_owned))
        .collect()
}

fn read_partitions(input: &mut Reader<'_>) -> Option<Partitions> {
    let mut partitions = Partitions::new();
    for _ in 0..input.count()? {
        let topic = TopicId::from_wire(input.bytes()?)?;
        for _ in 0..input.count()? {
            partitions.insert(PartitionId {
                topic,
                partition: read_number(input)?,
            });
        }
    }
    Some(partitions)
}

fn read_number(input: &mut Reader<'_>) -> Option<u32> {
    u32::try_from(input.i32()?)
        .ok()
        .filter(|it| *it <= PARTITIONS_MAX)
}
