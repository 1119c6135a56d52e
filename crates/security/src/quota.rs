//! Quotas of things that are held for a while, such as connections, circuits and bytes in a queue.

use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;
use smallvec::SmallVec;

use waystation_domain::key_counts::KeyCounts;

/// Counts what is in use, by key. A key whose count is zero takes no memory. Clones share the counts.
///
/// One thing may count against several keys, such as all connections and those of its address.
#[derive(Debug, Clone)]
pub struct Quota<K>(Arc<Mutex<KeyCounts<K>>>);

impl<K> Default for Quota<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Clone + Eq + Hash> Quota<K> {
    /// Takes `amount` from each key. A key comes with its limit, and with the error for a limit that is reached.
    ///
    /// # Errors
    /// That of the first limit that `amount` would exceed. Nothing is taken then.
    pub fn take<E>(&self, amount: usize, limits: impl IntoIterator<Item = (K, usize, E)>) -> Result<Permit<K>, E> {
        let mut used = self.0.lock();
        let fits =
            |(key, limit, error)| if used.get(&key).saturating_add(amount) <= limit { Ok(key) } else { Err(error) };
        let keys: SmallVec<K, 2> = limits.into_iter().map(fits).collect::<Result<_, E>>()?;
        keys.iter().for_each(|key| used.add(key.clone(), amount));
        Ok(Permit { quota: self.clone(), keys, amount })
    }

    /// Takes one from `key`, unless `limit` are in use.
    #[must_use]
    pub fn take_one(&self, key: K, limit: usize) -> Option<Permit<K>> {
        self.take(1, [(key, limit, ())]).ok()
    }

    /// Returns the amount that permits hold of `key`.
    #[must_use]
    pub fn used(&self, key: &K) -> usize {
        self.0.lock().get(key)
    }
}

/// A part of a [`Quota`], which is returned when this is dropped.
#[derive(Debug)]
pub struct Permit<K: Eq + Hash> {
    quota: Quota<K>,
    keys: SmallVec<K, 2>,
    amount: usize,
}

impl<K: Eq + Hash> Permit<K> {
    /// Returns its amount to all keys but this one.
    pub fn keep_only(&mut self, kept: &K) {
        let mut used = self.quota.0.lock();
        self.keys.iter().filter(|key| *key != kept).for_each(|key| used.subtract(key, self.amount));
        self.keys.retain(|key| key == kept);
    }
}

impl<K: Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut used = self.quota.0.lock();
        self.keys.iter().for_each(|key| used.subtract(key, self.amount));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_limit_that_is_reached_refuses_and_nothing_is_taken() {
        let quota = Quota::default();
        let take = |amount, user| quota.take(amount, [("all", 5, "full"), (user, 3, "user_full")]);
        let held = [take(3, "ann").unwrap(), take(1, "bob").unwrap()];
        assert_eq!(take(1, "ann").err(), Some("user_full"));
        assert_eq!(take(2, "ann").err(), Some("full"));
        assert_eq!(take(usize::MAX, "cat").err(), Some("full"));
        assert_eq!(["all", "ann", "bob", "cat"].map(|key| quota.used(&key)), [4, 3, 1, 0]);
        drop(held);
        assert!(quota.0.lock().is_empty());
    }

    #[test]
    fn a_dropped_permit_is_free_again() {
        let quota = Quota::default();
        let permit = quota.take_one(7, 1);
        assert!(permit.is_some() && quota.take_one(7, 1).is_none() && quota.take_one(8, 1).is_some());
        drop(permit);
        assert!(quota.take_one(7, 1).is_some());
    }
}
