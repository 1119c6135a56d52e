//! The task that checks the database every second, on a connection of its own. It begins and ends outages, and keeps
//! the status and the metrics.
//!
//! During an outage no other task connects. A commit that waits for a standby keeps its server process even after its
//! socket is closed, so writes stay refused until that wait has ended: they would use up `max_connections`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::Shared;
use super::failure::Failure;
use super::health::Outage;
use super::status::{Durability, PostgresStatus, Report};
use super::worker::MAX_WAIT;
use crate::observe::metrics::DurabilityLevel;
use crate::runtime::backoff::Backoff;
use crate::store::postgres::connect::Connection;

/// The time between two checks, unless a statement fails.
const INTERVAL: Duration = Duration::from_secs(1);

/// The least time between two checks.
const MIN_PAUSE: Duration = Duration::from_millis(50);

/// The standby counts as gone when one commit has waited this long for it.
const MAX_UNCONFIRMED: Duration = Duration::from_secs(3);

pub(super) struct Monitor {
    shared: Arc<Shared>,
    connection: Option<Connection>,
    status: watch::Sender<PostgresStatus>,
    oldest_snapshot: Oldest,
    oldest_unconfirmed: Oldest,
}

/// Measures for how long one transaction has been the oldest of a kind. The server shows a plain role the ids of all
/// transactions, but not their times.
#[derive(Default)]
struct Oldest(Option<(String, Instant)>);

impl Oldest {
    fn observe(&mut self, id: Option<String>) -> Duration {
        let known = self.0.take().filter(|(known, _)| Some(known) == id.as_ref());
        self.0 = known.or_else(|| Some((id?, Instant::now())));
        self.0.as_ref().map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }
}

impl Monitor {
    /// Shows the first report, which came on this connection.
    pub(super) fn new(shared: Arc<Shared>, connection: Connection, report: Report) -> Self {
        let status = watch::Sender::new(PostgresStatus { durability: report.durability, recoveries: 0 });
        let (oldest_snapshot, oldest_unconfirmed) = Default::default();
        let mut monitor = Self { shared, connection: Some(connection), status, oldest_snapshot, oldest_unconfirmed };
        monitor.show_durability(report.durability);
        monitor.take(report);
        monitor
    }

    pub(super) fn status(&self) -> watch::Receiver<PostgresStatus> {
        self.status.subscribe()
    }

    pub(super) async fn run(mut self) {
        let mut backoff = Backoff::new(2 * MIN_PAUSE, INTERVAL);
        loop {
            sleep(MIN_PAUSE).await;
            if self.connection.is_some() {
                backoff.reset();
                timeout(INTERVAL - MIN_PAUSE, self.shared.health.suspected()).await.ok();
            } else {
                sleep(backoff.next(rand::random())).await;
            }
            let begun = Instant::now();
            match self.check().await {
                Ok(report) => self.take(report),
                Err(cause) => {
                    let wait_until = if cause.kind.is_transient() { begun + MAX_WAIT } else { begun };
                    self.begin_outage(Outage { cause, wait_until });
                }
            }
        }
    }

    /// Keeps the connection only if the check succeeds.
    async fn check(&mut self) -> Result<Report, Failure> {
        let Shared { target, store_id, .. } = &*self.shared;
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => target.connector.connect().await?,
        };
        target.verify(&connection, store_id).await?;
        let report = target.report(&connection).await?;
        self.connection = Some(connection);
        Ok(report)
    }

    fn take(&mut self, report: Report) {
        let Shared { health, metrics, .. } = &*self.shared;
        health.set_clock(report.clock);
        metrics.dead_rows.set(report.dead_rows);
        metrics.oldest_snapshot_seconds.set(self.oldest_snapshot.observe(report.oldest_snapshot).as_secs() as i64);
        let is_stalled = self.oldest_unconfirmed.observe(report.oldest_unconfirmed) >= MAX_UNCONFIRMED;
        if self.status.borrow().durability != report.durability {
            self.show_durability(report.durability);
        }
        match report.is_clock_wrong.then(Failure::clock).or_else(|| is_stalled.then(Failure::stalled)) {
            Some(cause) => self.begin_outage(Outage { cause, wait_until: Instant::now() }),
            None => self.end_outage(),
        }
    }

    /// Begins an outage, or gives it a new cause. Logs a cause that an operator must know, but not each attempt.
    fn begin_outage(&self, mut outage: Outage) {
        let Shared { health, metrics, .. } = &*self.shared;
        let before = health.outage();
        let is_news = |before: &Outage| {
            before.cause.kind != outage.cause.kind && (outage.allows_reads() || !outage.cause.kind.is_transient())
        };
        if before.as_ref().is_none_or(is_news) {
            let calls = if outage.allows_reads() { "writes" } else { "reads and writes" };
            tracing::error!("PostgreSQL is unavailable for {calls}: {}", outage.cause.detail);
        }
        if let Some(before) = before {
            outage.wait_until = outage.wait_until.min(before.wait_until);
        }
        metrics.up.set(0);
        health.set_outage(Some(outage));
    }

    fn end_outage(&self) {
        let Shared { health, metrics, .. } = &*self.shared;
        let was_away = health.outage().is_some();
        if was_away {
            health.set_outage(None);
            tracing::info!("PostgreSQL is available again");
        }
        metrics.up.set(1);
        if health.take_failure() || was_away {
            self.status.send_modify(|status| status.recoveries += 1);
        }
    }

    fn show_durability(&self, durability: Durability) {
        for level in Durability::ALL {
            let gauge = self.shared.metrics.durability.get_or_create(&DurabilityLevel { level: level.as_str() });
            gauge.set(i64::from(level == durability));
        }
        match durability.risk() {
            Some(risk) => tracing::warn!(durability = durability.as_str(), "{risk}"),
            None => tracing::info!(durability = durability.as_str(), "PostgreSQL replicates synchronously"),
        }
        self.status.send_modify(|status| status.durability = durability);
    }
}
