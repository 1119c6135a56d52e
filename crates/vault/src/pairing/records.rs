//! Typed access to the replicated records of pairing: JSON values under a kind and an id.

use async_trait::async_trait;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Pairing, PairingError, is_id};
use waystation_cluster::Cluster;
use waystation_cluster::proto::SharedRecord;
use waystation_cluster::replicated_records::SharedKind;
use waystation_domain::clock::{Epoch, Millis};
use waystation_store::StoreError;

/// Replicated records, which every node can read and write.
#[async_trait]
pub trait PairingRecords: Send + Sync {
    /// Reads the record of that kind and id, which must not be empty.
    async fn fetch(&self, kind: SharedKind, id: &str) -> Result<Option<SharedRecord>, StoreError>;

    /// Reads the records of that kind and tag, each once. Returns at least the first
    /// [`MAX_TAGGED`](waystation_cluster::replicated_records::MAX_TAGGED) of each node.
    async fn fetch_tagged(&self, kind: SharedKind, tag: &str) -> Result<Vec<SharedRecord>, StoreError>;

    /// Stores a record, which is durable when this returns.
    async fn store(&self, record: SharedRecord) -> Result<(), StoreError>;

    /// Returns a version larger than `previous`.
    fn next_version(&self, previous: u64) -> u64;
}

#[async_trait]
impl PairingRecords for Cluster {
    async fn fetch(&self, kind: SharedKind, id: &str) -> Result<Option<SharedRecord>, StoreError> {
        self.records.fetch(kind, id).await
    }

    async fn fetch_tagged(&self, kind: SharedKind, tag: &str) -> Result<Vec<SharedRecord>, StoreError> {
        self.records.fetch_tagged(kind, tag).await
    }

    async fn store(&self, record: SharedRecord) -> Result<(), StoreError> {
        self.records.store(record).await
    }

    fn next_version(&self, previous: u64) -> u64 {
        // Our clock does not follow a version from a clock that is far ahead, but such a record must still be replaced.
        self.claims.next_epoch(Epoch(previous)).0.max(previous.saturating_add(1))
    }
}

/// A record that was read.
pub(super) struct StoredRecord<T> {
    pub(super) value: T,
    pub(super) tag: String,
    pub(super) version: u64,
    pub(super) expires: Millis,
}

/// The key of a record, the version that it replaces, and its expiry.
pub(super) struct RecordHeader<'a> {
    pub(super) kind: SharedKind,
    pub(super) id: &'a str,
    pub(super) tag: &'a str,
    /// The version that it replaces; 0 for a new record.
    pub(super) replaces: u64,
    pub(super) expires: Millis,
}

impl Pairing {
    /// Reads the record of that kind and id, unless it has expired. An invalid id has no record.
    pub(super) async fn read_record<T: DeserializeOwned>(
        &self,
        kind: SharedKind,
        id: &str,
        now: Millis,
    ) -> Result<Option<StoredRecord<T>>, PairingError> {
        if !is_id(id) {
            return Ok(None);
        }
        match self.records().fetch(kind, id).await? {
            Some(record) if now.0 < record.expires_ms => decode(record).map(Some),
            _ => Ok(None),
        }
    }

    /// Reads the records of that kind and tag that have not expired, with their ids.
    pub(super) async fn tagged_records<T: DeserializeOwned>(
        &self,
        kind: SharedKind,
        tag: &str,
        now: Millis,
    ) -> Result<Vec<(String, T)>, PairingError> {
        let records = self.records().fetch_tagged(kind, tag).await?;
        let live = records.into_iter().filter(|record| now.0 < record.expires_ms);
        live.map(|mut record| Ok((std::mem::take(&mut record.id), decode(record)?.value))).collect()
    }

    /// Stores `value` as a record.
    pub(super) async fn write_record<T: Serialize + Sync>(
        &self,
        header: RecordHeader<'_>,
        value: &T,
    ) -> Result<(), PairingError> {
        self.write_version(self.records().next_version(header.replaces), header, value).await
    }

    /// Stores `value` as a record that replaces all ordinary versions, but no earlier one of this sort. The larger
    /// version wins, so these count down. Of two that nodes write without seeing each other, the first then stands.
    pub(super) async fn write_final_record<T: Serialize + Sync>(
        &self,
        header: RecordHeader<'_>,
        value: &T,
    ) -> Result<(), PairingError> {
        self.write_version(u64::MAX - self.records().next_version(0), header, value).await
    }

    async fn write_version<T: Serialize + Sync>(
        &self,
        version: u64,
        header: RecordHeader<'_>,
        value: &T,
    ) -> Result<(), PairingError> {
        let record = SharedRecord {
            kind: header.kind.into(),
            id: header.id.to_owned(),
            tag: header.tag.to_owned(),
            value: serde_json::to_vec(value)?.into(),
            version,
            expires_ms: header.expires.0,
        };
        Ok(self.records().store(record).await?)
    }
}

fn decode<T: DeserializeOwned>(record: SharedRecord) -> Result<StoredRecord<T>, PairingError> {
    Ok(StoredRecord {
        value: serde_json::from_slice(&record.value)?,
        tag: record.tag,
        version: record.version,
        expires: Millis(record.expires_ms),
    })
}

#[cfg(test)]
pub(super) mod fake {
    //! Replicated records in memory, for tests.

    use std::collections::BTreeMap;

    use parking_lot::Mutex;

    use super::*;

    /// Records of one process, which can be made to fail.
    #[derive(Default)]
    pub(crate) struct MemoryRecords {
        records: Mutex<BTreeMap<(String, String), SharedRecord>>,
        last: std::sync::atomic::AtomicU64,
        pub(crate) broken: std::sync::atomic::AtomicBool,
    }

    impl MemoryRecords {
        fn check(&self) -> Result<(), StoreError> {
            if self.broken.load(std::sync::atomic::Ordering::Relaxed) { Err(StoreError::Stopped) } else { Ok(()) }
        }
    }

    #[async_trait]
    impl PairingRecords for MemoryRecords {
        async fn fetch(&self, kind: SharedKind, id: &str) -> Result<Option<SharedRecord>, StoreError> {
            assert!(!id.is_empty(), "an empty id asks for a tag");
            self.check()?;
            Ok(self.records.lock().get(&(kind.into(), id.to_owned())).cloned())
        }

        async fn fetch_tagged(&self, kind: SharedKind, tag: &str) -> Result<Vec<SharedRecord>, StoreError> {
            self.check()?;
            let records = self.records.lock();
            Ok(records.values().filter(|record| record.kind == kind && record.tag == tag).cloned().collect())
        }

        async fn store(&self, record: SharedRecord) -> Result<(), StoreError> {
            self.check()?;
            let key = (record.kind.clone(), record.id.clone());
            let mut records = self.records.lock();
            if records.get(&key).is_none_or(|old| old.version < record.version) {
                records.insert(key, record);
            }
            Ok(())
        }

        fn next_version(&self, previous: u64) -> u64 {
            let last = self.last.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            assert!(previous <= last, "a version that nobody made");
            last + 1
        }
    }
}
