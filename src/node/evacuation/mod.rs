//! Evacuation: hands all that a node keeps to the nodes that stay or, if there are none, to federated clusters.
//!
//! It is complete when no blob is left, and each other *row* (a record, a tombstone or a forwarding entry) is durable in
//! at least one store that stays. Rows are copied and not deleted, and a repeat changes nothing. So there is no journal:
//! after a crash, or when the receivers change, the evacuation begins again.
//!
//! Key bindings go first, so that no stranger can claim a name and read its blobs; the node makes no new ones from then
//! on. Blobs follow. The other rows go at once, and again when sockets and blobs are gone, because both add to them.
//!
//! | file | content |
//! |---|---|
//! | `kinds` | the kinds of rows, and where each goes |
//! | `rows` | reads rows; their form for other clusters |
//! | `send` | finds the receivers, and has them confirm rows |
//! | `receive` | stores the rows of other nodes and clusters |

mod kinds;
mod receive;
mod rows;
mod send;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, RwLock};
use tokio::time::Instant;

use super::last_database;
use super::stores::Stores;
use kinds::{BINDINGS, Kind, Placement, Rule};
use rows::Cursor;
use send::{Target, does_store_stay};
use waystation_cluster::Cluster;
use waystation_cluster::proto::StoredRecord;
use waystation_cluster::proto::row::Row;
use waystation_mailbox::MailboxService;
use waystation_observe::log_limiter::LogLimiter;
use waystation_platform::directory::Directory;
use waystation_runtime::drain_state::{DrainState, Phase};
use waystation_store::{Record, RecordKind, Records, StoreError};

/// Delay before the node tries again to hand over the rest.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// If nothing is accepted for this long, the rest stays on this node. It is longer than the pause before a full or
/// unreachable node or cluster is asked again.
const STALL_TIMEOUT: Duration = Duration::from_secs(12);

/// Time for which a node that has just started may be missing in the view. Federated clusters get nothing before.
const JOIN_MARGIN: Duration = Duration::from_secs(2);

/// A node's part in evacuations: its own, and those of others.
pub struct Evacuation {
    cluster: Cluster,
    mailbox: MailboxService,
    stores: Stores,
    drain: DrainState,
    data_dir: Directory,
    /// Is read while rows of others are stored, so that an evacuation of this node can wait for them.
    storing: RwLock<()>,
    /// Keeps this node from binding names, from its evacuation until it is back in service.
    no_new_bindings: Mutex<Option<OwnedSemaphorePermit>>,
    log: Mutex<LogLimiter>,
}

/// How far the rows of a kind have been handed over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Some rows are in no other store, or could not be read.
    Open,
    /// Each row was confirmed, but a receiver that should have some has failed.
    Confirmed,
    /// All receivers have confirmed their rows.
    Placed,
}

/// The last pass over each kind with the present receivers: its result, and whether no rows could be added after it.
type Passes = BTreeMap<Kind, (Stage, bool)>;

impl Evacuation {
    /// Begins to accept the rows of other nodes and clusters.
    pub fn start(
        cluster: &Cluster,
        mailbox: &MailboxService,
        stores: &Stores,
        drain: &DrainState,
        data_dir: &Directory,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            cluster: cluster.clone(),
            mailbox: mailbox.clone(),
            stores: stores.clone(),
            drain: drain.clone(),
            data_dir: data_dir.clone(),
            storing: RwLock::new(()),
            no_new_bindings: Mutex::default(),
            log: Mutex::new(LogLimiter::once_a_minute()),
        });
        cluster.services.rows.fill(this.clone());
        this
    }

    /// Lets the node bind names again, and ties it to its database again, because its drain was undone.
    pub async fn undo(&self) {
        self.no_new_bindings.lock().take();
        if let Some(database) = &self.stores.database {
            last_database::save(database, self.data_dir.clone()).await;
        }
    }

    /// Hands everything over. Returns once `is_closed` says that clients can store no more, and nothing is left or
    /// nobody accepts the rest.
    pub async fn run(&self, is_closed: impl Fn() -> bool + Sync) {
        self.mailbox.merged().await;
        let begun = Instant::now();
        self.prepare().await;
        let mut targets = Vec::new();
        let mut passes = Passes::new();
        let mut least = u64::MAX;
        let mut last_progress = Instant::now();
        loop {
            let mut present = self.nodes_in_service();
            // A node that is missing may only be cut off. It would never learn that this one has left nothing behind.
            let may_be_last =
                self.mailbox.staying_nodes().load(Ordering::Relaxed) == 0 && self.cluster.roll.now().absent.is_empty();
            if present.is_empty() && may_be_last && begun.elapsed() >= JOIN_MARGIN {
                present = self.clusters_in_service();
            }
            if present != targets {
                (targets, passes, least) = (present, Passes::new(), u64::MAX);
            }
            let is_closed = is_closed();
            let stage = self.round(&targets, &mut passes, is_closed).await;
            let left = self.drain.now().left();
            if left < least {
                (least, last_progress) = (left, Instant::now());
            }
            if is_closed && (stage == Stage::Placed || last_progress.elapsed() >= STALL_TIMEOUT) {
                return self.end(stage, targets).await;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Waits for writes that a pass could miss, and counts what there is to hand over.
    async fn prepare(&self) {
        drop(self.storing.write().await);
        if self.no_new_bindings.lock().is_none() {
            let permit = self.cluster.claims.stop_binding().await;
            *self.no_new_bindings.lock() = permit;
        }
        if does_store_stay(&self.nodes_in_service()) {
            return;
        }
        self.blobs(&[], false).await;
        for kind in Kind::all() {
            self.hand_over(kind, &[]).await;
        }
    }

    async fn end(&self, stage: Stage, targets: Vec<Target>) {
        if stage == Stage::Open {
            let left = self.drain.now();
            let store = self.cluster.is_store_shared();
            for missing in self.cluster.roll.now().absent.keys().filter(|_| targets.is_empty()) {
                tracing::warn!(%missing, "this node is not the last of its cluster: start the other, or dismiss it");
            }
            return tracing::warn!(
                left = left.blobs,
                records = ?left.records,
                "no other node or cluster accepts the rest of the blobs and records: they stay in {}",
                if store { "the database" } else { "RELAY_DATA_DIR" }
            );
        }
        if self.cluster.is_store_shared() {
            self.retire_database(targets).await;
            last_database::release(self.data_dir.clone()).await;
        }
        self.drain.set_evacuated();
        tracing::info!("moved all blobs to other nodes or clusters, which have confirmed all records too");
    }

    /// Tells the other stores not to miss this database, unless another node keeps it in service.
    async fn retire_database(&self, mut targets: Vec<Target>) {
        if !does_store_stay(&targets) {
            let (key, Record { value, expires }) = self.cluster.roll.seen.evacuated_record();
            let row = Row::Record(StoredRecord { key, value, expires_ms: expires.map(|at| at.0) });
            targets.retain(|target| !target.is_cluster());
            self.deliver(vec![row], Placement::Everywhere, &mut targets).await;
        }
    }

    /// Offers everything once that the targets may lack. Returns the stage of the kind that is furthest behind.
    async fn round(&self, targets: &[Target], passes: &mut Passes, is_closed: bool) -> Stage {
        let bindings = self.pass(BINDINGS, targets, passes, true).await;
        // Blobs do not wait for the bindings of a damaged disk, which will never move.
        let is_hopeless = bindings.is_none() && !self.cluster.is_store_shared();
        let may_move = !targets.is_empty() && (bindings > Some(Stage::Open) || is_hopeless);
        let blobs = self.blobs(targets, may_move).await;
        let mut stage = blobs.min(bindings.unwrap_or(Stage::Open));
        for kind in Kind::all().filter(|kind| *kind != BINDINGS) {
            // A node refuses the blobs of an offer that it knows.
            if kind != Kind::Records(RecordKind::Offer) || blobs == Stage::Placed {
                let is_last = is_closed && blobs == Stage::Placed;
                stage = stage.min(self.pass(kind, targets, passes, is_last).await.unwrap_or(Stage::Open));
            }
        }
        stage
    }

    /// Hands the rows of a kind over, unless an earlier pass has. `is_last`: no more rows will be added.
    async fn pass(&self, kind: Kind, targets: &[Target], passes: &mut Passes, is_last: bool) -> Option<Stage> {
        if passes.get(&kind).is_some_and(|(stage, was_last)| *stage == Stage::Placed && (*was_last || !is_last)) {
            return Some(Stage::Placed);
        }
        let stage = self.hand_over(kind, targets).await;
        passes.insert(kind, (stage.unwrap_or(Stage::Open), is_last));
        stage
    }

    /// Offers all rows of a kind, and reports how many are left. Returns `None` if the store fails.
    async fn hand_over(&self, kind: Kind, targets: &[Target]) -> Option<Stage> {
        let Some(rule) = kind.rule() else { return Some(Stage::Placed) };
        let result = match does_store_stay(targets) && !kind.is_table() {
            true => Ok((0, Stage::Placed)),
            false => self.offer_all(kind, rule, targets.to_vec()).await,
        };
        let (left, stage) = result.inspect_err(|error| self.log_store(rule.name, error)).ok()?;
        self.drain.set_records(rule.name, left);
        Some(stage)
    }

    async fn offer_all(&self, kind: Kind, rule: Rule, mut targets: Vec<Target>) -> Result<(u64, Stage), StoreError> {
        let is_crossing = targets.iter().any(Target::is_cluster);
        let mut cursor = Cursor::default();
        let receivers = targets.len();
        let mut left = 0;
        let mut unconfirmed = self.drain.now().records.get(rule.name).copied().unwrap_or(0);
        while let Some(mut page) = self.next_rows(kind, &mut cursor).await? {
            if is_crossing {
                page = page.into_iter().filter_map(rows::crossing).collect();
            }
            let offered = page.len() as u64;
            let refused = self.deliver(page, rule.placement, &mut targets).await;
            (left, unconfirmed) = (left + refused, unconfirmed.saturating_sub(offered - refused));
            self.drain.set_records(rule.name, unconfirmed.max(left));
            // A count without receivers never waits otherwise.
            tokio::task::yield_now().await;
        }
        let stage = match left {
            0 if targets.len() == receivers => Stage::Placed,
            0 => Stage::Confirmed,
            _ => Stage::Open,
        };
        Ok((left, stage))
    }

    /// Offers all blobs if they `may_move`, and reports how many are left.
    async fn blobs(&self, targets: &[Target], may_move: bool) -> Stage {
        let left = match may_move {
            _ if does_store_stay(targets) => Ok(0),
            true => self.mailbox.evacuate(|left| self.drain.set_blobs(left)).await,
            false => self.mailbox.count_for_evacuation().await,
        };
        let Ok(left) = left.inspect_err(|error| self.log_store("blobs", error)) else {
            self.drain.set_uncounted();
            return Stage::Open;
        };
        self.drain.set_blobs(left);
        if left == 0 { Stage::Placed } else { Stage::Open }
    }

    fn is_in_service(&self) -> bool {
        self.drain.now().phase == Phase::Serving
    }

    fn records_of(&self, kind: Kind) -> &dyn Records {
        if kind.is_table() { &*self.stores.own_records } else { &*self.stores.records }
    }

    fn log_store(&self, rows: &'static str, error: &StoreError) {
        if let Some(left_out) = self.log.lock().pass(rows, Instant::now()) {
            tracing::error!(%error, left_out, "could not move {rows} away, because the store fails: trying again");
        }
    }
}
