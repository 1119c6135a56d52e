//! A map of counters, for code that has exclusive access and knows when to subtract. For a resource that a task or a
//! connection holds, use a permit of a `Quota` instead, which is released on drop.

use std::collections::HashMap;
use std::hash::Hash;

/// Counts by key. A key whose count is zero takes no memory.
#[derive(Debug)]
pub struct KeyCounts<K>(HashMap<K, usize>);

impl<K> Default for KeyCounts<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Eq + Hash> KeyCounts<K> {
    /// Returns the count of `key`.
    #[must_use]
    pub fn get(&self, key: &K) -> usize {
        self.0.get(key).copied().unwrap_or(0)
    }

    /// Adds `amount` to the count of `key`.
    pub fn add(&mut self, key: K, amount: usize) {
        *self.0.entry(key).or_default() += amount;
    }

    /// Subtracts `amount` from the count of `key`.
    pub fn subtract(&mut self, key: &K, amount: usize) {
        if let Some(count) = self.0.get_mut(key) {
            *count = count.saturating_sub(amount);
            if *count == 0 {
                self.0.remove(key);
                // Shrink after a peak. The margin keeps a map that grows and shrinks a little from reallocating.
                if self.0.capacity() > 64 + 8 * self.0.len() {
                    self.0.shrink_to(2 * self.0.len());
                }
            }
        }
    }

    /// Returns whether all counts are zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
