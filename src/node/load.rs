//! Reports the node's load and storage to the other nodes of its cluster and in its metrics.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::live_settings::LiveSettings;
use waystation_admin::Settings;
use waystation_cluster::membership::Membership;
use waystation_cluster::node_info::Load;
use waystation_domain::mailbox::Usage;
use waystation_mailbox::MailboxService;
use waystation_observe::metrics::Metrics;
use waystation_observe::problems::Kind;
use waystation_platform::time;
use waystation_runtime::level::Level;
use waystation_store::{PostgresStore, RocksStore};

/// Interval of reports.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Measures and reports the load.
pub struct LoadReport {
    /// The number of open WebSockets, which is the load.
    pub websockets: Level,
    pub membership: Membership,
    pub mailbox: MailboxService,
    /// The store on disk, if there is one.
    pub disk: Option<Arc<RocksStore>>,
    /// The database, if there is one. Other nodes change its number of blobs too.
    pub database: Option<Arc<PostgresStore>>,
    pub metrics: Arc<Metrics>,
    pub settings: Arc<LiveSettings>,
    /// Whether the node accepts blobs of other stores.
    pub accepts_blobs: bool,
    /// Cancelled when the node is about to leave its cluster. The drain then makes the last report.
    pub closing: CancellationToken,
}

impl LoadReport {
    /// Reports forever. The other nodes are sent changes only.
    pub async fn run(self) {
        let (mut reported, mut last_counts, mut last_usage) = (None, None, None);

        if self.database.is_some() {
            // A database may be slow to answer, and its counts are not zero meanwhile.
            self.metrics.mailbox.blobs.expire();
            self.metrics.mailbox.bytes.expire();
        }
        loop {
            if let Some(disk) = &self.disk {
                disk.recover().await;
            }
            if let Some(load) = self.measure(&mut last_counts, &mut last_usage).await
                && !self.closing.is_cancelled()
                && reported.replace(load) != Some(load)
            {
                self.membership.report_load(load).await;
            }
            time::next_tick(REPORT_INTERVAL).await;
        }
    }

    /// `last_counts` has the number of blobs in the store and in their metric, as the previous call has found them.
    async fn measure(
        &self,
        last_counts: &mut Option<(i64, i64)>,
        last_usage: &mut Option<(Instant, Usage)>,
    ) -> Option<Load> {
        let limit = self.settings.current().mailbox.total_bytes;
        self.metrics.mailbox.limit_bytes.set(gauge(limit));
        // An idle database is not asked again. The metric shows this node's own changes before the store's check does.
        let since = self.database.as_ref().and_then(|it| it.unchanged_since());
        let usage = match last_usage.take() {
            Some((at, usage)) if Some(at) == since && gauge(usage.blobs) == self.metrics.mailbox.blobs.get() => usage,
            _ => self.mailbox.usage().await.ok()?.0,
        };
        *last_usage = since.map(|since| (since, usage));
        self.metrics.mailbox.bytes.set(gauge(usage.bytes));
        let (metric, stored) = (&self.metrics.mailbox.blobs, gauge(usage.blobs));
        if self.database.is_some() {
            metric.set(stored);
        } else {
            // The metric follows each change, but is left wrong if a sweep sets it during one. A difference may also be
            // a change that is about to be counted, so it is corrected only if it has lasted since the previous call.
            let counted = metric.get();
            if last_counts.replace((stored, counted)) == Some((stored, counted)) {
                metric.inc_by(stored - counted);
            }
            metric.confirm();
        }
        // A heavy sender is refused the blob that would pass the mark.
        let is_full = usage.bytes + self.mailbox.refused_bytes().min(limit / 4) > limit - limit / 10;
        let detail = "blobs take about 90% of RELAY_MAX_STORAGE_BYTES or more; heavy senders are refused first";
        self.metrics.problems.set(Kind::StorageFull, "", is_full.then_some(detail));
        // Federated clusters must not count on room that they cannot use.
        let storage_max = if self.accepts_blobs { limit } else { usage.bytes };
        Some(Load { load: self.websockets.get() as u64, storage_used: usage.bytes, storage_max })
    }
}

pub(super) fn gauge(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
