//! Sweeps, and purges: deletions that take many steps, each a transaction of its own.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use super::PostgresStore;
use super::database::{BATCH_ITEMS, Call, Lane};
use super::requests::columns::{self, Columns, number, only, small};
use crate::clock_check::is_short_lived;
use crate::mailboxes::{is_clock_behind, own_expiry};
use crate::{MAX_TOMBSTONES, Mailboxes, Moment, NewBlob, StoreError, Sweep};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, MailboxKey};

/// Rows that one step deletes. It holds its locks for about as long as a batch of acknowledgments does.
pub(super) const STEP: usize = BATCH_ITEMS;

/// Most blobs with an expiry of their own that make room for one put. Each may take a transaction.
const MAX_RECLAIMED: usize = 16;

/// The progress of this process's sweeps.
#[derive(Debug, Default)]
pub(super) struct Progress {
    by_age: Cursor,
    by_expiry: Cursor,
    tombstones: Cursor,
    /// Whether the clock was behind the ids of blobs at the last sweep. Then new blobs get an expiry time.
    is_clock_behind: AtomicBool,
}

/// A position in an index.
#[derive(Debug, Default)]
struct Cursor {
    /// The key from which the next step reads. Before it lie dead entries, until vacuum removes them.
    next: AtomicI64,
    /// The largest key that any step has listed.
    furthest: AtomicI64,
}

impl Progress {
    /// Whether a newer blob than this was swept as expired.
    pub(super) fn has_passed(&self, id: BlobId) -> bool {
        columns::stamp(id) < self.by_age.furthest.load(Ordering::Relaxed)
    }

    /// The expiry time that a new blob needs, if any.
    pub(super) fn expiry_of(&self, blob: &NewBlob, at: Moment) -> Option<Millis> {
        own_expiry(blob, self.is_clock_behind.load(Ordering::Relaxed), at)
    }
}

impl PostgresStore {
    pub(super) async fn sweep_mailboxes(&self, at: Moment, limit: usize) -> Result<Sweep, StoreError> {
        let Progress { by_age, by_expiry, tombstones, is_clock_behind: is_behind } = &self.progress;
        is_behind.store(is_clock_behind(self.last_time().await?, at), Ordering::Relaxed);
        let times = [columns::now(at), columns::horizon(at)];
        let mut blobs = self.sweep_index("sweep_by_age_v1", by_age, limit, &times).await?;
        blobs += self.sweep_index("sweep_by_expiry_v1", by_expiry, limit - blobs, &times).await?;
        let bounds = [columns::now(at), number(MAX_TOMBSTONES)];
        let tombstones = self.sweep_index("sweep_tombstones_v1", tombstones, limit - blobs, &bounds).await?;
        Ok(Sweep { blobs, tombstones })
    }

    pub(super) async fn sweep_records(&self, now: Millis, limit: usize) -> Result<usize, StoreError> {
        // Each sweep begins at the front, because records that expired first must go first.
        self.sweep_index("sweep_records_v1", &Cursor::default(), limit, &[columns::time(now)]).await
    }

    /// Deletes at most `limit` rows by one index. Rows may be written before the cursor, so a sweep that finds no more
    /// after it begins again at the front.
    async fn sweep_index(
        &self,
        function: &'static str,
        cursor: &Cursor,
        limit: usize,
        bounds: &[i64],
    ) -> Result<usize, StoreError> {
        let mut deleted = 0;
        let mut from = cursor.next.load(Ordering::Relaxed);
        while deleted < limit {
            let step = (limit - deleted).min(STEP);
            let call = bounds.iter().copied().fold(Call::new(function).value(from).value(small(step)), Call::value);
            let rows = self.database.write(Lane::Any, call).await?;
            let row = only(&rows)?;
            deleted += row.count("deleted")?.min(step);
            let last = row.column::<Option<i64>>("last_key")?.unwrap_or_default();
            cursor.furthest.fetch_max(last, Ordering::Relaxed);
            // Another node may have deleted the listed rows meanwhile, so only a short list is the end.
            let is_end = row.count("listed")? < step;
            let was_at_front = std::mem::replace(&mut from, if is_end { 0 } else { last }) == 0;
            cursor.next.store(from, Ordering::Relaxed);
            if is_end && was_at_front {
                break;
            }
        }
        Ok(deleted)
    }

    /// Returns the expiries of the largest blobs of a mailbox that have reached one of their own, and may be deleted.
    async fn expired_early(&self, mailbox: MailboxKey, at: Moment) -> Result<BTreeSet<Millis>, StoreError> {
        // The addition keeps the planner from the index by expiry, which has the blobs of all mailboxes.
        let query = "blobs WHERE mailbox = $1 AND expires + 0 <= $2 ORDER BY charge DESC LIMIT $3";
        let call = Call::select_only("stamp, expires", query).value(mailbox).value(columns::now(at));
        let is_doubtful = self.clock_check.may_be_ahead(at.now);
        let mut expiries = BTreeSet::new();
        for row in self.database.read(call.value(small(MAX_RECLAIMED))).await? {
            let (stored, expires) = (row.stamp("stamp")?.time(), row.time("expires")?);
            expiries.extend((!is_doubtful || is_short_lived(stored, expires)).then_some(expires));
        }
        Ok(expiries)
    }

    /// Sweeps just those milliseconds, because `put_v1` itself reclaims only the blobs that have expired by age.
    /// Returns whether the mailbox had any such blobs.
    pub(super) async fn reclaim(&self, mailbox: MailboxKey, at: Moment) -> Result<bool, StoreError> {
        let expiries = self.expired_early(mailbox, at).await?;
        for expires in expiries.iter().copied().map(columns::time) {
            let call = Call::new("sweep_by_expiry_v1").value(expires).value(small(STEP)).value(expires);
            self.database.write(Lane::Of(mailbox), call.value(columns::horizon(at))).await?;
        }
        Ok(!expiries.is_empty())
    }

    pub(super) async fn purge_mailbox(
        &self,
        mailbox: MailboxKey,
        until: Millis,
        at: Moment,
        tombstone_ttl: Duration,
    ) -> Result<u64, StoreError> {
        let step = |function, after: i64| {
            let call = Call::new(function).value(mailbox).value(after).value(small(STEP));
            call.value(columns::time(until)).value(columns::now(at))
        };
        let mut purged = 0;
        let mut next = Some(-1);
        while let Some(after) = next {
            let call = step("purge_blobs_v1", after).value(columns::horizon(at));
            let call = call.value(columns::time(at.now.plus(tombstone_ttl)));
            let rows = self.database.write(Lane::Of(mailbox), call).await?;
            purged += only(&rows)?.count("purged")? as u64;
            next = only(&rows)?.column("last_message")?;
        }
        // These come second, so that a blob that is forwarded meanwhile is not missed.
        next = Some(-1);
        while let Some(after) = next {
            let rows = self.database.write(Lane::Of(mailbox), step("purge_forwarded_v1", after)).await?;
            next = only(&rows)?.column("last_message")?;
        }
        Ok(purged)
    }
}
