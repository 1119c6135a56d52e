//! Keeps the [ledger](super::ledger) up to date, reports lost nodes and lost data as problems, and lets operators
//! dismiss them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{mpsc, oneshot, watch};

use super::arrivals::Arrivals;
use super::last_nodes::LastUsers;
use super::ledger::{Ledger, Live, LiveRun, Statement, StoreReport, Topic};
use super::ledger_file::LedgerFile;
use super::stamp::Stamped;
use crate::node::load::{REPORT_INTERVAL, gauge};
use crate::node::stores::Stores;
use waystation_admin::{DismissError, Dismissals, Dismissed};
use waystation_cluster::membership::Membership;
use waystation_cluster::roll::{Expected, RollCall};
use waystation_config::Config;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{Generation, NodeId, NodeRun};
use waystation_mailbox::MailboxService;
use waystation_observe::log_limiter;
use waystation_observe::metrics::Metrics;
use waystation_observe::problems::{Kind, Problem, drained};
use waystation_platform::time;
use waystation_runtime::drain_state::{DrainState, Phase};
use waystation_runtime::join_phase::JoinPhase;
use waystation_runtime::supervisor::Supervisor;
use waystation_store::data_dir::KNOWN_STORES;
use waystation_store::{Opening, Records, RocksStore};

/// Timeout for the store to forget a dismissed node. The next round tries again.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for saving the note of arrivals before a backup. Without the note, a restore may report a loss too many.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Most requests that wait. Further callers wait for room.
const QUEUED_REQUESTS: usize = 16;

enum Request {
    Dismiss(NodeId, oneshot::Sender<Result<Dismissed, DismissError>>),
    NoteArrivals(oneshot::Sender<()>),
}

/// The parts of the node that the task uses.
pub struct LossParts {
    pub roll: Arc<RollCall>,
    pub membership: Membership,
    pub mailbox: MailboxService,
    pub drain: DrainState,
    pub joining: JoinPhase,
    pub metrics: Arc<Metrics>,
    pub supervisor: Supervisor,
}

/// The task that owns the ledger.
pub struct LossReport {
    ledger: Ledger,
    file: LedgerFile,
    /// The heading of the file, with the cluster id. A data directory that joins another cluster must not report the
    /// nodes of its former cluster as lost.
    cluster: String,
    /// `None` if the store could not be stamped.
    statement: Option<Statement>,
    /// `None` unless the node keeps its blobs on its disk.
    arrivals: Option<Arrivals>,
    published: String,
    /// Whether the store's report of damage is in the ledger, but perhaps not in the file yet. The store keeps the
    /// report until it is.
    has_unsaved_damage: bool,
    /// The losses that have been logged, so that each is logged once.
    logged: BTreeMap<(Topic, NodeId), Millis>,
    /// The dismissed nodes for which this node's store keeps no more tombstones.
    forgotten: BTreeSet<NodeId>,
    dismissed: watch::Sender<BTreeSet<NodeId>>,
    last_users: LastUsers,
    requests: mpsc::Receiver<Request>,
    disk: Option<Arc<RocksStore>>,
    roll: Arc<RollCall>,
    membership: Membership,
    mailbox: MailboxService,
    drain: DrainState,
    joining: JoinPhase,
    metrics: Arc<Metrics>,
}

/// Passes requests from the admin port to the task.
struct Handle {
    requests: mpsc::Sender<Request>,
    dismissed: watch::Receiver<BTreeSet<NodeId>>,
}

impl LossReport {
    /// Reads the ledger in the data directory, and starts the task.
    pub fn start(config: &Config, parts: LossParts, stores: &Stores, stamped: Option<Stamped>) -> Arc<dyn Dismissals> {
        let LossParts { roll, membership, mailbox, drain, joining, metrics, supervisor } = parts;
        let file = LedgerFile::open(stores.folder.as_ref().map(|_| config.data_dir.clone()));
        let cluster = format!("cluster {}", config.cluster.cluster_id);
        let mut ledger = Ledger::new(config.mailbox.ttl);
        if file.text().lines().next() == Some(&cluster) {
            ledger.merge_text(file.text(), time::now());
        }
        // An earlier release keeps no ledger, so the file has missed any evacuation while that release ran.
        if stores.disk.as_ref().is_some_and(|disk| disk.opening() == Opening::UsedByEarlierRelease) {
            ledger.forget_pending();
        }
        if let Some((name, run)) = stamped.as_ref().and_then(|stamped| stamped.former_name.clone()) {
            ledger.add_renamed(name, run, time::now());
        }
        let (sender, requests) = mpsc::channel(QUEUED_REQUESTS);
        let mut this = Self {
            ledger,
            file,
            cluster,
            statement: stamped.map(|stamped| stamped.statement),
            arrivals: None,
            published: String::new(),
            has_unsaved_damage: false,
            logged: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            dismissed: watch::Sender::default(),
            last_users: LastUsers::default(),
            requests,
            disk: stores.disk.clone(),
            roll,
            membership,
            mailbox,
            drain,
            joining,
            metrics,
        };
        // The task first reads the store, which may be slow, and no client must be served without the ledger.
        let live = this.read_gossip();
        this.tell_roll_call(&live, time::now());
        let handle = Handle { requests: sender, dismissed: this.dismissed.subscribe() };
        let is_on_disk = stores.folder.is_some() && stores.database.is_none();
        supervisor.spawn_until_stopped("loss report", this.run(is_on_disk.then(|| stores.records.clone())));
        Arc::new(handle)
    }

    async fn run(mut self, on_disk: Option<Arc<dyn Records>>) {
        let mut unread = on_disk.zip(self.statement);
        let mut view = self.membership.watch();
        let mut drain = self.drain.watch();
        loop {
            let is_joining = !self.joining.has_ended();
            let was_evacuated = drain.borrow().is_evacuated;
            // The store that a restore has replaced may still have the blobs that the backup lacks.
            if let Some((disk, statement)) = unread.take_if(|_| !self.mailbox.is_merging()) {
                self.arrivals = Some(Arrivals::read(disk, statement).await);
            }
            self.note_arrivals(STORE_TIMEOUT).await;
            view.mark_unchanged();
            let live = self.read_gossip();
            if let Err(error) = self.publish(&live).await
                && let Some(left_out) = log_limiter::once_a_minute(KNOWN_STORES)
            {
                tracing::warn!(%error, left_out, "cannot write {KNOWN_STORES} in the data directory: check the disk");
            }
            let request = tokio::select! {
                Some(request) = self.requests.recv() => request,
                // A node that leaves is recorded at once, because this one may be the next to stop.
                Ok(()) = view.changed() => continue,
                true = async { drain.wait_for(|now| now.is_evacuated != was_evacuated).await.is_ok() } => continue,
                () = self.joining.ended(), if is_joining => continue,
                () = time::next_tick(REPORT_INTERVAL) => continue,
            };
            // The caller may have disconnected.
            match request {
                Request::Dismiss(node, answer) => drop(answer.send(self.dismiss(&node).await)),
                Request::NoteArrivals(done) => {
                    self.arrivals.iter_mut().for_each(Arrivals::prepare_backup);
                    self.note_arrivals(BACKUP_TIMEOUT).await;
                    let _ = done.send(());
                }
            }
        }
    }

    async fn note_arrivals(&mut self, timeout: Duration) {
        if let Some(arrivals) = &mut self.arrivals {
            let _ = tokio::time::timeout(timeout, arrivals.update(self.mailbox.arrived_blobs())).await;
        }
    }

    /// Brings the ledger up to date. Returns the live runs.
    fn read_gossip(&mut self) -> Live {
        let waystation_store::Moment { now, horizon } = self.mailbox.moment();
        self.ledger.set_blob_lifetime(now.since(horizon));
        let mut live = Live::new();
        for published in self.membership.published_stores() {
            let report = match published.run == *self.membership.me() {
                true => self.own_statement().map_or(StoreReport::NotYet, StoreReport::Stated),
                false => {
                    self.ledger.merge_text(&published.text, now);
                    StoreReport::read(&published.text)
                }
            };
            let run = LiveRun { run: published.run.generation.0, shares_store: published.is_shared, report };
            live.insert(published.run.node, run);
        }
        self.ledger.observe(&live, &self.membership.absent_runs(), now);
        for (to, at) in self.mailbox.take_arrivals_elsewhere() {
            self.ledger.add_arrival(to.node, to.generation.0, at);
        }
        if let Some(damage) = self.disk.as_ref().and_then(|disk| disk.damage()).filter(|_| !self.has_unsaved_damage) {
            tracing::error!(damage, "the store has damaged files, and has lost changes that were acknowledged");
            self.ledger.add_damage(self.membership.me().node.clone(), now);
            self.has_unsaved_damage = true;
        }
        // Until the node has met the others, its ledger may be out of date.
        if self.joining.has_ended() {
            self.ledger.judge(&live, now);
        }
        live
    }

    fn own_statement(&self) -> Option<Statement> {
        let drain = self.drain.now();
        let is_evacuated = drain.is_evacuated && !matches!(drain.phase, Phase::Serving | Phase::Returning);
        let statement = Statement { is_evacuated, ..self.statement? };
        Some(self.arrivals.as_ref().map_or(statement, |arrivals| arrivals.add_to(statement)))
    }

    /// Publishes the ledger to the list of problems, the other nodes, the disk and the roll call.
    async fn publish(&mut self, live: &Live) -> io::Result<()> {
        self.tell_roll_call(live, time::now());
        let mut text = self.own_statement().map(Statement::heading).unwrap_or_default();
        if self.joining.has_ended() {
            self.report(live, time::now());
            text = self.ledger.to_gossip(&text, live);
        }
        let text = text.trim_end();
        if text != self.published {
            self.membership.publish_stores(text).await;
            text.clone_into(&mut self.published);
        }
        let saved = self.file.save(self.ledger.to_file(&self.cluster)).await;
        if let Some(disk) = &self.disk {
            if saved.is_ok() && std::mem::take(&mut self.has_unsaved_damage) {
                disk.forget_damage();
            }
            // After a timeout, the store still renews the mark in the background.
            let _ = tokio::time::timeout(STORE_TIMEOUT, disk.mark_synced()).await;
        }
        self.forget_dismissed().await;
        saved
    }

    fn tell_roll_call(&self, live: &Live, now: Millis) {
        let me = &self.membership.me().node;
        let mut with_losses = self.ledger.nodes_in_doubt(live);
        if self.ledger.awaits_own_past(me, &self.membership.own_runs(), live, now) {
            with_losses.insert(me.clone());
        }
        let runs = live.iter().map(|(node, live)| NodeRun { node: node.clone(), generation: Generation(live.run) });
        self.roll.expect(Expected { nodes: self.ledger.nodes_with_data(live, now), with_losses, runs: runs.collect() });
        self.mailbox.set_returned(self.ledger.has_returned(me, live, now));
    }

    fn report(&mut self, live: &Live, now: Millis) {
        let problems = &self.metrics.problems;
        let drained_nodes = self.ledger.drained_nodes(live);
        let lost = self.ledger.lost_nodes(live, now).into_iter().map(|(node, has_blobs)| {
            let has_drained = drained_nodes.contains(&node);
            (node.to_string(), if has_drained { drained::of_node(&node) } else { describe_lost(&node, has_blobs) })
        });
        let databases = self.last_users.describe(&self.roll.seen, &self.membership);
        problems.replace(Kind::NodeLost, lost.chain(databases));
        self.dismissed.send_replace(self.ledger.dismissed_nodes(live));

        let found = self.ledger.losses();
        let mut losses = Vec::new();
        for (loss @ (topic, node), since) in &found {
            let (kind, detail) = describe_loss(*topic, node);
            if self.logged.get(loss) != Some(since) {
                tracing::error!(problem = kind.name(), "{detail}. {}", kind.advice());
            }
            losses.push(Problem { kind: kind.name().to_owned(), subject: node.to_string(), detail, since_ms: since.0 });
        }
        for kind in [Kind::DataLost, Kind::DataDamaged] {
            let listed = losses.iter().filter(|loss| loss.kind == kind.name());
            problems.replace(kind, listed.map(|loss| (loss.subject.clone(), loss.detail.clone())));
        }
        self.metrics.node.data_losses.set(gauge(losses.len() as u64));
        problems.set_losses(losses);
        self.logged = found;
    }

    /// Has the roll call forget the stores of dismissed nodes, so that no more tombstones are kept for them.
    async fn forget_dismissed(&mut self) {
        let dismissed = self.dismissed.borrow().clone();
        self.forgotten.retain(|node| dismissed.contains(node));
        for node in &dismissed - &self.forgotten {
            match tokio::time::timeout(STORE_TIMEOUT, self.roll.seen.forget(&(&node).into())).await {
                Ok(Ok(())) => self.forgotten.insert(node),
                // A failing store is reported elsewhere, and the next round tries again.
                Ok(Err(_)) | Err(_) => return,
            };
        }
    }

    /// Gives up the data of an absent node or database, or the losses of a live node, and saves that decision.
    async fn dismiss(&mut self, node: &NodeId) -> Result<Dismissed, DismissError> {
        if !self.joining.has_ended() {
            return Err(DismissError::NotJoined);
        }
        let live = self.read_gossip();
        if self.roll.seen.absent_databases().contains(&node.into()) {
            self.ledger.add_database(node.clone(), time::now());
            self.forgotten.remove(node);
        }
        self.ledger.dismiss(node, &live, time::now())?;
        self.publish(&live).await.map_err(|error| DismissError::NotSaved(error.to_string()))?;
        Ok(if live.contains_key(node) { Dismissed::Losses } else { Dismissed::Node })
    }
}

#[async_trait]
impl Dismissals for Handle {
    async fn dismiss(&self, node: NodeId) -> Result<Dismissed, DismissError> {
        let (answer, answered) = oneshot::channel();
        self.requests.send(Request::Dismiss(node, answer)).await.map_err(|_| DismissError::NotJoined)?;
        answered.await.map_err(|_| DismissError::NotJoined)?
    }

    fn dismissed(&self) -> Vec<String> {
        self.dismissed.borrow().iter().map(NodeId::to_string).collect()
    }

    async fn note_arrivals(&self) {
        let (done, noted) = oneshot::channel();
        // Both fail only if the node is stopping.
        let _ = self.requests.send(Request::NoteArrivals(done)).await;
        let _ = noted.await;
    }
}

fn describe_lost(node: &NodeId, has_blobs: bool) -> String {
    match has_blobs {
        true => format!("node {node} is gone, and the blobs that it held are not delivered"),
        false => format!("node {node} has died; blobs that it stored in its last seconds are not delivered"),
    }
}

fn describe_loss(topic: Topic, node: &NodeId) -> (Kind, String) {
    match topic {
        Topic::Run => (
            Kind::DataLost,
            format!(
                "node {node} has come back with an empty data directory, another one or an older copy; the blobs that \
                 it held are not delivered"
            ),
        ),
        Topic::Moves => (
            Kind::DataLost,
            format!(
                "node {node} was restored from a backup that lacks the blobs which had moved to it since; the backups \
                 of the other nodes have the older ones, see docs/backups.md"
            ),
        ),
        Topic::Damage => (
            Kind::DataDamaged,
            format!("node {node} has found damaged files in its store, and has lost blobs or records; see its log"),
        ),
    }
}
