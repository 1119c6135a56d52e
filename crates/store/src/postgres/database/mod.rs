//! The connections of a node to its database, and the calls that wait for them.
//!
//! Writes go through *lanes*: each has a queue, and one batch in flight. A mailbox always takes the same lane, which keeps
//! its puts in order. Reads share one queue and have workers of their own, so that they do not wait for commits.
//!
//! | file | holds |
//! |---|---|
//! | `call` | a call of a function of the schema, with a deadline |
//! | `queue` | bounded queues, in which calls join batches |
//! | `worker` | sends one batch after the other, and repeats them |
//! | `pool` | the connections that the workers share |
//! | `monitor`, `status` | checks the database every second; its findings |
//! | `health` | whether calls are sent, wait or fail |
//! | `pulse` | whether the server has stopped answering |
//! | `target` | migrates the schema, and checks that this node can use it |
//! | `copy`, `choice`, `search` | tells copies of the store apart; the rules for choosing one; finds its server |
//! | `rivals` | finds a second server that accepts writes |
//! | `failure` | causes of failures, with advice |

mod call;
mod choice;
mod copy;
mod failure;
mod health;
mod monitor;
mod pool;
mod pulse;
mod queue;
mod rivals;
mod search;
mod status;
mod target;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::choice::Choice;
use self::copy::Instance;
use self::failure::Kind;
use self::health::{Access, Health};
use self::monitor::Monitor;
use self::pool::Pool;
use self::queue::Queue;
use self::rivals::Rivals;
use self::search::{SearchTimeout, find_or_create_store};
use self::target::Target;
use self::worker::Worker;
use crate::StoreError;
use crate::postgres::connect::{Connection, Endpoint};
use waystation_config::PostgresConfig;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::MailboxKey;
use waystation_observe::metrics::{PostgresMetrics, Reason};
use waystation_platform::backoff::Backoff;
use waystation_runtime::supervisor::Supervisor;

pub use call::Call;
pub use copy::{CopyInUse, LastUse, Neighbours, Tenant};
pub use failure::Failure;
pub use queue::{BATCH_BYTES, BATCH_ITEMS, Request};
#[cfg(test)]
pub use queue::{QUEUE_BYTES, QUEUE_CALLS};
pub use status::{Durability, PostgresStatus};

/// The time for which a node that starts waits for its database.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

type Answer<T> = BoxFuture<'static, Result<T, StoreError>>;

/// The lane of a write.
#[derive(Debug, Clone, Copy)]
pub enum Lane {
    /// Records have a lane of their own if there are several, so that no handshake waits behind blobs.
    Records,
    /// The lane of a mailbox.
    Of(MailboxKey),
    /// Any lane of mailboxes, for a write that needs no order.
    Any,
}

/// The queues of a node's calls, and the tasks that serve them.
///
/// The tasks outlive the supervisor's stop, because the node's other tasks use the store until they end. Dropping the
/// database ends the monitor at once, and each worker once it has sent the calls in its queue.
pub struct Database {
    shared: Arc<Shared>,
    lanes: Vec<Arc<Queue>>,
    reads: Arc<Queue>,
    status: watch::Receiver<PostgresStatus>,
    rivals: tokio::sync::Mutex<Rivals>,
    /// Cancelled when the database is dropped. A task that ends earlier has failed.
    closing: CancellationToken,
}

/// The data that all tasks use.
struct Shared {
    target: Target,
    store_id: String,
    is_restored: bool,
    /// The copy of the store that the monitor has chosen, and its address.
    copy: Mutex<(Instance, Endpoint)>,
    copy_state: watch::Sender<Option<(CopyInUse, LastUse)>>,
    neighbours: watch::Sender<Neighbours>,
    /// The digest of the state whose details the monitor has last read, and when it did.
    digest: Mutex<Option<(i32, Instant)>>,
    health: Health,
    metrics: PostgresMetrics,
}

impl Database {
    /// Connects, migrates and checks. Repeats that for [`OPEN_TIMEOUT`] after failures that may pass.
    pub async fn open(
        config: &PostgresConfig,
        tenant: Option<Tenant>,
        metrics: PostgresMetrics,
        supervisor: &Supervisor,
    ) -> Result<Self, Failure> {
        let target = Target::new(config)?;
        let (mut choice, mut search_timeout) = (Choice::new(&config.schema, tenant), SearchTimeout::AT_START);
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
        let deadline = Instant::now() + OPEN_TIMEOUT;
        let mut is_logged = false;
        let (server, found, report) = loop {
            match find_or_create_store(&target, &mut choice, &mut search_timeout).await {
                Err(failure) if failure.kind.is_transient() && Instant::now() < deadline => {
                    if failure.kind != Kind::Conflict && !std::mem::replace(&mut is_logged, true) {
                        let seconds = OPEN_TIMEOUT.as_secs();
                        tracing::warn!("waiting up to {seconds} seconds for PostgreSQL: {}", failure.detail);
                    }
                    backoff.wait().await;
                }
                contact => break contact?,
            }
        };
        for reason in Kind::REASONS {
            drop(metrics.failures.get_or_create(&Reason { reason }));
        }
        target.connector.prefer(&server);
        choice.observe(&found);
        let is_restored = found.is_restored();
        let (store_id, copy) = (found.store_id, Mutex::new((found.instance, server.endpoint.clone())));
        let (copy_state, neighbours, digest, health) = Default::default();
        let shared =
            Arc::new(Shared { target, store_id, is_restored, copy, copy_state, neighbours, digest, health, metrics });
        let monitor = Monitor::new(shared.clone(), choice, server, report);
        Ok(Self::start(shared, monitor, config.connections, supervisor).await)
    }

    /// Gives one connection to the monitor, and the larger half of the others to writes.
    async fn start(shared: Arc<Shared>, monitor: Monitor, connections: usize, supervisor: &Supervisor) -> Self {
        let queue = || Arc::new(Queue::new(shared.metrics.queued.clone()));
        let (lanes, reads): (Vec<_>, _) = ((0..(connections / 2).max(1)).map(|_| queue()).collect(), queue());
        let readers = connections.saturating_sub(lanes.len() + 1).max(1);
        let pool = Arc::new(Pool::new(lanes.len() + readers));
        let (status, closing) = (monitor.status(), CancellationToken::new());
        let this = Self { shared, lanes, reads, status, rivals: Default::default(), closing };
        let worker = |access| Worker::new(this.shared.clone(), pool.clone(), access);
        for lane in &this.lanes {
            this.spawn(supervisor, "PostgreSQL writer", worker(Access::Write).run(lane.clone()).boxed());
        }
        for _ in 0..readers {
            this.spawn(supervisor, "PostgreSQL reader", worker(Access::Read).run(this.reads.clone()).boxed());
        }
        let monitoring = this.closing.clone().run_until_cancelled_owned(monitor.run());
        this.spawn(supervisor, "PostgreSQL monitor", monitoring.map(drop).boxed());
        // A node cannot start without its first reads, and opening a connection may take longer than a call waits. If
        // this fails, those reads say why.
        if let Some(slot) = pool.slot().await {
            drop(pool.clone().add(this.shared.clone(), slot, this.shared.health.epoch()).await);
        }
        this
    }

    /// Starts a task that must run until the database is dropped. Without the task, calls would wait for ever.
    fn spawn(&self, supervisor: &Supervisor, name: &'static str, task: BoxFuture<'static, ()>) {
        let closing = self.closing.clone();
        supervisor.spawn_outliving(name, async move {
            task.await;
            if closing.is_cancelled() { Ok(()) } else { Err("ended while the store was open: report this as a bug") }
        });
    }

    /// Makes the workers for reads end, as only a bug could.
    #[cfg(test)]
    pub fn end_readers(&self) {
        self.reads.close();
    }

    pub fn store_id(&self) -> &str {
        &self.shared.store_id
    }

    pub fn outage(&self) -> Option<String> {
        let outage = self.shared.health.outage().filter(|outage| outage.wait_until <= Instant::now());
        outage.map(|outage| outage.cause.detail)
    }

    /// See [`Records::stalled`](crate::Records::stalled).
    pub async fn stalled(&self) -> Millis {
        let Shared { health, metrics, .. } = &*self.shared;
        if health.stalled().await {
            metrics.stalls.inc();
        }
        health.pulse.last_answer()
    }

    pub fn status(&self) -> watch::Receiver<PostgresStatus> {
        self.status.clone()
    }

    pub fn copy_state(&self) -> watch::Receiver<Option<(CopyInUse, LastUse)>> {
        self.shared.copy_state.subscribe()
    }

    pub fn unchanged_since(&self) -> Option<Instant> {
        self.shared.digest.lock().map(|(_, at)| at).filter(|_| self.shared.health.outage().is_none())
    }

    pub fn is_restored(&self) -> bool {
        self.shared.is_restored
    }

    pub fn set_neighbours(&self, neighbours: Neighbours) {
        self.shared.neighbours.send_if_modified(|known| std::mem::replace(known, neighbours) != *known);
    }

    pub async fn other_primary(&self) -> Option<String> {
        self.rivals.lock().await.find(&self.shared).await.map(|endpoint| endpoint.to_string())
    }

    pub fn read<R: Request>(&self, request: R) -> Answer<R::Answer> {
        self.ask(&self.reads, Access::Read, request)
    }

    /// The write joins its lane at once, and stays if the future is dropped. The answer comes when it is durable.
    pub fn write<R: Request>(&self, lane: Lane, request: R) -> Answer<R::Answer> {
        let others = self.lanes.len() - 1;
        let index = match lane {
            Lane::Of(MailboxKey([a, b, ..])) if others > 0 => 1 + usize::from(u16::from_be_bytes([a, b])) % others,
            Lane::Any if others > 0 => rand::random_range(1..=others),
            Lane::Records | Lane::Of(_) | Lane::Any => 0,
        };
        self.ask(&self.lanes[index], Access::Write, request)
    }

    fn ask<R: Request>(&self, queue: &Queue, access: Access, request: R) -> Answer<R::Answer> {
        let queued = self.shared.health.admit(access).and_then(|()| queue.push(request));
        let answer = queued.inspect_err(|failure| self.shared.count_failure(failure, 1));
        Box::pin(async move { Ok(answer?.await.map_err(|_| StoreError::Stopped)??) })
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.closing.cancel();
        self.lanes.iter().chain([&self.reads]).for_each(|queue| queue.close());
    }
}

impl Shared {
    /// Opens a connection to the copy of the store that the monitor has chosen.
    async fn connect(&self) -> Result<Connection, Failure> {
        let check = |connection| async move {
            let own = self.copy.lock().0.clone();
            let found = self.target.look(&connection, Some(&own)).await.map_err(|failure| failure.detail)?;
            match found.store_id == self.store_id && found.instance.is(&own) {
                true => Ok(connection),
                false => Err("the server has restarted, or has another copy of the store".to_owned()),
            }
        };
        Ok(self.target.connector.connect_if(check).await?)
    }

    fn count_failure(&self, failure: &Failure, calls: usize) {
        self.health.note_failure();
        self.metrics.failures.get_or_create(&Reason { reason: failure.kind.reason() }).inc_by(calls as u64);
    }
}
