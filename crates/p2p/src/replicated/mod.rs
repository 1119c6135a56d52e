//! Replicated tables: each node keeps its *share* of the entries in memory and on disk. That is all of them, unless the
//! table is divided among owner nodes.
//!
//! The node that accepts an entry makes it durable and sends it to the nodes of whose share it is, which store it too.
//! The client's answer waits for the local disk only. Over each new link, and when the owners change, nodes fetch their
//! shares from each other, which brings a new node up to date and repairs what an old one missed. A node keeps an entry
//! that is no longer of its share until it expires.

mod account;
mod clock_skew;
mod codec;
mod owners;
mod resend;
mod sync;
pub mod table;
mod writer;

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use waystation_cluster::resync::Resync;
use waystation_domain::clock::Epoch;
use waystation_domain::ids::NodeRun;
use waystation_observe::log_limiter::LogLimiter;
use waystation_platform::steady_clock::SteadyClock;
use waystation_platform::time;
use waystation_store::{Records, StoreError};

use super::context::Context;

pub use account::Account;
pub use codec::{Replicated, TableFrame};
#[cfg(test)]
pub use codec::{from_record, to_write};
pub use owners::{Owners, Share};

use clock_skew::max_stamp;
use resend::RETRY;
use sync::Fetching;
use table::Table;
use writer::Writer;

/// Interval at which expired entries are removed, and how many at a time.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_EXPIRED: usize = 1_000;

/// The table of the entries `E`.
pub type TableOf<E> = Table<E, <E as Replicated>::Index>;

/// A table of entries that is replicated to other nodes; clones share it.
pub struct ReplicatedTable<E: Replicated> {
    inner: Arc<Inner<E>>,
}

impl<E: Replicated> Clone for ReplicatedTable<E> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

struct Inner<E: Replicated> {
    table: Arc<Mutex<TableOf<E>>>,
    writer: Writer<E::Key>,
    /// The memory beyond which a divided table takes no new entries from other nodes.
    max_bytes: usize,
    fetching: Mutex<Fetching>,
    /// Nodes that missed entries because their link was full, with the stamp from which to resend.
    missed: Mutex<HashMap<NodeRun, Epoch>>,
    resync: Resync<NodeRun>,
    /// Limits the log lines about rejected entries.
    rejections: Mutex<LogLimiter>,
    context: Context,
}

impl<E: Replicated> ReplicatedTable<E> {
    /// Loads the entries from the store. Until the node stops, receives entries from other nodes and removes expired
    /// ones. `max_bytes` is the limit for entries of clients.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn open(records: Arc<dyn Records>, max_bytes: usize, context: Context) -> Result<Self, StoreError> {
        let mut table = TableOf::<E>::default();
        let mut after = None;
        while let Some(page) = records.next_page(E::KEY_PREFIX, &mut after, usize::MAX).await? {
            for entry in page.iter().filter_map(|(_, record)| codec::from_record::<E>(record)) {
                table.insert(entry);
            }
        }
        let table = Arc::new(Mutex::new(table));
        let current = table.clone();
        let writer = Writer::new(E::NAME, records, move |keys: &[E::Key]| {
            let table = current.lock();
            // Expired entries are skipped: their records expire on disk too.
            keys.iter().filter_map(|key| table.get(key)).map(|entry| codec::to_write::<E>(entry)).collect()
        });
        let (fetching, missed, resync) = Default::default();
        let rejections = Mutex::new(LogLimiter::once_a_minute());
        // The rest is room for the shares of nodes that are lost.
        let max_bytes = max_bytes.saturating_mul(2);
        let this =
            Self { inner: Arc::new(Inner { table, writer, max_bytes, fetching, missed, resync, rejections, context }) };
        this.start();
        Ok(this)
    }

    fn start(&self) {
        let context = &self.inner.context;
        E::slot(&context.cluster).fill(Arc::new(self.clone()));
        // Links that were established before this table started. The other nodes could not fetch its entries yet, and
        // may have given up, so they are told. If the link is down, they fetch them when it is up.
        self.exchange_shares();
        let this = self.clone();
        let stop = context.supervisor.token();
        context.supervisor.spawn(E::NAME, async move {
            this.inner.writer.run(&stop).await;
            Ok::<(), Infallible>(())
        });
        let this = self.clone();
        context.spawn_named(E::NAME, async move { this.inner.resync.run(RETRY, |to| this.resend(to)).await });
        let this = self.clone();
        // Entries are served until they are removed, so a clock that was corrected must not keep them for long.
        let clock = SteadyClock::new(Duration::from_hours(24));
        context.spawn_every(EXPIRY_INTERVAL, E::NAME, move || {
            let (replaced, (entries, bytes)) = {
                let mut table = this.lock();
                (table.expire(clock.read(time::now()), MAX_EXPIRED), table.size())
            };
            E::set_metrics(&this.inner.context.metrics.p2p, entries, bytes);
            if !replaced.is_empty() {
                this.inner.writer.enqueue(replaced);
            }
            this.inner.writer.retry();
        });
    }

    /// Locks the table. The lock must not be held across an await.
    pub fn lock(&self) -> MutexGuard<'_, TableOf<E>> {
        self.inner.table.lock()
    }

    /// Makes a stamp for a new entry under `key`: larger than all stamps in the table, except those too far in the
    /// future. An entry with such a stamp comes from a node with a wrong clock. If there is one under `key`, it is
    /// removed, because nothing could replace it.
    pub fn next_stamp(&self, table: &mut TableOf<E>, key: &E::Key) -> Epoch {
        let max = max_stamp(time::now());
        table.remove_beyond(key, max);
        self.inner.context.cluster.claims.next_epoch(table.newest(max))
    }
}
