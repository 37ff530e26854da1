//! Kafka's epochs and sequences as Qute's, and the search by which any gateway finds them again. Pure.
//!
//! Two things differ. Kafka's sequence wraps at 2^31 and Qute's does not, so a stamp counts the **laps**. And Kafka lets a producer
//! that it does not know begin at any sequence, where Qute demands 0, so a stamp counts from an **origin**, which its epoch states:
//!
//! ```text
//! Kafka's epoch   Qute's epoch    Qute's sequence
//! 0               origin          lap * 2^31 + (sequence - origin) mod 2^31
//! e above 0       2^31 + e        lap * 2^31 + sequence
//! ```
//!
//! A raised epoch leaves no room for an origin. If the partition does not know such a producer, the rest of that epoch is written
//! under an **alias**: another producer id, with the stamps of epoch 0.
//! Gateways of all releases have to agree on this table, because brokers keep the stamps.
//!
//! A wrong lap or origin stores nothing, and the refusal tells in which direction it is wrong.

use qute_proto::ids::ProducerId;

pub(super) const LAP: u32 = 1 << 31;
/// Qute's epochs from here on stand for Kafka's raised ones.
const RAISED: u32 = 1 << 31;
const LAPS_MAX: u64 = 1 << 30;
/// No producer gets this far.
const PROBE_SEQUENCE: u64 = 1 << 63;

/// No Kafka producer has this id, since its highest bit is set.
pub(super) fn alias_id(id: ProducerId, epoch: u16) -> ProducerId {
    ProducerId(id.0 ^ (1 << 63) ^ (u64::from(epoch) << 48))
}

/// A batch as Kafka numbers it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Numbers {
    pub(super) epoch: u16,
    /// Below [`LAP`].
    pub(super) sequence: u32,
    pub(super) records: u32,
}

impl Numbers {
    /// How many records after the start of `other` it begins; `None` in another epoch.
    fn distance(self, other: Self) -> Option<u32> {
        (self.epoch == other.epoch).then_some(self.sequence.wrapping_sub(other.sequence) % LAP)
    }

    pub(super) fn follows(self, other: Self) -> bool {
        self.distance(other) == Some(other.records)
    }

    pub(super) fn begins_in(self, other: Self) -> bool {
        self.distance(other).is_some_and(|it| it < other.records)
    }

    pub(super) fn is_after(self, other: Self) -> bool {
        self.distance(other)
            .is_some_and(|it| (1..LAP / 2).contains(&it))
    }

    /// Its likeliest stamp, given that of another batch of the producer.
    pub(super) fn stamp_near(self, known: Stamp) -> Stamp {
        let epoch = self.lowest_epoch();
        if known.epoch != epoch && known.epoch.max(epoch) >= RAISED {
            return self.stamp(epoch, 0);
        }
        let lowest = self.stamp(known.epoch, 0).sequence;
        let laps = (known.sequence + u64::from(LAP / 2)).saturating_sub(lowest) / u64::from(LAP);
        self.stamp(known.epoch, laps)
    }

    fn lowest_epoch(self) -> u32 {
        match self.epoch {
            0 => 0,
            raised => RAISED + u32::from(raised),
        }
    }

    fn stamp(self, epoch: u32, lap: u64) -> Stamp {
        let origin = if epoch < RAISED { epoch } else { 0 };
        let sequence = lap * u64::from(LAP) + u64::from(self.sequence.wrapping_sub(origin) % LAP);
        Stamp { epoch, sequence }
    }
}

/// A batch as Qute numbers it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) epoch: u32,
    pub(super) sequence: u64,
}

/// How a leader refuses a stamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mismatch {
    /// The sequence lies before the last five batches. The broker calls that a duplicate, but the lap may be wrong.
    TooLow,
    TooHigh,
    Overlap,
    Unknown,
    Fenced,
}

/// Why no stamp fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    /// In Qute's present epoch, the batch is neither the next one nor one of the last five.
    Gap {
        epoch: u32,
    },
    Unknown,
    Fenced,
}

/// The search for the stamp of one batch.
#[derive(Debug, Clone, Copy)]
pub(super) enum Search {
    /// Sends the batch with laps in `low..high`: doubling while there is no upper bound, and then halving.
    Lap {
        epoch: u32,
        low: u64,
        high: Option<u64>,
    },
    /// Sends probes, to find the lowest epoch in `low..=high` that is not fenced.
    Origin { low: u32, high: u32 },
}

impl Search {
    pub(super) fn new(batch: Numbers) -> Self {
        Self::in_epoch(batch.lowest_epoch())
    }

    /// Makes the batch, of Kafka's epoch 0, the first one from a new origin.
    pub(super) fn from_origin(batch: Numbers) -> Self {
        Self::in_epoch(batch.sequence)
    }

    fn in_epoch(epoch: u32) -> Self {
        Self::Lap {
            epoch,
            low: 0,
            high: None,
        }
    }

    pub(super) fn is_probing(self) -> bool {
        matches!(self, Self::Origin { .. })
    }

    /// What to try next.
    pub(super) fn stamp(self, batch: Numbers) -> Stamp {
        match self {
            Self::Lap { epoch, low, high } => batch.stamp(epoch, lap_between(low, high)),
            Self::Origin { low, high } => Stamp {
                epoch: low.midpoint(high),
                sequence: PROBE_SEQUENCE,
            },
        }
    }

    /// The search after [`Self::stamp`] was refused.
    pub(super) fn narrowed(self, mismatch: Mismatch) -> Result<Self, Finding> {
        let next = match (self, mismatch) {
            (_, Mismatch::Unknown) => return Err(Finding::Unknown),
            (Self::Lap { epoch, .. }, Mismatch::Overlap) => return Err(Finding::Gap { epoch }),
            (Self::Lap { epoch, .. }, Mismatch::Fenced) => Self::Origin {
                low: epoch + 1,
                high: RAISED,
            },
            (Self::Lap { epoch, low, high }, Mismatch::TooLow) => Self::Lap {
                epoch,
                low: lap_between(low, high) + 1,
                high,
            },
            (Self::Lap { epoch, low, high }, Mismatch::TooHigh) => Self::Lap {
                epoch,
                low,
                high: Some(lap_between(low, high)),
            },
            (Self::Origin { low, high }, Mismatch::Fenced) => Self::Origin {
                low: low.midpoint(high) + 1,
                high,
            },
            (Self::Origin { low, high }, _) => Self::Origin {
                low,
                high: low.midpoint(high),
            },
        };
        match next {
            Self::Lap { epoch, low, high } if low >= high.unwrap_or(LAPS_MAX) => {
                Err(Finding::Gap { epoch })
            }
            Self::Origin { low: RAISED.., .. } => Err(Finding::Fenced),
            Self::Origin { low, high } if low == high => Ok(Self::in_epoch(low)),
            next => Ok(next),
        }
    }
}

fn lap_between(low: u64, high: Option<u64>) -> u64 {
    high.map_or((2 * low).saturating_sub(1), |high| low.midpoint(high))
}
