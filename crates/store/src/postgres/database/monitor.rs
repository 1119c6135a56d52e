//! The task that checks the database every second, on a connection of its own. It begins and ends outages, and keeps
//! the status and the metrics. It alone decides which copy of the store the node uses.
//!
//! Providers charge for traffic, so a check asks for a digest of the state, and for the details only if that changes.
//!
//! During an outage no other task connects. A commit that waits for a standby keeps its server process even after its
//! socket is closed, so writes stay refused until that wait has ended: they would use up `max_connections`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::Shared;
use super::choice::Choice;
use super::copy::{Neighbours, ObservedStore};
use super::failure::{Failure, Kind};
use super::health::Outage;
use super::search::{SearchTimeout, best, candidates};
use super::status::{Durability, PostgresStatus, Report};
use super::worker::MAX_WAIT;
use crate::postgres::connect::Reached;
use waystation_observe::metrics::DurabilityLevel;
use waystation_platform::backoff::Backoff;

/// The time between two checks, unless a statement fails.
const INTERVAL: Duration = Duration::from_secs(1);

/// The details are read at least this often, because they may have changed briefly just while they were read.
const DETAILS_INTERVAL: Duration = Duration::from_secs(120);

/// The least time between two checks.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The standby counts as gone when one commit has waited this long for it.
const MAX_UNCONFIRMED: Duration = Duration::from_secs(3);

pub(super) struct Monitor {
    shared: Arc<Shared>,
    server: Option<Reached>,
    choice: Choice,
    search_timeout: SearchTimeout,
    neighbours: watch::Receiver<Neighbours>,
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
    pub(super) fn new(shared: Arc<Shared>, choice: Choice, server: Reached, report: Report) -> Self {
        let status = watch::Sender::new(PostgresStatus { durability: report.durability, recoveries: 0 });
        let (oldest_snapshot, oldest_unconfirmed) = Default::default();
        let (server, search_timeout, neighbours) =
            (Some(server), SearchTimeout::AT_FAILOVER, shared.neighbours.subscribe());
        let mut monitor =
            Self { shared, server, choice, search_timeout, neighbours, status, oldest_snapshot, oldest_unconfirmed };
        monitor.shared.health.pulse.answered();
        monitor.show_durability(report.durability);
        monitor.apply(report);
        monitor.publish_copy();
        monitor
    }

    pub(super) fn status(&self) -> watch::Receiver<PostgresStatus> {
        self.status.subscribe()
    }

    pub(super) async fn run(mut self) {
        let mut backoff = Backoff::new(2 * MIN_INTERVAL, INTERVAL);
        loop {
            let (health, is_connected) = (&self.shared.health, self.server.is_some());
            let waiting = async {
                sleep(MIN_INTERVAL).await;
                if is_connected {
                    backoff.reset();
                    timeout(INTERVAL - MIN_INTERVAL, health.suspected()).await.ok();
                } else {
                    backoff.wait().await;
                }
            };
            tokio::select! {
                () = waiting => {}
                // `shared` holds the sender, so this is no error.
                _ = self.neighbours.changed() => *self.shared.digest.lock() = None,
            }
            let begun = Instant::now();
            match self.check().await {
                Ok(report) => {
                    self.shared.health.pulse.checked(begun.elapsed());
                    self.apply(report);
                }
                Err(cause) => {
                    let wait_until = if cause.kind.is_transient() { begun + MAX_WAIT } else { begun };
                    self.begin_outage(Outage { cause, wait_until });
                }
            }
            self.publish_copy();
        }
    }

    /// Checks the server, and keeps the connection only if the check succeeds. A switch to another copy thus always
    /// involves an outage, which ends the workers' connections to the former copy.
    async fn check(&mut self) -> Result<Report, Failure> {
        let shared = self.shared.clone();
        let (target, own) = (&shared.target, shared.copy.lock().0.clone());
        let mut digest = None;
        let (server, mut found) = match self.server.take() {
            Some(server) => {
                let summary = target.summary(&server.connection).await?;
                shared.health.pulse.answered();
                if let Some((new, report)) =
                    summary.and_then(|row| Report::read_summary(&row, self.status.borrow().durability))
                {
                    if shared.digest.lock().is_some_and(|(old, at)| old == new && at.elapsed() < DETAILS_INTERVAL) {
                        self.server = Some(server);
                        return Ok(report);
                    }
                    digest = Some((new, Instant::now()));
                }
                let found = target.look(&server.connection, Some(&own)).await?;
                shared.health.pulse.answered();
                self.choice.set_neighbours(self.neighbours.borrow_and_update().clone(), &own);
                self.choice.judge(&found, &server.endpoint)?;
                if !found.instance.is(&own) {
                    let cause = "the connection leads to another server or schema than before";
                    return Err(Failure::new(Kind::Unavailable, cause, "the node reconnects by itself"));
                }
                (server, found)
            }
            None => {
                let candidates = candidates(target, &mut self.search_timeout).await?;
                self.choice.set_neighbours(self.neighbours.borrow_and_update().clone(), &own);
                let (server, found) = best(&self.choice, candidates)?;
                // A node that has a store accepts no empty schema.
                (server, found.ok_or_else(|| Failure::malformed("table meta"))?)
            }
        };
        target.check_schema(&found)?;
        let report = target.report(&server.connection).await?;
        // A record that is due may fail to be written, so the next check must read it again.
        *shared.digest.lock() = digest.filter(|_| self.choice.record_for(&found).is_none());
        self.record(&server, &mut found).await?;
        if !found.instance.is(&own) {
            let (host, timeline) = (&server.endpoint, found.instance.timeline);
            tracing::info!(%host, timeline, "following PostgreSQL after a restart, a failover or a move");
        }
        target.connector.prefer(&server);
        *shared.copy.lock() = (found.instance, server.endpoint.clone());
        (self.server, self.search_timeout) = (Some(server), SearchTimeout::AT_FAILOVER);
        Ok(report)
    }

    /// Writes the cluster's choice into the store, and objects to a cluster that applies for it.
    async fn record(&mut self, server: &Reached, found: &mut ObservedStore) -> Result<(), Failure> {
        self.choice.observe(found);
        let Some(ownership) = self.choice.record_for(found) else { return Ok(()) };
        match self.shared.target.write_ownership(&server.connection, found, ownership).await {
            Ok(()) => self.choice.observe(found),
            // Another node was faster, or the disk is full. The next check tries again.
            Err(failure) if matches!(failure.kind, Kind::Conflict | Kind::Statement) => {}
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    /// Publishes which copy the node uses, for gossip and for the data directory.
    fn publish_copy(&self) {
        let copy_state = self.choice.copy_state(&self.shared.copy.lock().0, self.shared.health.outage().is_none());
        self.shared.copy_state.send_if_modified(|told| std::mem::replace(told, copy_state) != *told);
    }

    /// Updates the metrics from a report, and begins or ends an outage accordingly.
    fn apply(&mut self, report: Report) {
        let Shared { health, metrics, .. } = &*self.shared;
        health.set_clock(report.clock);
        let wrong_clock = report.is_clock_wrong().then(Failure::clock);
        metrics.dead_rows.set(report.dead_rows);
        metrics.oldest_snapshot_seconds.set(self.oldest_snapshot.observe(report.oldest_snapshot).as_secs() as i64);
        let is_stalled = self.oldest_unconfirmed.observe(report.oldest_unconfirmed) >= MAX_UNCONFIRMED;
        if self.status.borrow().durability != report.durability {
            self.show_durability(report.durability);
        }
        match wrong_clock.or_else(|| is_stalled.then(Failure::stalled)) {
            Some(cause) => self.begin_outage(Outage { cause, wait_until: Instant::now() }),
            None => self.end_outage(),
        }
    }

    /// Begins an outage, or gives it a new cause. Logs a cause that an operator must know, but not each attempt.
    fn begin_outage(&self, mut outage: Outage) {
        let Shared { health, metrics, .. } = &*self.shared;
        let before = health.outage();
        let is_news = |before: &Outage| {
            let kind = outage.cause.kind;
            before.cause.kind != kind && (outage.allows_reads() || !kind.is_transient() || kind == Kind::OtherCopy)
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
