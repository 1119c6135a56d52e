//! Stores on disk which key owns which name.
//!
//! Of two bindings of one name the older wins, and of two with the same epoch the one with the smaller key. So every
//! node decides alike, whichever it gets first. A binding that a [release](crate::replicated_records::Release) has made
//! void counts as absent.

use std::sync::Arc;

use bytes::Bytes;

pub use super::binding::{Binding, bound, bound_from, key_of, parse};
pub(super) use super::binding::{PREFIX, binding_found, principal_in};
use super::binding::{decode, encode, row};
use crate::belongings;
use crate::replicated_records::Blocks;
use waystation_domain::clock::Millis;
use waystation_domain::principal::Principal;
use waystation_platform::time;
use waystation_store::{Applied, Record, RecordKind, Records, StoreError, Write};

/// Prefix of the copies of new bindings that the other nodes may not have been told of.
const UNANNOUNCED: &[u8] = RecordKind::Unannounced.prefix().as_bytes();

/// Result of [`Bindings::merge`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Merged {
    /// The binding that has won. Its key is empty if a void binding was offered for a free name.
    pub binding: Binding,
    /// The binding that the store had before.
    pub before: Option<Binding>,
}

impl Merged {
    /// Whether the store has changed.
    #[must_use]
    pub fn is_news(&self) -> bool {
        self.before.as_ref() != Some(&self.binding)
    }

    /// Whether the merge has bound the name for the first time in this store, or has changed its key.
    #[must_use]
    pub fn has_new_key(&self) -> bool {
        self.before.as_ref().is_none_or(|before| before.key != self.binding.key)
    }
}

/// A binding as it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The key of its record. All stores sort their bindings by it.
    pub key: Bytes,
    /// The name.
    pub principal: Principal,
    /// The key that owns the name.
    pub binding: Binding,
}

/// The bindings in this node's store.
#[derive(Clone)]
pub struct Bindings {
    pub(super) records: Arc<dyn Records>,
    pub(super) blocks: Arc<Blocks>,
}

impl Bindings {
    /// Keeps bindings in `records`.
    #[must_use]
    pub fn new(records: Arc<dyn Records>) -> Self {
        Self { records, blocks: Arc::default() }
    }

    /// Whether the disk has room for one more binding.
    #[must_use]
    pub fn admits(&self, principal: &Principal) -> bool {
        self.records.admits(principal.name.len(), true)
    }

    /// The binding of `principal`, if this node has one.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn get(&self, principal: &Principal) -> Result<Option<Binding>, StoreError> {
        let found = self.records.get(&key_of(principal), time::now()).await?;
        Ok(self.in_effect(principal, found.and_then(|record| decode(&record.value))))
    }

    /// The binding that a name has after its release, if any, when the store has `stored`.
    fn in_effect(&self, principal: &Principal, stored: Option<Binding>) -> Option<Binding> {
        let Some(release) = self.blocks.release(principal) else { return stored };
        let kept = stored.filter(|stored| !release.voids(&stored.key, stored.bound_at));
        kept.or(Some(Binding { key: release.terms.next_key, bound_at: release.at }).filter(|next| !next.key.is_empty()))
    }

    pub(super) fn is_void(&self, principal: &Principal, binding: &Binding) -> bool {
        self.blocks.is_void(principal, &binding.key, binding.bound_at)
    }

    /// Makes the row of a released name say what is in effect, for comparisons and for a rollback of the relay.
    /// Returns whether the row was outdated.
    pub(super) async fn rewrite(&self, principal: &Principal) -> Result<bool, StoreError> {
        let key = key_of(principal);
        let expected = self.records.get(&key, time::now()).await?.map(|record| record.value);
        let wanted = self.in_effect(principal, expected.as_ref().and_then(decode)).as_ref().map(encode);
        if wanted == expected {
            return Ok(false);
        }
        // An expired record stands for a deletion, which could not spare a binding that was made meanwhile.
        let record = wanted.map_or(Record::until(Bytes::new(), Millis(1)), Record::lasting);
        self.records.apply(belongings::replace(key, expected, record), time::now()).await.map(|_| true)
    }

    /// Binds a name unless it is bound, whatever the epochs: another node of this store may have bound it a moment ago,
    /// by a clock that is ahead. Returns the binding of the name, which is durable. With `is_unannounced`, a new one is
    /// listed by [`Bindings::unannounced`] until [`Bindings::announced`].
    ///
    /// # Errors
    /// When the store fails.
    pub async fn create(
        &self,
        principal: &Principal,
        new: Binding,
        is_unannounced: bool,
    ) -> Result<Binding, StoreError> {
        let record = Record::lasting(encode(&new));
        let mut writes = belongings::replace(key_of(principal), None, record.clone());
        writes.extend(is_unannounced.then(|| Write::Put { key: row(UNANNOUNCED, principal), record }));
        if self.records.apply(writes, time::now()).await? == Applied::Done {
            return Ok(new);
        }
        match self.get(principal).await? {
            Some(known) => Ok(known),
            // The row is void, or cannot be decoded.
            None => Ok(self.merge(principal, new).await?.binding),
        }
    }

    /// Returns up to `limit` names whose binding may not have been announced.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn unannounced(&self, limit: usize) -> Result<Vec<Principal>, StoreError> {
        let rows = self.records.scan(UNANNOUNCED, None, limit, time::now()).await?;
        Ok(rows.iter().filter_map(|(row, _)| principal_in(UNANNOUNCED, row)).collect())
    }

    /// Records that all nodes were told of the binding of a name.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn announced(&self, principal: &Principal) -> Result<(), StoreError> {
        self.records.delete(row(UNANNOUNCED, principal), time::now()).await
    }

    /// Merges a binding into the store. The one that wins is durable when this returns.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn merge(&self, principal: &Principal, offered: Binding) -> Result<Merged, StoreError> {
        self.merge_sparing(principal, offered, |_| false).await
    }

    /// Like [`Bindings::merge`], but a binding that `is_spared` selects keeps its key even against an older one.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn merge_sparing(
        &self,
        principal: &Principal,
        offered: Binding,
        is_spared: impl Fn(&Binding) -> bool,
    ) -> Result<Merged, StoreError> {
        let key = key_of(principal);
        loop {
            let known = self.records.get(&key, time::now()).await?;
            let binding = self.in_effect(principal, known.as_ref().and_then(|record| decode(&record.value)));
            let stays = |own: &Binding| !offered.beats(own) || (own.key != offered.key && is_spared(own));
            if self.is_void(principal, &offered) || binding.as_ref().is_some_and(stays) {
                let binding = binding.unwrap_or_default();
                return Ok(Merged { before: Some(binding.clone()), binding });
            }
            let expected = known.map(|record| record.value);
            let writes = belongings::replace(key.clone(), expected, Record::lasting(encode(&offered)));
            // The write was refused because another caller wrote first: compare again. The loop ends, because each such
            // write is an older binding.
            if self.records.apply(writes, time::now()).await? == Applied::Done {
                return Ok(Merged { binding: offered, before: binding });
            }
        }
    }

    /// Returns up to `limit` bindings that follow the row key `after`, and the cursor for the next page, which is
    /// `None` at the end. Rows that cannot be decoded are left out.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn page(&self, after: Option<&[u8]>, limit: usize) -> Result<(Vec<Row>, Option<Bytes>), StoreError> {
        let records = self.records.scan(PREFIX, after, limit, time::now()).await?;
        let last = records.last().map(|(key, _)| key.clone());
        let row = |(key, record): (Bytes, Record)| {
            parse(&key, &record).map(|(principal, binding)| Row { key, principal, binding })
        };
        Ok((records.into_iter().filter_map(row).collect(), last))
    }

    /// Records a nonce until `until`. Returns false if another claim has used it.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn spend(
        &self,
        principal: &Principal,
        nonce: &[u8],
        attempt: &Bytes,
        until: Millis,
    ) -> Result<bool, StoreError> {
        if until == Millis(0) {
            return Ok(true);
        }
        let hash = waystation_domain::digest(&[&[principal.kind.byte()], principal.name.as_bytes(), nonce]);
        let key = Bytes::from([RecordKind::Nonce.prefix().as_bytes(), &hash].concat());
        if self.records.put_new(key.clone(), Record::until(attempt.clone(), until), time::now()).await? {
            return Ok(true);
        }
        Ok(self.records.get(&key, time::now()).await?.is_some_and(|spent| spent.value == *attempt))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::clock::Epoch;
    use waystation_store::MemoryRecords;

    fn binding(key: &'static [u8], at: u64) -> Binding {
        Binding { key: Bytes::from_static(key), bound_at: Epoch(at) }
    }

    #[tokio::test]
    async fn the_older_binding_wins_whichever_comes_first() {
        for order in [[binding(b"late", 9), binding(b"early", 3)], [binding(b"early", 3), binding(b"late", 9)]] {
            let bindings = Bindings::new(Arc::new(MemoryRecords::new(1 << 20)));
            let vault = Principal::vault("v");
            for offered in order {
                bindings.merge(&vault, offered).await.unwrap();
            }
            assert_eq!(bindings.get(&vault).await.unwrap(), Some(binding(b"early", 3)));
        }
    }

    #[tokio::test]
    async fn a_nonce_is_spent_once_for_each_name() {
        let bindings = Bindings::new(Arc::new(MemoryRecords::new(1 << 20)));
        let until = Millis(u64::MAX);
        let (one, two) = (Bytes::from_static(b"1"), Bytes::from_static(b"2"));
        assert!(bindings.spend(&Principal::vault("v"), b"n", &one, until).await.unwrap());
        assert!(bindings.spend(&Principal::vault("v"), b"n", &one, until).await.unwrap(), "the same attempt again");
        assert!(!bindings.spend(&Principal::vault("v"), b"n", &two, until).await.unwrap());
        assert!(bindings.spend(&Principal::vault("w"), b"n", &two, until).await.unwrap());
    }

    #[tokio::test]
    async fn pages_go_through_all_bindings() {
        let bindings = Bindings::new(Arc::new(MemoryRecords::new(1 << 20)));
        for name in ["a", "b", "c"] {
            bindings.merge(&Principal::vault(name), binding(b"k", 1)).await.unwrap();
        }
        let (first, last) = bindings.page(None, 2).await.unwrap();
        let (rest, _) = bindings.page(last.as_deref(), 2).await.unwrap();
        let names: Vec<_> = first.iter().chain(&rest).map(|row| row.principal.name.to_string()).collect();
        assert_eq!(names, ["a", "b", "c"]);
    }

    #[tokio::test]
    async fn a_new_binding_replaces_none_although_its_clock_is_behind() {
        let (bindings, vault) = (Bindings::new(Arc::new(MemoryRecords::new(1 << 20))), Principal::vault("v"));
        let first = Binding { key: Bytes::from_static(b"first"), bound_at: Epoch(2) };
        let second = Binding { key: Bytes::from_static(b"second"), bound_at: Epoch(1) };
        for new in [first.clone(), second] {
            assert_eq!(bindings.create(&vault, new, true).await, Ok(first.clone()));
        }
        assert_eq!(bindings.unannounced(2).await, Ok(vec![vault]));
    }
}
