//! Constants that a simulation makes small, so that short runs get beyond them.

use crate::simulation;

/// A limit or an interval with one value in production and smaller ones for simulations.
///
/// A seed chooses one value for all its processes, and for each threshold independently. So the product has
/// to be correct with every combination.
///
/// ```
/// use qute_env::Threshold;
///
/// const CHECKPOINTS_MAX: Threshold<usize> = Threshold::new("log.checkpoints_max", 64, &[4, 8]);
/// assert_eq!(CHECKPOINTS_MAX.get(), 64);
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Threshold<T: 'static> {
    name: &'static str,
    production: T,
    small: &'static [T],
}

impl<T: Copy> Threshold<T> {
    /// `small` begins with the smallest value.
    pub const fn new(name: &'static str, production: T, small: &'static [T]) -> Self {
        Self {
            name,
            production,
            small,
        }
    }

    /// The value in the current process.
    #[inline]
    pub fn get(&self) -> T {
        let chosen = simulation::with(|process| process.threshold(self.name, self.small.len()));
        let small = chosen.flatten().and_then(|index| self.small.get(index));
        small.copied().unwrap_or(self.production)
    }

    /// The value outside of simulations.
    pub const fn production(&self) -> T {
        self.production
    }
}
