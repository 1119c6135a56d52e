//! Counts by key, for state that has one owner and knows itself when to subtract. Whatever is held by a task or a
//! connection takes a permit of a `Quota` instead.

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
                // A peak leaves no memory behind. The margin keeps a count that goes up and down from allocating.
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
