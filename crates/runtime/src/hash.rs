//! Hash maps with a quick hasher, for the paths of every message.
//!
//! foldhash would take its seeds from addresses in memory. These come from the system's random numbers, which clients
//! cannot guess, and which a simulation can repeat.

use std::hash::BuildHasher;
use std::sync::LazyLock;

use foldhash::SharedSeed;
use foldhash::fast::{FoldHasher, SeedableRandomState};

/// A map with the quick hasher.
pub type HashMap<K, V> = std::collections::HashMap<K, V, RandomState>;

/// A set with the quick hasher.
pub type HashSet<T> = std::collections::HashSet<T, RandomState>;

/// Builds quick hashers with a random seed.
#[derive(Debug, Clone)]
pub struct RandomState(SeedableRandomState);

impl Default for RandomState {
    fn default() -> Self {
        static SHARED: LazyLock<SharedSeed> = LazyLock::new(|| SharedSeed::from_u64(rand::random()));
        Self(SeedableRandomState::with_seed(rand::random(), &SHARED))
    }
}

impl BuildHasher for RandomState {
    type Hasher = FoldHasher<'static>;

    #[inline]
    fn build_hasher(&self) -> Self::Hasher {
        self.0.build_hasher()
    }
}
