//! Datagrams: who a member is, and the encryption around foca's packets.
//!
//! ```text
//!  0        4         8         20                                                      end - 16
//!  | magic  | key id  | nonce   | encrypted: sender, its start, number, foca packet ... | tag
//! ```
//!
//! Only brokers of the cluster have its keys. So whatever others send is dropped before foca sees it: datagrams that are forged,
//! changed, of another cluster, or simply noise. The number rises with each datagram of a sender, and tells those that are sent
//! a second time. Reading never panics and never allocates for strangers.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use qute_env::collections::HashMap;
use qute_proto::ids::{BrokerId, ClusterId};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// "Qute gossip, format 2".
const MAGIC: [u8; 4] = *b"QGo2";
const HEADER_BYTES: usize = 8 + NONCE_LEN;
/// The sender, its start, and the number of the datagram.
const SENDER_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// Largest foca packet: with its encryption it fits one Ethernet frame.
pub const PACKET_BYTES_MAX: usize = 1280;

/// Largest datagram that can be one of ours.
pub const DATAGRAM_BYTES_MAX: usize = HEADER_BYTES + SENDER_BYTES + PACKET_BYTES_MAX + TAG_BYTES;

/// The others know a new key by then.
const NEW_KEY_AFTER: Duration = Duration::from_secs(5);

/// A member as foca knows it: one life of a broker at one address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipIdentity {
    broker: u64,
    /// Start counter of the broker: a restart supersedes whatever was said of the life before.
    boot: u64,
    /// Rises when the cluster has wrongly given this life up.
    bump: u32,
    address: SocketAddr,
}

impl GossipIdentity {
    /// A life of a broker.
    #[must_use]
    pub fn new(broker: BrokerId, boot: u64, address: SocketAddr) -> Self {
        Self {
            broker: broker.0,
            boot,
            bump: 0,
            address,
        }
    }

    /// Which broker.
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        BrokerId(self.broker)
    }

    /// Its start counter.
    #[must_use]
    pub fn boot(&self) -> u64 {
        self.boot
    }

    /// Where it receives gossip.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl foca::Identity for GossipIdentity {
    type Addr = u64;

    fn renew(&self) -> Option<Self> {
        Some(Self {
            bump: self.bump.checked_add(1)?,
            ..self.clone()
        })
    }

    fn addr(&self) -> u64 {
        self.broker
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        (self.boot, self.bump) > (adversary.boot, adversary.bump)
    }
}

/// A key that all brokers of the cluster have.
#[derive(Clone, PartialEq, Eq)]
pub struct GossipKey {
    /// Rises with each new key.
    pub id: u32,
    /// Random bytes.
    pub secret: [u8; 32],
}

/// Without the secret, which must not get into a log.
impl fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "gossip key {}", self.id)
    }
}

/// Encrypts the datagrams of one broker, and decrypts those of the others.
pub struct GossipCipher {
    cluster: ClusterId,
    broker: u64,
    boot: u64,
    sent: u64,
    /// The newest last.
    keys: Vec<(u32, LessSafeKey)>,
    /// Until then, the key before the newest one encrypts.
    newest_from: Instant,
    heard: HashMap<u64, Heard>,
}

/// Which datagrams of a sender have arrived.
#[derive(Clone, Copy, Default)]
struct Heard {
    boot: u64,
    highest: u64,
    /// One bit for each of the 64 numbers below the highest.
    before: u64,
}

impl Heard {
    /// Notes a datagram. `false` if it has arrived before, or is too old to tell.
    fn is_new(&mut self, boot: u64, number: u64) -> bool {
        if boot != self.boot {
            let is_restarted = boot > self.boot;
            if is_restarted {
                *self = Self {
                    boot,
                    highest: number,
                    before: 0,
                };
            }
            return is_restarted;
        }
        if let Some(ahead) = number.checked_sub(self.highest).filter(|ahead| *ahead > 0) {
            let ahead = u32::try_from(ahead).unwrap_or(u32::MAX);
            // The highest one so far becomes one of those before.
            self.before = self.before.checked_shl(ahead).unwrap_or(0)
                | 1_u64.checked_shl(ahead - 1).unwrap_or(0);
            self.highest = number;
            return true;
        }
        let behind = self.highest - number;
        if behind == 0 || behind > 64 {
            return false;
        }
        let bit = 1 << (behind - 1);
        let is_new = self.before & bit == 0;
        self.before |= bit;
        is_new
    }
}

impl GossipCipher {
    /// For the datagrams of this start of a broker.
    #[must_use]
    pub fn new(cluster: ClusterId, broker: BrokerId, boot: u64, keys: &[GossipKey]) -> Self {
        let mut cipher = Self {
            cluster,
            broker: broker.0,
            boot,
            sent: 0,
            keys: Vec::new(),
            newest_from: Instant::now(),
            heard: HashMap::default(),
        };
        cipher.set_keys(keys);
        cipher.newest_from = Instant::now();
        cipher
    }

    /// Replaces the keys; the newest is the last one.
    pub fn set_keys(&mut self, keys: &[GossipKey]) {
        if self.keys.last().map(|(id, _)| *id) == keys.last().map(|key| key.id) {
            return;
        }
        let key = |key: &GossipKey| {
            let unbound = UnboundKey::new(&CHACHA20_POLY1305, &key.secret).ok()?;
            Some((key.id, LessSafeKey::new(unbound)))
        };
        self.keys = keys.iter().filter_map(key).collect();
        self.newest_from = Instant::now() + NEW_KEY_AFTER;
    }

    /// Encrypts a foca packet. `None` without a key.
    #[must_use]
    pub fn seal(&mut self, packet: &[u8]) -> Option<Vec<u8>> {
        let is_early = self.keys.len() > 1 && Instant::now() < self.newest_from;
        let (id, key) = self.keys.iter().rev().nth(usize::from(is_early))?;
        self.sent += 1;
        let mut nonce = [0; NONCE_LEN];
        qute_env::random::fill(&mut nonce);
        let mut encrypted = Vec::with_capacity(SENDER_BYTES + packet.len() + TAG_BYTES);
        for number in [self.broker, self.boot, self.sent] {
            encrypted.extend_from_slice(&number.to_le_bytes());
        }
        encrypted.extend_from_slice(packet);
        let aad = Aad::from(self.cluster.0.as_bytes());
        let nonce_used = Nonce::assume_unique_for_key(nonce);
        key.seal_in_place_append_tag(nonce_used, aad, &mut encrypted)
            .ok()?;
        Some([&MAGIC[..], &id.to_le_bytes(), &nonce, &encrypted].concat())
    }

    /// Decrypts a foca packet in place. `None` for what no other broker of this cluster has sent, or has sent before.
    #[must_use]
    pub fn open<'a>(&mut self, datagram: &'a mut [u8]) -> Option<&'a [u8]> {
        let (magic, rest) = datagram.split_first_chunk_mut::<4>()?;
        let (id, rest) = rest.split_first_chunk_mut::<4>()?;
        let (nonce, encrypted) = rest.split_first_chunk_mut::<NONCE_LEN>()?;
        if *magic != MAGIC {
            return None;
        }
        let id = u32::from_le_bytes(*id);
        let (_, key) = self.keys.iter().find(|(known, _)| *known == id)?;
        let aad = Aad::from(self.cluster.0.as_bytes());
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = &*key.open_in_place(nonce, aad, encrypted).ok()?;
        let (sender, opened) = opened.split_first_chunk::<8>()?;
        let (boot, opened) = opened.split_first_chunk::<8>()?;
        let (number, packet) = opened.split_first_chunk::<8>()?;
        let heard = self.heard.entry(u64::from_le_bytes(*sender)).or_default();
        let is_new = heard.is_new(u64::from_le_bytes(*boot), u64::from_le_bytes(*number));
        (is_new && packet.len() <= PACKET_BYTES_MAX).then_some(packet)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(id: u32) -> GossipKey {
        GossipKey {
            id,
            secret: [u8::try_from(id).unwrap(); 32],
        }
    }

    fn cipher(cluster: u128, broker: u64, keys: &[u32]) -> GossipCipher {
        let cluster = ClusterId(uuid::Uuid::from_u128(cluster));
        let keys: Vec<GossipKey> = keys.iter().copied().map(key).collect();
        GossipCipher::new(cluster, BrokerId(broker), 1, &keys)
    }

    #[tokio::test]
    async fn only_brokers_with_the_key_of_the_cluster_understand_each_other() {
        let datagram = cipher(1, 1, &[1]).seal(b"packet").unwrap();
        let open = |mut cipher: GossipCipher| {
            let mut datagram = datagram.clone();
            cipher.open(&mut datagram).map(<[u8]>::to_vec)
        };
        assert_eq!(open(cipher(1, 2, &[1])), Some(b"packet".to_vec()));
        assert_eq!(open(cipher(1, 2, &[1, 2])), Some(b"packet".to_vec()));
        assert_eq!(open(cipher(2, 2, &[1])), None, "another cluster");
        assert_eq!(open(cipher(1, 2, &[2])), None, "another key");
        let other = GossipKey {
            secret: [9; 32],
            ..key(1)
        };
        let mut stranger = cipher(1, 2, &[]);
        stranger.set_keys(&[other]);
        assert_eq!(open(stranger), None, "another secret");
        assert!(cipher(1, 1, &[]).seal(b"packet").is_none());
    }

    #[tokio::test]
    async fn every_flipped_bit_and_every_repetition_is_noticed() {
        let datagram = cipher(1, 1, &[1]).seal(b"packet").unwrap();
        let mut receiver = cipher(1, 2, &[1]);
        for bit in 0..datagram.len() * 8 {
            let mut flipped = datagram.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(receiver.open(&mut flipped), None, "bit {bit}");
        }
        for length in 0..datagram.len() {
            let mut cut = datagram[..length].to_vec();
            assert_eq!(receiver.open(&mut cut), None, "length {length}");
        }
        assert!(receiver.open(&mut datagram.clone()).is_some());
        assert_eq!(receiver.open(&mut datagram.clone()), None, "sent again");
    }

    #[tokio::test(start_paused = true)]
    async fn new_key_encrypts_once_the_others_know_it() {
        let mut sender = cipher(1, 1, &[1]);
        let mut late = cipher(1, 2, &[1]);
        sender.set_keys(&[key(1), key(2)]);
        let mut early = sender.seal(b"packet").unwrap();
        assert!(late.open(&mut early).is_some());
        tokio::time::advance(NEW_KEY_AFTER).await;
        let mut new = sender.seal(b"packet").unwrap();
        assert!(late.open(&mut new.clone()).is_none());
        late.set_keys(&[key(1), key(2)]);
        assert!(late.open(&mut new).is_some());
    }

    #[test]
    fn restart_and_renewal_win_over_the_life_before() {
        use foca::Identity as _;
        let address: SocketAddr = "127.0.0.1:1".parse().unwrap();
        let old = GossipIdentity::new(BrokerId(1), 1, address);
        let renewed = old.renew().unwrap();
        let restarted = GossipIdentity::new(BrokerId(1), 2, address);
        assert!(renewed.win_addr_conflict(&old) && !old.win_addr_conflict(&renewed));
        assert!(restarted.win_addr_conflict(&renewed));
        assert_eq!(old.addr(), restarted.addr());
    }

    #[test]
    fn repetition_is_noticed_at_every_distance() {
        for distance in 1..100 {
            let mut heard = Heard::default();
            for number in [1, 1 + distance] {
                assert!(heard.is_new(1, number));
            }
            assert!(!heard.is_new(1, 1), "{distance} after the first one");
        }
    }

    proptest! {
        /// Datagrams come in any order, and some come twice.
        #[test]
        fn datagram_is_new_once(numbers in proptest::collection::vec((1..3u64, 1..200u64), 0..100)) {
            let mut heard = Heard::default();
            let mut seen = std::collections::HashSet::new();
            for (boot, number) in numbers {
                let is_recent = boot > heard.boot || boot == heard.boot && number + 64 >= heard.highest;
                let expected = is_recent && !seen.contains(&(boot, number));
                prop_assert_eq!(heard.is_new(boot, number), expected);
                if expected {
                    seen.insert((boot, number));
                }
            }
        }

        #[test]
        fn noise_is_dropped(mut noise in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert_eq!(cipher(1, 2, &[1]).open(&mut noise), None);
        }

        /// Even noise from a broker only makes foca complain.
        #[test]
        fn noise_of_a_broker_never_panics(
            noise in proptest::collection::vec(any::<u8>(), 0..PACKET_BYTES_MAX),
        ) {
            let address: SocketAddr = "127.0.0.1:1".parse().unwrap();
            let mut foca = foca::Foca::new(
                GossipIdentity::new(BrokerId(1), 1, address),
                super::super::settings(),
                rand::make_rng::<rand::rngs::StdRng>(),
                foca::PostcardCodec,
            );
            let mut runtime = foca::AccumulatingRuntime::new();
            let mut datagram = cipher(1, 1, &[1]).seal(&noise).unwrap();
            let mut receiver = cipher(1, 2, &[1]);
            let packet = receiver.open(&mut datagram).unwrap();
            let _ = foca.handle_data(packet, &mut runtime);
        }
    }
}
