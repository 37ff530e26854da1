//! Random choices from a seed, for tasks that share one generator.

use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;
use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::rngs::StdRng;
use rand::seq::{IteratorRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

pub(crate) struct Dice(Mutex<StdRng>);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Mutex::new(StdRng::seed_from_u64(seed)))
    }

    pub(crate) fn percent(&self, percent: u32) -> bool {
        self.within(0..100) < percent
    }

    pub(crate) fn within<T: SampleUniform>(&self, range: impl SampleRange<T>) -> T {
        self.0.lock().random_range(range)
    }

    pub(crate) fn one_of<T: Copy, const N: usize>(&self, values: [T; N]) -> T {
        values[self.within(0..N)]
    }

    pub(crate) fn pick<T>(&self, values: impl IntoIterator<Item = T>) -> Option<T> {
        values.into_iter().choose(&mut *self.0.lock())
    }

    pub(crate) fn shuffled<T>(&self, values: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut values: Vec<T> = values.into_iter().collect();
        values.shuffle(&mut *self.0.lock());
        values
    }

    /// A time of which each order of magnitude is as likely as any other.
    pub(crate) fn millis(&self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.logarithmic(range))
    }

    /// A number of which each order of magnitude is as likely as any other.
    pub(crate) fn logarithmic(&self, range: RangeInclusive<u64>) -> u64 {
        let (low, high) = (range.start() + 1, range.end() + 1);
        let power = 1 << self.within(low.ilog2()..=high.ilog2());
        self.within(low.max(power)..=high.min(power * 2 - 1)) - 1
    }
}
