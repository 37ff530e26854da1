//! Fingerprints, by which a position knows its history (S38).

use std::fmt;

use crate::v1::Fingerprint;

/// In text, it stands in place of the checksum.
const UPPER_BOUND: &str = "max";

impl Fingerprint {
    /// Of the record at `offset`, in a batch with this broker time and this checksum in its header.
    #[must_use]
    pub fn new(offset: u64, broker_time_ms: u64, crc: Option<u32>) -> Self {
        Self {
            offset,
            broker_time_ms,
            crc,
            is_upper_bound: false,
        }
    }

    /// Of a deleted record whose broker time was at most this one.
    #[must_use]
    pub fn upper_bound(offset: u64, broker_time_ms: u64) -> Self {
        Self {
            is_upper_bound: true,
            ..Self::new(offset, broker_time_ms, None)
        }
    }

    /// Of a record that the caller has written. It knows the checksum of the batch, but not its broker time.
    #[must_use]
    pub fn of_written(offset: u64, crc: u32) -> Self {
        Self {
            crc: Some(crc),
            ..Self::upper_bound(offset, u64::MAX)
        }
    }

    /// The offset after the record.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(1)
    }

    /// Whether the batch that has this offset now is the one that was seen.
    #[must_use]
    pub fn matches(&self, broker_time_ms: u64, crc: u32) -> bool {
        let is_of_time = match self.is_upper_bound {
            true => broker_time_ms <= self.broker_time_ms,
            false => broker_time_ms == self.broker_time_ms,
        };
        is_of_time && self.crc.is_none_or(|it| it == crc)
    }

    /// Reads what `Display` writes: `OFFSET@TIME`, followed by `:CRC` in hexadecimal, by `:max`, or by nothing.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (offset, rest) = text.split_once('@')?;
        let offset = offset.parse().ok()?;
        Some(match rest.split_once(':') {
            None => Self::new(offset, rest.parse().ok()?, None),
            Some((time, UPPER_BOUND)) => Self::upper_bound(offset, time.parse().ok()?),
            Some((time, crc)) => {
                let crc = u32::from_str_radix(crc, 16).ok()?;
                Self::new(offset, time.parse().ok()?, Some(crc))
            }
        })
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.offset, self.broker_time_ms)?;
        match self.crc {
            _ if self.is_upper_bound => write!(f, ":{UPPER_BOUND}"),
            Some(crc) => write!(f, ":{crc:x}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::internal::CommitMetadata;

    #[test]
    fn golden_texts() {
        for (text, seen) in [
            ("7@100:beef", Fingerprint::new(7, 100, Some(0xbeef))),
            ("7@100", Fingerprint::new(7, 100, None)),
            ("7@100:max", Fingerprint::upper_bound(7, 100)),
        ] {
            assert_eq!(seen.to_string(), text);
            assert_eq!(Fingerprint::parse(text), Some(seen));
        }
        for text in ["", "7", "7@", "-1@2", "7@100:", "7@100:1ffffffff"] {
            assert_eq!(Fingerprint::parse(text), None, "{text}");
        }
    }

    #[test]
    fn the_longest_fingerprint_fits_the_space_that_commits_reserve() {
        let seen = Fingerprint::new(u64::MAX, u64::MAX, Some(u32::MAX));
        let mut metadata = CommitMetadata::new("x");
        metadata.push_seen(&seen);
        assert_eq!(metadata.seen(), Some(seen));
        assert_eq!(
            metadata.into_string().len(),
            1 + CommitMetadata::SEEN_BYTES_MAX
        );
    }
}
