//! A worker serves one lane of writes, or shares the queue of reads. It sends one batch at a time, and retries the
//! batch after a transient failure.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tokio_postgres::Row;
use tokio_util::task::AbortOnDropHandle;

use super::Shared;
use super::call::Call;
use super::failure::{Failure, Kind};
use super::health::Access;
use super::pool::{Pool, Pooled};
use super::queue::{Batch, Queue};
use waystation_platform::backoff::Backoff;

/// No attempt begins later than this after a call was queued. Most failovers take less time.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(5);

/// The time for which the server may be silent during a statement. Its own timeouts do not help if it is frozen or
/// waits for a standby.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of a batch grows by a second for each this many bytes that it sends.
const BYTES_PER_SECOND: usize = 4 << 20;

/// The first and the longest backoff between two attempts.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

pub(super) struct Worker {
    shared: Arc<Shared>,
    pool: Arc<Pool>,
    access: Access,
    /// The task that adds a connection to the pool, and the health epoch in which it began. The task outlasts the batch
    /// that needed the connection.
    opening: Option<(AbortOnDropHandle<Result<(), Failure>>, u64)>,
    backoff: Backoff,
    next_attempt: Instant,
    /// The worker's row in the table `writers`, and the number of its last batch.
    id: i64,
    batches: i64,
}

impl Worker {
    pub(super) fn new(shared: Arc<Shared>, pool: Arc<Pool>, access: Access) -> Self {
        let backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        let id = rand::random::<i64>() & i64::MAX;
        Self { shared, pool, access, opening: None, backoff, next_attempt: Instant::now(), id, batches: 0 }
    }

    /// Serves a queue until that is closed and empty.
    pub(super) async fn run(mut self, queue: Arc<Queue>) {
        while let Some(batch) = queue.pop().await {
            let rows = self.serve(&batch).await;
            if let Err(failure) = &rows {
                self.shared.count_failure(failure, batch.calls);
            }
            batch.requests.finish(rows);
        }
    }

    /// Retries a batch until it succeeds or times out. The next batch waits meanwhile, so that puts keep their order.
    async fn serve(&mut self, batch: &Batch) -> Result<Vec<Row>, Failure> {
        let shared = self.shared.clone();
        let deadline = batch.since + MAX_WAIT;
        let mut call = batch.requests.call();
        if self.access == Access::Write {
            self.batches += 1;
            call = call.in_batch(&shared.store_id, self.id, self.batches);
        }
        let mut last_failure = None;
        loop {
            if self.next_attempt > Instant::now() {
                sleep_until(self.next_attempt.min(deadline)).await;
            }
            shared.health.wait(self.access, deadline).await?;
            if Instant::now() >= deadline {
                return Err(last_failure.unwrap_or_else(|| Failure::silent(MAX_WAIT)));
            }
            if last_failure.is_some() {
                shared.metrics.retries.inc();
            }
            let connection = self.connection(deadline).await;
            let is_connected = connection.is_ok();
            let failure = match async { self.attempt(connection?, &call, batch).await }.await {
                Ok(rows) => {
                    self.backoff.reset();
                    return Ok(rows);
                }
                Err(failure) => failure,
            };
            tracing::debug!(error = failure.detail, "a statement for PostgreSQL has failed");
            if !is_connected || failure.kind.is_transient() {
                self.next_attempt = Instant::now() + self.backoff.next(rand::random());
            }
            shared.health.suspect();
            if !failure.kind.is_transient() {
                return Err(failure);
            }
            last_failure = Some(failure);
        }
    }

    /// Takes the first connection that is idle, and has one opened meanwhile.
    async fn connection(&mut self, deadline: Instant) -> Result<Pooled, Failure> {
        let (shared, pool) = (self.shared.clone(), self.pool.clone());
        self.opening.take_if(|(task, epoch)| task.is_finished() || *epoch != shared.health.epoch());
        let mut refusal = None;
        loop {
            let mut taken = pin!(pool.take(&shared));
            let taken = loop {
                tokio::select! {
                    biased;
                    taken = &mut taken => break taken,
                    () = sleep_until(deadline) => return Err(refusal.unwrap_or_else(|| Failure::silent(MAX_WAIT))),
                    opened = self.open(deadline) => match opened? {
                        Err(failure) if pool.is_empty() => return Err(failure),
                        opened => refusal = opened.err(),
                    },
                }
            };
            if let Some(connection) = taken {
                return Ok(connection);
            }
        }
    }

    /// Adds a connection to the pool, and returns how that has ended. Fails during an outage, in which only the monitor
    /// connects.
    async fn open(&mut self, deadline: Instant) -> Result<Result<(), Failure>, Failure> {
        let (task, _) = match &mut self.opening {
            Some(opening) => opening,
            none => {
                let slot = self.pool.slot().await.ok_or_else(|| Failure::silent(MAX_WAIT))?;
                let epoch = self.shared.health.wait(self.access, deadline).await?;
                let adding = self.pool.clone().add(self.shared.clone(), slot, epoch);
                none.insert((AbortOnDropHandle::new(tokio::spawn(adding)), epoch))
            }
        };
        let opened = task.await;
        self.opening = None;
        opened.map_err(|error| match error.try_into_panic() {
            // The supervisor watches only the worker, so the worker passes the panic on.
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Failure::silent(MAX_WAIT),
        })
    }

    /// Sends a batch once. Puts the connection back if the server has answered.
    async fn attempt(&self, connection: Pooled, call: &Call<'_>, batch: &Batch) -> Result<Vec<Row>, Failure> {
        let begun = Instant::now();
        let warnings = connection.warnings();
        let timeout = STATEMENT_TIMEOUT + Duration::from_secs((batch.bytes / BYTES_PER_SECOND) as u64);
        let mut rows = call.run(&connection, &self.shared.target.schema, timeout).await;
        if self.access == Access::Write && rows.is_ok() {
            if connection.warnings() == warnings {
                self.shared.metrics.committed(batch.calls, begun.elapsed());
            } else {
                // Somebody may have cancelled the wait for the standby. The repetition writes, so it waits again.
                rows = Err(Failure::warned());
            }
        }
        if !rows.as_ref().is_err_and(|failure| matches!(failure.kind, Kind::Unavailable | Kind::Timeout)) {
            self.shared.health.pulse.answered();
            self.pool.put(connection);
        }
        rows
    }
}
