//! A semaphore for each node or federated cluster, for work that waits for its turn. Work that is refused instead takes
//! a permit of a `Quota`.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Unused semaphores are kept until there are this many keys, so that the usual ones need no allocation.
const SWEEP_AT_KEYS: usize = 1024;

/// A semaphore of `PERMITS` permits for each key.
#[derive(Debug)]
pub struct Semaphores<K, const PERMITS: usize>(Mutex<HashMap<K, Arc<Semaphore>>>);

impl<K, const PERMITS: usize> Default for Semaphores<K, PERMITS> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Clone + Eq + Hash, const PERMITS: usize> Semaphores<K, PERMITS> {
    /// Returns the semaphore of `key`.
    #[must_use]
    pub fn of(&self, key: &K) -> Arc<Semaphore> {
        let mut semaphores = self.0.lock();
        if semaphores.len() >= SWEEP_AT_KEYS {
            // Whoever holds or awaits a permit has a reference.
            semaphores.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        }
        semaphores.entry(key.clone()).or_insert_with(|| Arc::new(Semaphore::new(PERMITS))).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_semaphores_are_dropped_and_those_in_use_keep_their_count() {
        let semaphores = Semaphores::<usize, 1>::default();
        let permit = semaphores.of(&0).try_acquire_owned().unwrap();
        assert!((1..10 * SWEEP_AT_KEYS).all(|key| semaphores.of(&key).try_acquire().is_ok()));
        assert!(semaphores.0.lock().len() <= SWEEP_AT_KEYS);
        assert_eq!(semaphores.of(&0).available_permits(), 0);
        drop(permit);
        assert_eq!(semaphores.of(&0).available_permits(), 1);
    }
}
