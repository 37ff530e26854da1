//! Clients that follow the protocol, with lost answers, slow revocations, changing topics, and gateways that die before a write.

use proptest::prelude::*;
use uuid::Uuid;

use super::heartbeat::Heartbeat;
use super::tests::{load, sender, unlimited};
use super::*;
use crate::groups::protocol::{Encoded, Protocol};

const CLIENTS: usize = 4;
const NAMES: [&str; 3] = ["t", "u", "v"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Answered,
    AnswerLost,
    NotStored,
}

#[derive(Default)]
struct Client {
    starts: u32,
    epoch: i32,
    names: BTreeSet<String>,
    assignor: Option<Assignor>,
    assigned: Partitions,
    reading: Partitions,
    /// The coordinator has confirmed all that the client has to say.
    is_quiet: bool,
}

struct World {
    group: Consumer,
    stored: (i32, Encoded),
    clients: [Client; CLIENTS],
    topics: BTreeMap<String, Topic>,
    last_topic: u128,
    now: Instant,
}

impl World {
    fn new() -> Self {
        let group = Consumer::empty(0);
        let mut world = Self {
            stored: (group.epoch, group.encode()),
            group,
            clients: Default::default(),
            topics: BTreeMap::new(),
            last_topic: 0,
            now: Instant::now(),
        };
        NAMES.into_iter().for_each(|it| world.create(it));
        (0..CLIENTS).for_each(|it| world.subscribe(it, 7));
        world
    }

    fn create(&mut self, name: &str) {
        self.last_topic += 1;
        self.topics.insert(
            name.to_owned(),
            Topic {
                id: TopicId(Uuid::from_u128(self.last_topic)),
                partitions: 3,
            },
        );
    }

    fn subscribe(&mut self, index: usize, choice: usize) {
        let client = &mut self.clients[index];
        client.names = (0..NAMES.len())
            .filter(|it| choice & (1 << it) != 0)
            .map(|it| NAMES[it].to_owned())
            .collect();
        client.assignor = [None, Some(Assignor::Range), Some(Assignor::Uniform)][choice / 8];
        client.is_quiet = false;
    }

    /// The first client is static.
    fn id(&self, index: usize) -> String {
        let separator = if index == 0 { ':' } else { '-' };
        format!("{index}{separator}{}", self.clients[index].starts)
    }

    fn store(&mut self) {
        self.group.advance(self.now);
        let state = (self.group.epoch, self.group.encode());
        assert!(
            self.group.take_changed() || state == self.stored,
            "a change would not be stored"
        );
        assert!(state.0 >= self.stored.0);
        self.stored = state;
    }

    fn reload(&mut self) {
        self.group = load(self.stored.0, &self.stored.1, self.now).unwrap();
        assert_eq!(self.group.encode(), self.stored.1);
    }

    fn beat(&mut self, index: usize, fate: Fate) {
        let id = self.id(index);
        let client = &mut self.clients[index];
        let is_full = !client.is_quiet;
        let heartbeat = Heartbeat {
            rebalance_timeout: is_full.then_some(SESSION_TIMEOUT),
            names: is_full.then(|| client.names.clone()),
            owned: is_full.then(|| client.reading.clone()),
            assignor: client.assignor,
            found: client
                .names
                .iter()
                .map(|it| (it.clone(), self.topics.get(it).copied()))
                .collect(),
            ..Heartbeat::default()
        };
        // No number of lost answers fences a member.
        let reply = self
            .group
            .consumer_heartbeat(sender(&id, client.epoch), heartbeat, &unlimited, self.now)
            .unwrap();
        client.is_quiet = fate == Fate::Answered;
        if fate == Fate::Answered {
            assert!(reply.epoch >= client.epoch);
            client.epoch = reply.epoch;
            if let Some(assignment) = reply.assignment {
                client.reading.extend(&assignment);
                client.assigned = assignment;
            }
        }
        match fate {
            Fate::NotStored => self.reload(),
            _ => self.store(),
        }
        let mut read = Partitions::new();
        assert!(
            self.clients
                .iter()
                .flat_map(|it| &it.reading)
                .all(|it| read.insert(*it)),
            "a partition has two owners"
        );
    }

    fn revoke(&mut self, index: usize) {
        let client = &mut self.clients[index];
        client.is_quiet &= client.reading == client.assigned;
        client.reading.clone_from(&client.assigned);
    }

    fn drop_partitions(&mut self, index: usize) {
        let client = &mut self.clients[index];
        client.epoch = JOIN_EPOCH;
        client.is_quiet = false;
        client.assigned.clear();
        client.reading.clear();
    }

    fn restart(&mut self, index: usize) {
        let id = self.id(index);
        let epoch = if index == 0 {
            STATIC_LEAVE_EPOCH
        } else {
            LEAVE_EPOCH
        };
        // It may not have joined.
        let _ = self.group.consumer_heartbeat(
            sender(&id, epoch),
            Heartbeat::default(),
            &unlimited,
            self.now,
        );
        self.store();
        self.drop_partitions(index);
        self.clients[index].starts += 1;
    }

    fn step(&mut self, kind: u8, index: usize, choice: usize) {
        let name = NAMES[choice % NAMES.len()];
        match kind {
            0 => self.create(name),
            1 => _ = self.topics.remove(name),
            2 => {
                _ = self
                    .topics
                    .entry(name.to_owned())
                    .and_modify(|it| it.partitions += 1)
            }
            3 => self.subscribe(index, choice),
            4 => self.restart(index),
            5 => self.drop_partitions(index),
            6 => self.reload(),
            7 => self.beat(index, Fate::NotStored),
            8..=10 => self.beat(index, Fate::AnswerLost),
            11..=13 => self.revoke(index),
            _ => self.beat(index, Fate::Answered),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn no_partition_has_two_owners_and_each_gets_one(steps in prop::collection::vec((0..22_u8, 0..CLIENTS, 0..24_usize), 0..100)) {
        let mut world = World::new();
        for (kind, index, choice) in steps {
            world.step(kind, index, choice);
        }
        for turn in 0..5 * CLIENTS {
            world.beat(turn % CLIENTS, Fate::Answered);
            world.revoke(turn % CLIENTS);
        }
        prop_assert_eq!(world.group.state(), "Stable");
        let mut wanted = BTreeMap::new();
        for client in &world.clients {
            let topics = client.names.iter().filter_map(|it| world.topics.get(it));
            let sizes = BTreeMap::from_iter(topics.map(|it| (it.id, it.partitions as usize)));
            prop_assert!(client.reading.iter().all(|it| sizes.contains_key(&it.topic)));
            wanted.extend(sizes);
        }
        let read: usize = world.clients.iter().map(|it| it.reading.len()).sum();
        prop_assert_eq!(read, wanted.values().sum::<usize>());
    }
}
