//! How often a data directory was opened, and by which processes (S23).

use bytes::Bytes;

/// Openings whose ids are kept.
const KEPT: usize = 1024;

/// Stored as the count and then a random id for each opening, the newest first.
pub(crate) struct Openings {
    /// This opening included, so at least 1.
    pub count: u64,
    /// The newest first; at least this opening.
    pub processes: Vec<u64>,
}

impl Openings {
    /// The opening after those that are stored. `None`: their count is impossible.
    pub(crate) fn next(stored: Option<&Bytes>, process: u64) -> Option<Self> {
        let numbers = stored.map_or(&[][..], |bytes| bytes.as_ref());
        let mut numbers = numbers
            .chunks_exact(8)
            .filter_map(|chunk| chunk.try_into().ok().map(u64::from_le_bytes));
        let count = numbers.next().unwrap_or(0).checked_add(1)?;
        let earlier = numbers.take(KEPT - 1);
        Some(Self {
            count,
            processes: std::iter::once(process.max(1)).chain(earlier).collect(),
        })
    }

    pub(crate) fn encode(&self) -> Bytes {
        let numbers = std::iter::once(&self.count).chain(&self.processes);
        numbers.flat_map(|number| number.to_le_bytes()).collect()
    }
}
