//! A map for the peers of an allocation. Most have one or two, for which a hash table takes several times the memory.

/// Entries in the order of their keys.
pub struct SortedMap<K, V>(Vec<(K, V)>);

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    fn find(&self, key: &K) -> Result<usize, usize> {
        self.0.binary_search_by(|(known, _)| known.cmp(key))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.find(key).ok().map(|at| &self.0[at].1)
    }

    /// Adds an entry, or replaces the value of the key.
    pub fn insert(&mut self, key: K, value: V) {
        match self.find(&key) {
            Ok(at) => self.0[at].1 = value,
            Err(at) => {
                // By default, a `Vec` allocates room for four entries.
                if self.0.len() == self.0.capacity() {
                    self.0.reserve_exact(self.0.len().max(1));
                }
                self.0.insert(at, (key, value));
            }
        }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &V) -> bool) {
        self.0.retain(|(key, value)| keep(key, value));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_map(steps in prop::collection::vec((0..3_u8, 0..9_u8, any::<u8>()), 0..60)) {
            let (mut map, mut expected) = (SortedMap::default(), BTreeMap::new());
            for (step, key, value) in steps {
                if step > 0 {
                    map.insert(key, value);
                    expected.insert(key, value);
                } else {
                    map.retain(|_, kept| *kept > value);
                    expected.retain(|_, kept| *kept > value);
                }
                prop_assert_eq!(map.len(), expected.len());
                prop_assert!((0..9).all(|key| map.get(&key) == expected.get(&key)));
            }
        }
    }
}
