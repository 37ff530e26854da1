//! Random numbers. Outside of a simulation they are good for secrets.

use std::convert::Infallible;

use rand::distr::{Distribution, StandardUniform};
use rand::{Rng as _, RngExt as _, TryRng};

use crate::simulation;

/// The generator of the current process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rng;

impl TryRng for Rng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        let mut bytes = [0; 4];
        fill(&mut bytes);
        Ok(u32::from_le_bytes(bytes))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        let mut bytes = [0; 8];
        fill(&mut bytes);
        Ok(u64::from_le_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        fill(bytes);
        Ok(())
    }
}

/// A generator for the methods of `rand`.
#[must_use]
pub fn rng() -> Rng {
    Rng
}

/// A uniformly distributed value.
#[must_use]
pub fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    Rng.random()
}

/// Overwrites `bytes` with random ones.
pub fn fill(bytes: &mut [u8]) {
    if simulation::with(|process| process.fill_random(bytes)).is_none() {
        rand::rng().fill_bytes(bytes);
    }
}
