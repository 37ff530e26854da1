//! Hash maps whose order follows the seed of a simulation. They are made with `default()`.

use std::hash::{BuildHasher, DefaultHasher, Hasher as _};

use crate::{random, simulation};

/// The map of `std` with [`RandomState`].
pub type HashMap<K, V> = std::collections::HashMap<K, V, RandomState>;
/// The set of `std` with [`RandomState`].
pub type HashSet<T> = std::collections::HashSet<T, RandomState>;

/// Outside of a simulation this is the hasher of `std`, which resists chosen collisions.
#[derive(Clone, Debug)]
pub struct RandomState(Keys);

#[derive(Clone, Debug)]
enum Keys {
    System(std::hash::RandomState),
    Seeded(u64),
}

impl Default for RandomState {
    fn default() -> Self {
        Self(if simulation::is_active() {
            Keys::Seeded(random::random())
        } else {
            Keys::System(std::hash::RandomState::new())
        })
    }
}

impl BuildHasher for RandomState {
    type Hasher = DefaultHasher;

    #[inline]
    fn build_hasher(&self) -> DefaultHasher {
        match &self.0 {
            Keys::System(keys) => keys.build_hasher(),
            Keys::Seeded(seed) => {
                let mut hasher = DefaultHasher::new();
                hasher.write_u64(*seed);
                hasher
            }
        }
    }
}
