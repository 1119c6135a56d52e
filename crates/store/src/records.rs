//! Types and limits of [`Records`]: small values by key, with expiry. The contract is in [`super`].

use async_trait::async_trait;
use bytes::Bytes;

use super::StoreError;
use super::stage::key_after;
use waystation_domain::clock::Millis;
use waystation_platform::time;

/// Longest key, in bytes: a prefix and two ids of the longest kind fit.
pub const MAX_KEY_BYTES: usize = 1024;

/// Longest value, in bytes. Larger values are blobs and belong in a mailbox.
pub const MAX_VALUE_BYTES: usize = 64 * 1024;

/// Most writes in one change, so that a change always fits in one group commit.
pub const MAX_CHANGE_WRITES: usize = 1024;

/// Most bytes of keys and values in one change: 16 values of the largest size, less their keys.
pub const MAX_CHANGE_BYTES: usize = 1024 * 1024;

/// Most records in one page of a scan.
pub const MAX_PAGE_RECORDS: usize = 1024;

/// A page of a scan ends with the record that brings its keys and values to this many bytes.
pub const MAX_PAGE_BYTES: usize = 1024 * 1024;

/// A value and its expiry time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The value; the store does not interpret it.
    pub value: Bytes,
    /// The record is absent from this time on; `None`: it stays until it is deleted.
    pub expires: Option<Millis>,
}

impl Record {
    /// A record that stays until deleted.
    pub fn lasting(value: impl Into<Bytes>) -> Self {
        Self { value: value.into(), expires: None }
    }

    /// A record that is absent from `expires` on.
    pub fn until(value: impl Into<Bytes>, expires: Millis) -> Self {
        Self { value: value.into(), expires: Some(expires) }
    }

    /// Whether the record has not expired at `now`.
    #[must_use]
    pub fn is_live(&self, now: Millis) -> bool {
        self.expires.is_none_or(|expires| now < expires)
    }
}

/// One write of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Puts the record and replaces any existing one.
    Put {
        /// Its key.
        key: Bytes,
        /// The new record.
        record: Record,
    },
    /// Puts the record only if the live value is the expected one (`None`: only if there is none).
    PutIf {
        /// Its key.
        key: Bytes,
        /// The expected live value.
        expected: Option<Bytes>,
        /// The new record.
        record: Record,
    },
    /// Deletes the record, if there is one.
    Delete {
        /// Its key.
        key: Bytes,
    },
}

impl Write {
    /// The key that it writes.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put { key, .. } | Self::PutIf { key, .. } | Self::Delete { key } => key,
        }
    }

    /// Whether its condition holds, given the live record of its key.
    pub(super) fn holds(&self, live: Option<&Record>) -> bool {
        match self {
            Self::Put { .. } | Self::Delete { .. } => true,
            Self::PutIf { expected, .. } => expected.as_ref() == live.map(|record| &record.value),
        }
    }

    /// The key, and the record that the key has afterwards.
    pub(super) fn into_parts(self) -> (Bytes, Option<Record>) {
        match self {
            Self::Put { key, record } | Self::PutIf { key, record, .. } => (key, Some(record)),
            Self::Delete { key } => (key, None),
        }
    }

    /// The record that it puts; `None` for a delete.
    pub(super) fn record(&self) -> Option<&Record> {
        match self {
            Self::Put { record, .. } | Self::PutIf { record, .. } => Some(record),
            Self::Delete { .. } => None,
        }
    }
}

/// The result of a change that met no error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Applied {
    /// All writes are done, and durable.
    Done,
    /// No write is done, because a condition did not hold.
    Refused {
        /// The first write whose condition did not hold, counted from 0.
        index: usize,
    },
}

/// Small values by key, with expiry. The contract that every backend keeps is in [`super`].
#[async_trait]
pub trait Records: Send + Sync {
    /// Returns the live record of `key`.
    async fn get(&self, key: &[u8], now: Millis) -> Result<Option<Record>, StoreError>;

    /// Does all the writes, in order, or none.
    ///
    /// An empty change is `Done`.
    async fn apply(&self, writes: Vec<Write>, now: Millis) -> Result<Applied, StoreError>;

    /// Returns at most `limit` live records whose keys start with `prefix` and come after `after`, in key order.
    ///
    /// A page may hold fewer than `limit` records because of its size limits ([`MAX_PAGE_RECORDS`],
    /// [`MAX_PAGE_BYTES`]), so call again with its last key. An empty page is the end.
    async fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        now: Millis,
    ) -> Result<Vec<(Bytes, Record)>, StoreError>;

    /// Returns the page of a [scan](Self::scan) that follows the cursor `after`, and moves the cursor past it. A cursor
    /// begins as `None`, and there is no page after the last record.
    async fn next_page(
        &self,
        prefix: &[u8],
        after: &mut Option<Bytes>,
        limit: usize,
    ) -> Result<Option<Vec<(Bytes, Record)>>, StoreError> {
        let page = self.scan(prefix, after.as_deref(), limit, time::now()).await?;
        let Some((last, _)) = page.last() else { return Ok(None) };
        *after = Some(last.clone());
        Ok(Some(page))
    }

    /// Returns the number and the bytes of the unexpired records for each prefix. A record counts for its first match.
    async fn totals(&self, prefixes: &[Bytes]) -> Result<Vec<(u64, u64)>, StoreError> {
        let (mut totals, mut after) = (vec![(0, 0); prefixes.len()], None);
        while let Some(page) = self.next_page(b"", &mut after, MAX_PAGE_RECORDS).await? {
            for (key, record) in &page {
                if let Some(at) = prefixes.iter().position(|prefix| key.starts_with(prefix)) {
                    totals[at] = (totals[at].0 + 1, totals[at].1 + (key.len() + record.value.len()) as u64);
                }
            }
        }
        Ok(totals)
    }

    /// Deletes at most `limit` expired records, those that expired first before others; returns how many.
    ///
    /// Not atomic as a whole: after an error, some of them may be deleted.
    async fn sweep(&self, now: Millis, limit: usize) -> Result<usize, StoreError>;

    /// Whether the disk has room above its reserve for a client's record of this size. If so, the bytes are counted as
    /// used. A record that `is_essential` for a client to connect may also use a small part of the reserve.
    fn admits(&self, _bytes: usize, _is_essential: bool) -> bool {
        true
    }

    /// Waits until the store's database server has stopped answering, and returns the time of its last answer. Other
    /// calls keep waiting for some seconds before they time out. For a store without a server, this never returns.
    async fn stalled(&self) -> Millis {
        std::future::pending().await
    }

    /// Puts a record and replaces any existing one.
    async fn put(&self, key: Bytes, record: Record, now: Millis) -> Result<(), StoreError> {
        self.apply(vec![Write::Put { key, record }], now).await.map(|_| ())
    }

    /// Puts a record if there is no live one; returns whether it did.
    async fn put_new(&self, key: Bytes, record: Record, now: Millis) -> Result<bool, StoreError> {
        Ok(self.apply(vec![Write::PutIf { key, expected: None, record }], now).await? == Applied::Done)
    }

    /// Deletes a record, if it is there.
    async fn delete(&self, key: Bytes, now: Millis) -> Result<(), StoreError> {
        self.apply(vec![Write::Delete { key }], now).await.map(|_| ())
    }
}

/// Checks a change against the limits; returns the bytes of its keys and values.
pub(super) fn check(writes: &[Write]) -> Result<usize, StoreError> {
    let mut bytes = 0;
    for write in writes {
        let key = write.key().len();
        let value = write.record().map_or(0, |record| record.value.len());
        if key > MAX_KEY_BYTES {
            return Err(StoreError::KeyTooLong { bytes: key, max: MAX_KEY_BYTES });
        }
        if value > MAX_VALUE_BYTES {
            return Err(StoreError::ValueTooLarge { bytes: value, max: MAX_VALUE_BYTES });
        }
        bytes += key + value;
    }
    if writes.len() > MAX_CHANGE_WRITES || bytes > MAX_CHANGE_BYTES {
        return Err(StoreError::ChangeTooLarge {
            writes: writes.len(),
            bytes,
            max_writes: MAX_CHANGE_WRITES,
            max_bytes: MAX_CHANGE_BYTES,
        });
    }
    Ok(bytes)
}

/// A page of a scan, while it is filled.
pub(super) struct Page {
    records: Vec<(Bytes, Record)>,
    bytes: usize,
    limit: usize,
}

impl Page {
    /// An empty page for at most `limit` records.
    pub(super) fn new(limit: usize) -> Self {
        Self { records: Vec::new(), bytes: 0, limit: limit.min(MAX_PAGE_RECORDS) }
    }

    /// Whether the page takes no more records.
    pub(super) fn is_full(&self) -> bool {
        self.records.len() >= self.limit || self.bytes >= MAX_PAGE_BYTES
    }

    /// Adds a record.
    pub(super) fn push(&mut self, key: Bytes, record: Record) {
        self.bytes += key.len() + record.value.len();
        self.records.push((key, record));
    }

    /// The records of the page.
    pub(super) fn into_records(self) -> Vec<(Bytes, Record)> {
        self.records
    }
}

/// The first key that a scan may return.
pub(super) fn scan_start(prefix: &[u8], after: Option<&[u8]>) -> Vec<u8> {
    match after {
        Some(after) if after >= prefix => key_after(after),
        _ => prefix.to_vec(),
    }
}
