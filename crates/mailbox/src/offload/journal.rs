//! Write-ahead journal of offers. An entry records which blobs are offered to which target. It is durable before the
//! blobs are sent, and is kept until the outcome of each is known.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::local_store::Target;
use waystation_domain::mailbox::{BlobId, MailboxKey, MessageKey};
use waystation_platform::time;
use waystation_store::{Record, RecordKind, Records, StoreError, TransferBlob};

const PREFIX: &[u8] = RecordKind::Offer.prefix().as_bytes();

/// Number of entries that are read at a time.
const PAGE: usize = 64;

/// Bytes of one blob in an entry.
const ITEM_BYTES: usize = 48;

/// An offered blob.
pub type Item = (MailboxKey, BlobId);

pub fn item(blob: &TransferBlob) -> Item {
    (blob.mailbox, blob.position.id)
}

/// A journal entry: blobs that are offered to one target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalEntry {
    pub key: Bytes,
    pub target: Target,
    pub items: Vec<Item>,
}

impl JournalEntry {
    pub fn new(target: Target, items: Vec<Item>) -> Self {
        let key = [PREFIX, hex::encode(rand::random::<[u8; 16]>()).as_bytes()].concat().into();
        Self { key, target, items }
    }

    fn encode(&self) -> Bytes {
        let target = self.target.encode();
        let mut out = BytesMut::with_capacity(2 + target.len() + self.items.len() * ITEM_BYTES);
        out.put_u16(u16::try_from(target.len()).unwrap_or(u16::MAX));
        out.put_slice(&target);
        for (mailbox, id) in &self.items {
            out.put_slice(&mailbox.0);
            out.put_slice(&id.to_bytes());
        }
        out.freeze()
    }

    fn decode(key: Bytes, mut value: Bytes) -> Option<Self> {
        let length = usize::from(value.try_get_u16().ok()?);
        if value.len() < length {
            return None;
        }
        let target = Target::decode(&value.split_to(length))?;
        let items = value.as_chunks::<ITEM_BYTES>().0.iter().filter_map(|item| {
            let (mailbox, id) = item.split_first_chunk::<32>()?;
            Some((MailboxKey(*mailbox), BlobId::from_bytes(id.try_into().ok()?)?))
        });
        Some(Self { key, target, items: items.collect() })
    }
}

/// Messages that are offered to a target, or may be stored there.
#[derive(Debug)]
pub struct Offered(HashSet<(MailboxKey, MessageKey)>);

impl Offered {
    pub fn contains(&self, mailbox: MailboxKey, message: MessageKey) -> bool {
        self.0.contains(&(mailbox, message))
    }
}

/// The journal. All nodes of a store share it, so none keeps a part of it in memory.
pub struct Journal {
    records: Arc<dyn Records>,
}

impl Journal {
    pub fn new(records: Arc<dyn Records>) -> Self {
        Self { records }
    }

    /// Reads which messages are offered now.
    pub async fn offered(&self) -> Result<Offered, StoreError> {
        let items = self.entries().await?.into_iter().flat_map(|entry| entry.items);
        Ok(Offered(items.map(|(mailbox, id)| (mailbox, id.message())).collect()))
    }

    /// Reads all entries. The journal has a few for each target.
    pub async fn entries(&self) -> Result<Vec<JournalEntry>, StoreError> {
        let mut entries = Vec::new();
        let mut after = None;
        while let Some(page) = self.records.next_page(PREFIX, &mut after, PAGE).await? {
            entries.extend(page.into_iter().filter_map(|(key, record)| JournalEntry::decode(key, record.value)));
        }
        Ok(entries)
    }

    /// Reads the current entry at a key; `None` if the outcome of all its blobs is known.
    pub async fn get(&self, key: &Bytes) -> Result<Option<JournalEntry>, StoreError> {
        let record = self.records.get(key, time::now()).await?;
        Ok(record.and_then(|record| JournalEntry::decode(key.clone(), record.value)))
    }

    /// Writes an entry, or deletes it if it has no blobs left. Durable on return.
    pub async fn write(&self, entry: &JournalEntry) -> Result<(), StoreError> {
        match entry.items.is_empty() {
            true => self.records.delete(entry.key.clone(), time::now()).await,
            false => self.records.put(entry.key.clone(), Record::lasting(entry.encode()), time::now()).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::mailbox::Stamp;

    #[test]
    fn an_entry_is_decoded_as_it_was_encoded() {
        let id = BlobId::new(Stamp::new(5).unwrap(), MessageKey::of("s", "r", "m"));
        let entry = JournalEntry::new(
            Target::Cluster(crate::ClusterName("http://eu:1".into())),
            vec![(MailboxKey::blobs("r"), id); 3],
        );
        assert_eq!(JournalEntry::decode(entry.key.clone(), entry.encode()), Some(entry.clone()));
        assert_eq!(JournalEntry::decode(entry.key.clone(), entry.encode().slice(..5)), None);
    }
}
