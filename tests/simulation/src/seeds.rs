//! Derives an independent random generator for each component from the seed of a run. Removing a fault from a schedule
//! then leaves the choices of the other components unchanged, which makes shrinking effective.

use std::fmt::Display;

use rand::rngs::SmallRng;
use rand::SeedableRng;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Clone, Copy)]
pub struct Seeds(pub u64);

impl Seeds {
    pub fn derive(self, label: impl Display) -> Self {
        Self(xxh3_64_with_seed(label.to_string().as_bytes(), self.0))
    }

    pub fn rng(self, label: impl Display) -> SmallRng {
        SmallRng::seed_from_u64(self.derive(label).0)
    }
}
