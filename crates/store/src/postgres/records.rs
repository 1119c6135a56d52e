//! Implements [`Records`] on PostgreSQL.

use async_trait::async_trait;
use bytes::Bytes;

use super::PostgresStore;
use super::database::{Call, Lane};
use super::requests::columns::{self, Columns, small};
use super::requests::{Apply, GetRecord, read_record};
use crate::records::{check, scan_start};
use crate::stage::prefix_end;
use crate::{Applied, MAX_KEY_BYTES, MAX_PAGE_BYTES, MAX_PAGE_RECORDS, Record, Records, StoreError, Write};
use waystation_domain::clock::Millis;

#[async_trait]
impl Records for PostgresStore {
    async fn get(&self, key: &[u8], now: Millis) -> Result<Option<Record>, StoreError> {
        self.database.read(GetRecord { key: Bytes::copy_from_slice(key), now }).await
    }

    async fn apply(&self, writes: Vec<Write>, now: Millis) -> Result<Applied, StoreError> {
        check(&writes)?;
        if writes.is_empty() {
            return Ok(Applied::Done);
        }
        self.database.write(Lane::Records, Apply { writes, now }).await
    }

    async fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        now: Millis,
    ) -> Result<Vec<(Bytes, Record)>, StoreError> {
        let call = Call::new("scan_records_v1")
            .value(scan_start(prefix, after))
            .value(prefix_end(prefix).unwrap_or_else(|| vec![u8::MAX; MAX_KEY_BYTES + 1]))
            .value(small(limit.min(MAX_PAGE_RECORDS)))
            .value(small(MAX_PAGE_BYTES))
            .value(columns::time(now));
        self.database.read(call).await?.iter().map(|row| Ok((row.bytes("key")?, read_record(row)?))).collect()
    }

    async fn sweep(&self, now: Millis, limit: usize) -> Result<usize, StoreError> {
        if self.clock_check.may_be_ahead(now) {
            return Ok(0);
        }
        self.sweep_records(now, limit).await
    }

    async fn stalled(&self) -> Millis {
        self.database.stalled().await
    }
}
