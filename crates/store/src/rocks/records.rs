//! Implements [`Records`] on RocksDB: records are in one family, their expiry index in another; both change together.

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};

use super::RocksStore;
use super::codec::{decode_expiry, decode_record, encode_expiry, encode_record};
use super::database::Database;
use crate::backend::{Outcome, Size};
use crate::records::{self, Page, scan_start};
use crate::stage::{Family, Lookup, Next, Scan, Stage, prefix_end};
use crate::{Applied, Record, Records, StoreError, Write};
use waystation_domain::clock::Millis;

/// Records swept in one change, so that it does not delay the changes of others for long.
const SWEEP_STEP: usize = 256;

/// The disk space of a record besides its value: its key, its index entry, and their copies in the log.
const OVERHEAD_BYTES: usize = 512;

/// The records of a scan share buffers of up to this size, because allocating each would cost more than reading it.
const BUFFER_BYTES: usize = 8 << 10;

#[async_trait]
impl Records for RocksStore {
    async fn get(&self, key: &[u8], now: Millis) -> Result<Option<Record>, StoreError> {
        let stored = self.database().await?.get(Family::Records, key)?;
        Ok(stored.map(decode_record).transpose()?.filter(|record| record.is_live(now)))
    }

    async fn apply(&self, writes: Vec<Write>, now: Millis) -> Result<Applied, StoreError> {
        let size = Size { writes: writes.len(), bytes: records::check(&writes)? };
        self.committer.commit(size, move |stage| stage_writes(stage, writes, now)).await
    }

    async fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        now: Millis,
    ) -> Result<Vec<(Bytes, Record)>, StoreError> {
        let prefix = prefix.to_vec();
        let after = after.map(<[u8]>::to_vec);
        self.read_blocking(move |database| scan(database, &prefix, after.as_deref(), limit, now)).await
    }

    fn admits(&self, bytes: usize, is_essential: bool) -> bool {
        let bytes = bytes + OVERHEAD_BYTES;
        self.reserve.has_room(bytes) || (is_essential && self.reserve.lend(bytes))
    }

    async fn sweep(&self, now: Millis, limit: usize) -> Result<usize, StoreError> {
        if self.sweep_state.clock_check.may_be_ahead(now) {
            return Ok(0);
        }
        let mut swept = 0;
        let mut left = limit;
        let mut last = Bytes::new();
        while left > 0 {
            let from = last;
            let step = left.min(SWEEP_STEP);
            let expired = self.read_blocking(move |database| expired(database, &from, now, step)).await?;
            let found = expired.len();
            let Some((expires, key)) = expired.last() else { break };
            // From the front, the next step would read past the deletion markers of this one.
            last = encode_expiry(*expires, key);
            let size = Size { writes: found, bytes: expired.iter().map(|(_, key)| key.len()).sum() };
            swept += self.committer.commit(size, move |stage| stage_sweep(stage, expired)).await?;
            left -= found;
        }
        Ok(swept)
    }
}

/// Returns one page of live records.
fn scan(
    database: &Database,
    prefix: &[u8],
    after: Option<&[u8]>,
    limit: usize,
    now: Millis,
) -> Result<Vec<(Bytes, Record)>, StoreError> {
    let (mut page, mut buffer, mut read) = (Page::new(limit), BytesMut::new(), 0);
    let start = scan_start(prefix, after);
    // A scan that goes on after its first page would push the blocks that clients need out of the cache.
    let fills_cache = after.is_none_or(|after| after.len() <= prefix.len());
    database.iterate(Family::Records, &start, prefix_end(prefix).as_deref(), fills_cache, &mut |key, stored| {
        if page.is_full() {
            return Ok(Next::End);
        }
        let bytes = key.len() + stored.len();
        if buffer.capacity() < bytes {
            buffer = BytesMut::with_capacity(bytes.max(read.min(BUFFER_BYTES)));
        }
        read += bytes;
        buffer.extend_from_slice(key);
        buffer.extend_from_slice(stored);
        let mut stored = buffer.split().freeze();
        let (key, record) = (stored.split_to(key.len()), decode_record(stored)?);
        if record.is_live(now) {
            page.push(key, record);
        }
        Ok(Next::Entry)
    })?;
    Ok(page.into_records())
}

/// Returns at most `limit` entries of the expiry index, from this one on: expiry times up to and including `now`, and
/// keys.
fn expired(database: &dyn Scan, from: &[u8], now: Millis, limit: usize) -> Result<Vec<(Millis, Bytes)>, StoreError> {
    let mut expired = Vec::new();
    database.scan(Family::RecordsByExpiry, from, None, &mut |entry, _| {
        let (expires, key) = decode_expiry(entry)?;
        let more = expired.len() < limit && expires <= now;
        if more {
            expired.push((expires, key));
        }
        Ok(more)
    })?;
    Ok(expired)
}

fn stage_writes(stage: &mut Stage<'_>, writes: Vec<Write>, now: Millis) -> Result<Outcome<Applied>, StoreError> {
    for (index, write) in writes.into_iter().enumerate() {
        let stored =
            stage.get(Family::Records, write.key())?.map(|stored| decode_record(stored.into_bytes())).transpose()?;
        if !write.holds(stored.as_ref().filter(|record| record.is_live(now))) {
            return Ok(Outcome::Rollback(Applied::Refused { index }));
        }
        // Every write reads the old record to delete its index entry, so the index has one entry however often a record
        // is renewed.
        let (key, record) = write.into_parts();
        if let Some(expires) = stored.and_then(|record| record.expires) {
            stage.delete(Family::RecordsByExpiry, &encode_expiry(expires, &key));
        }
        match record {
            Some(record) => {
                if let Some(expires) = record.expires {
                    stage.put(Family::RecordsByExpiry, &encode_expiry(expires, &key), &[]);
                }
                stage.put(Family::Records, &key, &encode_record(&record));
            }
            None => stage.delete(Family::Records, &key),
        }
    }
    Ok(Outcome::Commit(Applied::Done))
}

fn stage_sweep(stage: &mut Stage<'_>, expired: Vec<(Millis, Bytes)>) -> Result<Outcome<usize>, StoreError> {
    let mut swept = 0;
    for (expires, key) in expired {
        // The record may have been renewed since the index was read.
        let stored = stage.get(Family::Records, &key)?.map(|stored| decode_record(stored.into_bytes())).transpose()?;
        stage.delete(Family::RecordsByExpiry, &encode_expiry(expires, &key));
        if stored.is_some_and(|record| record.expires == Some(expires)) {
            stage.delete(Family::Records, &key);
            swept += 1;
        }
    }
    Ok(Outcome::Commit(swept))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::Mailboxes;

    #[tokio::test]
    async fn no_record_is_swept_while_the_clock_is_in_doubt() {
        let (directory, expiry) = (TempDir::new().unwrap(), Millis(2));
        let store = RocksStore::open(directory.path()).unwrap();
        Records::put(&store, "k".into(), Record::until("v", expiry), Millis(1)).await.unwrap();
        for (agreed, swept) in [(None, 0), (Some(expiry), 1)] {
            store.set_clock_check(agreed);
            assert_eq!(Records::sweep(&store, expiry, 1).await, Ok(swept));
        }
    }
}
