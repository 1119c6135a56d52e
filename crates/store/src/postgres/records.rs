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

    /// The server counts, so that no record travels. It does so in steps, so that no statement times out.
    async fn totals(&self, prefixes: &[Bytes]) -> Result<Vec<(u64, u64)>, StoreError> {
        let sums = "(SELECT min(n)::int FROM unnest($3) WITH ORDINALITY u(p, n) WHERE position(p IN key) = 1) \
            AS item, count(*), sum(length(key) + length(value))";
        let range = "records WHERE key >= $1 AND key < $2 AND coalesce(expires > $4, true) GROUP BY 1";
        let (mut totals, mut next) = (vec![(0, 0); prefixes.len()], Some(Vec::<u8>::new()));
        while let Some(from) = next {
            let step = Call::select_only("key", "records WHERE key >= $1 ORDER BY key OFFSET 50000 LIMIT 1");
            let end = self.database.read(step.value(from.clone())).await?;
            next = end.first().map(|row| row.column("key")).transpose()?;
            let end = next.clone().unwrap_or_else(|| vec![u8::MAX; MAX_KEY_BYTES + 1]);
            let call =
                Call::select_only(sums, range).value(from).value(end).array(prefixes.iter().map(|it| it.to_vec()));
            for row in self.database.read(call.value(columns::time(waystation_platform::time::now()))).await? {
                let Ok(total) = row.item(&mut totals) else { continue };
                *total = (total.0 + row.unsigned("count")?, total.1 + row.unsigned("sum")?);
            }
        }
        Ok(totals)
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
