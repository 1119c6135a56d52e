//! Lists the *belongings* of each key in a store, so that an erasure finds them without reading those of other users.
//!
//! A belonging is something whose own key does not begin with that of its user: the binding of a routing token or a
//! vault id, a recovery proof, or an attachment. An attachment names its owner only by a hash, so the record of the
//! owner's erasure is listed too. An entry is only a hint, and whoever follows it checks what it finds.
//!
//! The entries have the prefix of leases, which also concern only one store. With a record kind of their own, an older
//! release could not complete an evacuation after a rollback. Such a release writes no entries either, so the mailbox
//! service adds the missing ones if one may have used the store.

use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use prost::Message;

use crate::claims::binding;
use crate::proto::SharedRecord;
use crate::purges::Subject;
use crate::replicated_records::{SharedKind, proof};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::attachment::OwnerHash;
use waystation_domain::principal::Principal;
use waystation_platform::time;
use waystation_store::{MAX_PAGE_RECORDS, Record, RecordKind, Records, StoreError, Write};

/// An entry lasts this much longer than it is needed, so that it need not be written each time it is renewed.
pub const MARGIN: Duration = Duration::from_hours(12);

/// The entry of one belonging.
#[derive(Debug, Clone)]
pub struct Entry {
    key: Bytes,
    /// Until when the entry is needed; `None` for ever.
    needed: Option<Millis>,
}

impl Entry {
    /// The entry for what `owner` has under the key `item`.
    #[must_use]
    pub fn new(owner: OwnerHash, item: &[u8], needed: Option<Millis>) -> Self {
        Self { key: key(owner, item), needed }
    }

    /// The entry for a record, or `None` if it needs none.
    #[must_use]
    pub fn of(key: &[u8], record: &Record) -> Option<Self> {
        let owner = match RecordKind::of(key)? {
            RecordKind::Binding => {
                let (name, binding) = binding::parse(key, record)?;
                (*name.name != hex::encode(&binding.key)).then(|| OwnerHash::of(&binding.key))?
            }
            RecordKind::Replicated => {
                SharedKind::ALL.iter().find(|kind| kind.has_owner() && key.starts_with(&kind.prefix()))?;
                OwnerHash::of(&proof::owner(&SharedRecord::decode(record.value.clone()).ok()?)?)
            }
            RecordKind::Purge => OwnerHash::of(&hex::decode(key.strip_prefix(&*Subject::Devices("").key())?).ok()?),
            _ => return None,
        };
        Some(Self::new(owner, key, record.expires))
    }

    fn write(self) -> Write {
        let expires = self.needed.map(|needed| needed.plus(MARGIN));
        Write::Put { key: self.key, record: Record { value: Bytes::new(), expires } }
    }
}

/// Returns the change that replaces the value `expected` under a key by `record`, and updates its entry.
#[must_use]
pub fn replace(key: Bytes, expected: Option<Bytes>, record: Record) -> Vec<Write> {
    let before = expected.clone().and_then(|value| Entry::of(&key, &Record::lasting(value)));
    let after = Entry::of(&key, &record);
    let outdated = before.filter(|before| after.as_ref().is_none_or(|after| after.key != before.key));
    let entries = outdated.map(|entry| Write::Delete { key: entry.key }).into_iter().chain(after.map(Entry::write));
    std::iter::once(Write::PutIf { key, expected, record }).chain(entries).collect()
}

/// Writes those of the entries that are missing, or would expire too early.
///
/// # Errors
/// When the store fails.
pub async fn renew(store: &dyn Records, entries: Vec<Entry>) -> Result<(), StoreError> {
    for some in entries.chunks(MAX_PAGE_RECORDS) {
        let known = try_join_all(some.iter().map(|entry| store.get(&entry.key, time::now()))).await?;
        let end = |time: Option<Millis>| time.unwrap_or(Millis(u64::MAX));
        let due = some
            .iter()
            .zip(known)
            .filter(|(entry, known)| known.as_ref().is_none_or(|known| end(known.expires) < end(entry.needed)));
        let writes: Vec<_> = due.map(|(entry, _)| entry.clone().write()).collect();
        if !writes.is_empty() {
            store.apply(writes, time::now()).await.map(drop)?;
        }
    }
    Ok(())
}

/// The key prefixes of the records that may need an entry.
#[must_use]
pub fn prefixes() -> Vec<Bytes> {
    let names = [Principal::mailbox_token(""), Principal::vault("")].map(|name| binding::key_of(&name));
    let kinds = SharedKind::ALL.iter().filter(|kind| kind.has_owner()).map(|kind| kind.prefix());
    names.into_iter().chain(kinds).chain([Subject::Devices("").key()]).collect()
}

/// Returns the keys of the belongings of `owner` that begin with `prefix`.
///
/// # Errors
/// When the store fails.
pub async fn list(store: &dyn Records, owner: OwnerHash, prefix: &[u8]) -> Result<Vec<Bytes>, StoreError> {
    let (start, mut after, mut items) = (key(owner, prefix), None, Vec::new());
    while let Some(page) = store.next_page(&start, &mut after, MAX_PAGE_RECORDS).await? {
        items.extend(page.into_iter().map(|(key, _)| key.slice(start.len() - prefix.len()..)));
    }
    Ok(items)
}

fn key(owner: OwnerHash, item: &[u8]) -> Bytes {
    [RecordKind::Lease.prefix().as_bytes(), b"owned/", &owner.0, item].concat().into()
}
