//! `MailboxService`: creates and starts the parts of the service, and passes calls of other modules to them.

mod inspect;
mod moves;

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

use super::access::AccessControl;
use super::connection::{Connections, MailboxProtocol, Post};
use super::context::Context;
use super::local_store::{BELONGINGS, FIRST_SWEEP, LISTING, LargestMailboxes, LargestScan, SWEEP};
use super::offload::{GossipedCapacity, Offload};
use super::parts::Parts;
use super::purges::{self, PurgeError};
use super::push::WebPush;
use super::senders::{AddressInfo, SenderInfo};
use super::server::Server;
use super::session::{SHARDS, Session};
use waystation_cluster::Cluster;
use waystation_cluster::links::AskError;
use waystation_cluster::remote::Remote;
use waystation_config::Config;
use waystation_crypto::noise::Responder;
use waystation_domain::ids::Generation;
use waystation_domain::mailbox::{MailboxKey, SenderKey, Usage};
use waystation_observe::metrics::Metrics;
use waystation_runtime::budget::Budget;
use waystation_runtime::join_phase::JoinPhase;
use waystation_runtime::outbox::Outbox;
use waystation_runtime::rounds::Round;
use waystation_runtime::session_info::{self, PageQuery, SessionInfo};
use waystation_runtime::supervisor::Supervisor;
use waystation_runtime::throttle::Throttle;
use waystation_security::admission::Admission;
use waystation_security::subject::Subject;
use waystation_store::{Mailboxes, Moment, Records, StoreError, UsageCursor};
use waystation_wire::vauchi::extensions::Failure;

/// Dependencies of the service.
pub struct MailboxParts {
    /// Store of the blobs.
    pub store: Arc<dyn Mailboxes>,
    /// Records: known devices, purges, nodes seen and the offload journal.
    pub records: Arc<dyn Records>,
    /// The id by which clients know the store, so that they can tell whether it has their earlier chunks.
    pub store_id: String,
    /// Responder for Noise handshakes.
    pub noise: Responder,
    /// The memory for bytes in transit.
    pub budget: Budget,
    /// The limit on new work.
    pub throttle: Throttle,
    /// The limits on the connections of each address.
    pub admission: Arc<Admission>,
    /// This cluster: links to other nodes, claims and replicated records.
    pub cluster: Cluster,
    /// How full the other nodes have said that they are.
    pub gossiped: GossipedCapacity,
    /// Metrics.
    pub metrics: Arc<Metrics>,
    /// Runs the background tasks.
    pub supervisor: Supervisor,
}

/// The mailbox service of one node; clones share it.
#[derive(Clone)]
pub struct MailboxService {
    inner: Arc<Inner>,
}

struct Inner {
    context: Arc<Context>,
    parts: Parts,
    access: Arc<AccessControl>,
    connections: Arc<Connections>,
    push: Option<Arc<WebPush>>,
    offload: Arc<Offload>,
    server: Arc<Server>,
    largest: Arc<LargestScan>,
    totals: Arc<LargestScan>,
}

impl MailboxService {
    /// Creates the service; [`MailboxService::start`] starts its background tasks.
    #[must_use]
    pub fn new(config: &Config, parts: MailboxParts) -> Self {
        let MailboxParts { budget, throttle, cluster, metrics, supervisor, store_id, .. } = parts;
        let MailboxParts { store, records, noise, admission, gossiped, .. } = parts;
        let context = Context::new(config, budget, throttle, cluster, metrics, supervisor, store_id);
        let parts = Parts::new(context, &store, &records);
        let context = parts.context.clone();
        let access = AccessControl::new(&parts);
        let push = WebPush::new(config, &parts);
        let connections =
            Connections::new(&parts, access.clone(), push.clone(), admission, noise, config.noise.required);
        let offload = Offload::new(&config.federation, &parts, gossiped);
        let server = Server::new(&parts, access.clone(), offload.clone());
        let largest = LargestScan::new(&context, store.clone(), |took| (took * 20).min(Duration::from_secs(60)));
        let totals = LargestScan::new(&context, store, |took| took * 20);
        Self { inner: Arc::new(Inner { context, parts, access, connections, push, offload, server, largest, totals }) }
    }

    /// Starts the background tasks, which run until the node stops, and subscribes to changes of who owns a name.
    /// Web Push waits for the end of `joining` before it creates a key. `previous_run` is the run that has last had
    /// this node's disk, if that is known.
    pub fn start(&self, joining: JoinPhase, previous_run: Option<Generation>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Inner { context, parts, access, connections, push, offload, server, .. } = &*self.inner;
            // The clock may not be set yet: the first sweep compares it.
            parts.store.blobs.set_clock_check(None);
            parts.store.count().await;
            if let Some(run) = previous_run {
                parts
                    .store
                    .resume_belongings(run)
                    .await
                    .unwrap_or_else(|error| context.store_failed(BELONGINGS, &error));
            }
            parts.store.load_regions().await.unwrap_or_else(|error| context.store_failed("regions", &error));
            context.cluster.roll.start(joining.clone(), context.config.ttl, context.config.cleanup_interval);
            server.start();
            let store = parts.store.clone();
            context.run(LISTING, async move { store.keep_listed().await });
            let store = parts.store.clone();
            context.run(BELONGINGS, async move { store.keep_belongings_listed().await });
            let of = parts.clone();
            let recovery = connections.clone();
            let last_stored = parts.store.blobs.last_time().await.ok();
            context.run(SWEEP, async move {
                let interval = of.context.config.cleanup_interval;
                let mut pause = interval.min(FIRST_SWEEP);
                let upkeep = async {
                    loop {
                        of.purges.count().await;
                        recovery.count_proofs().await;
                        tokio::time::sleep(pause).await;
                        pause = interval;
                    }
                };
                tokio::join!(of.store.keep_swept(last_stored), of.acks.sweep_retries(), upkeep);
            });
            context.run("sender census", parts.senders.clone().run());
            offload.start();
            let reports = offload.clone();
            parts.attachments.start(move || reports.reported_uses());
            if let Some(push) = push {
                push.start(joining);
            }
            let (purges, nodes) = (parts.purges.clone(), parts.nodes.clone());
            context.run("mailbox clock", async move { tokio::join!(purges.watch_clock(), nodes.watch_clocks()).0 });
            let purges = parts.purges.clone();
            context.cluster.claims.on_rebound(Arc::new(move |principal, key| purges.owner_changed(principal, key)));
            let recipients = connections.recipients.clone();
            context.cluster.claims.on_rebound(Arc::new(move |principal, key| recipients.owner_changed(principal, key)));
            let access = access.clone();
            context.cluster.claims.on_rebound(Arc::new(move |principal, key| access.owner_changed(principal, key)));
        })
    }

    /// Applies reloaded rates and quotas.
    pub fn reconfigure(&self, config: &Config) {
        let Inner { context, connections, push, .. } = &*self.inner;
        context.terms.store(Arc::new(config.into()));
        connections.rates.reconfigure(config);
        push.iter().for_each(|push| push.reconfigure(config));
    }

    /// Returns the protocol for a connection from `address` that writes to `outbox`.
    #[must_use]
    pub fn protocol(&self, address: IpAddr, subject: Option<Subject>, outbox: Outbox) -> MailboxProtocol {
        MailboxProtocol::new(self.inner.connections.clone(), address, subject, outbox)
    }

    /// Stores a blob that has come by HTTP, and returns the id of its message once it is durable.
    ///
    /// # Errors
    /// The refusal that the sender is told.
    pub async fn post(&self, post: Post) -> Result<String, Failure> {
        self.inner.connections.post(post).await
    }

    /// Says whether this node has lately run with another store, so that sessions may have passed its blobs.
    pub fn set_returned(&self, has_returned: bool) {
        let nodes = &self.inner.parts.nodes;
        if !nodes.has_returned.swap(has_returned, Ordering::Relaxed) && has_returned {
            nodes.look_up_for_all();
        }
    }

    /// Drains the service: each connection is closed once all its requests are answered.
    pub fn drain(&self) {
        self.inner.context.draining.store(true, Ordering::Relaxed);
        self.inner.context.alarm.ring();
    }

    /// Sends the pushes that wait, for a few seconds at most. Only this node knows of them.
    pub fn flush_pushes(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(push) = &self.inner.push {
                push.flush().await;
            }
        })
    }

    /// Has each connection check whether it is blocked.
    pub fn end_blocked(&self) {
        self.inner.context.alarm.wake();
    }

    /// Ends the drain.
    pub fn undrain(&self) {
        self.inner.context.draining.store(false, Ordering::Relaxed);
        self.inner.context.alarm.reset();
    }

    /// Whether the service is draining.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.inner.context.is_draining()
    }

    /// Whether evacuated nodes and federated clusters may move blobs to this node.
    #[must_use]
    pub fn accepts_blobs(&self) -> bool {
        self.inner.context.accepts_blobs()
    }

    /// Deletes the expired blobs now, unless the clock is in doubt.
    pub async fn sweep(&self) {
        self.inner.parts.store.sweeps.refresh(Duration::ZERO, Duration::MAX).await;
    }

    /// Number of blobs in this node's store.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn blobs(&self) -> Result<u64, StoreError> {
        Ok(self.inner.parts.store.blobs.usage().await?.blobs)
    }

    /// Returns what all mailboxes of this node hold, and the storage quota in bytes.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn usage(&self) -> Result<(Usage, u64), StoreError> {
        Ok((self.inner.parts.senders.usage().await?, self.inner.context.quota().total_bytes))
    }

    /// The size of the last blob for which the store had no room.
    #[must_use]
    pub fn refused_bytes(&self) -> u64 {
        self.inner.connections.room.refused_bytes.load(Ordering::Relaxed)
    }

    /// Returns the largest mailboxes of this node by the last scan, which is reused for twenty times as long as it
    /// took, and for a minute at most. After that, or with `anew`, it starts a new scan unless one is running, and
    /// waits for it for up to `timeout`.
    pub async fn largest(&self, anew: bool, timeout: Duration) -> Arc<LargestMailboxes> {
        self.inner.largest.result(anew, timeout).await
    }

    /// Does the same for callers that ask all the time, and so may get a result that is older than a minute.
    pub async fn totals(&self, timeout: Duration) -> Arc<LargestMailboxes> {
        self.inner.totals.result(false, timeout).await
    }

    /// Returns the `most` senders that hold most and those that send most, the heaviest addresses with several senders,
    /// and the census that has counted them.
    pub async fn senders(&self, most: usize) -> (Vec<SenderInfo>, Vec<AddressInfo>, Option<Round>) {
        self.inner.parts.senders.heaviest(most).await
    }

    /// Returns the senders without a token that this node has last seen at the address with this digest.
    #[must_use]
    pub fn senders_at(&self, address: SenderKey) -> Vec<SenderKey> {
        self.inner.parts.senders.seen_at(address)
    }

    /// Deletes some blobs of these senders from this node's store. Returns how much that was, and where to go on.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn purge_sender(
        &self,
        senders: &HashSet<SenderKey>,
        from: UsageCursor,
        dry_run: bool,
    ) -> Result<(Usage, Option<UsageCursor>), StoreError> {
        self.inner.parts.senders.purge_step(senders, from, dry_run).await
    }

    /// Purges a mailbox on all nodes on the operator's behalf, without a check of access. The nodes and regions that
    /// do not answer in time purge it later.
    ///
    /// # Errors
    /// When the purge must be repeated. Some blobs may be deleted by then.
    pub fn purge_everywhere(&self, mailbox: MailboxKey) -> BoxFuture<'_, Result<purges::Erased, PurgeError>> {
        Box::pin(async move { self.inner.parts.purges.purge_for_operator(mailbox).await })
    }

    /// Erases what all regions hold under a name, and under the other names of its `key`.
    ///
    /// # Errors
    /// When the erasure must be repeated.
    pub fn erase<'a>(
        &'a self,
        name: &'a str,
        key: Option<[u8; 32]>,
    ) -> BoxFuture<'a, Result<purges::Erased, PurgeError>> {
        Box::pin(async move { self.inner.parts.purges.erase(name, key).await })
    }

    /// Returns the value of a purge record as another node or cluster must get it: one for each purge that is not void,
    /// with its time by the receiver's clock.
    ///
    /// # Errors
    /// When the receiver does not tell its time, or this node's store fails.
    pub async fn purge_records_for(&self, to: &Remote, value: &Bytes) -> Result<Vec<Bytes>, AskError> {
        self.inner.parts.purges.records_for(to, value).await
    }

    /// Number of parts for [`MailboxService::sessions`].
    #[must_use]
    pub fn session_parts(&self) -> usize {
        SHARDS
    }

    /// Lists sessions of this node.
    #[must_use]
    pub fn sessions(&self, wanted: PageQuery) -> Vec<SessionInfo> {
        let all = self.inner.parts.sessions.in_shard(wanted.part).into_iter();
        wanted
            .select(all.map(|session| (session.number, session)).collect())
            .iter()
            .map(|session| info(session))
            .collect()
    }

    /// Number of sessions that a mailbox has at this node.
    #[must_use]
    pub fn sessions_of(&self, mailbox: &MailboxKey) -> usize {
        self.inner.parts.sessions.of(mailbox).len()
    }

    /// Closes a session; false if no session has this number.
    #[must_use]
    pub fn disconnect(&self, number: u64, cut: bool) -> bool {
        let mut all = self.inner.parts.sessions.all();
        let Some(session) = all.find(|session| session.number == number) else { return false };
        session_info::disconnect(&session.channel.outbox, cut);
        true
    }

    /// The current time, and which blobs have expired by it.
    #[must_use]
    pub fn moment(&self) -> Moment {
        self.inner.context.moment()
    }

    /// The store works again after a failure, in which writes may have succeeded unnoticed.
    pub fn store_recovered(&self) {
        self.inner.parts.delivery.store_recovered();
    }
}

fn info(session: &Session) -> SessionInfo {
    SessionInfo {
        number: session.number,
        name: session.who.client_id.clone(),
        mailbox: session.who.routing_id.clone(),
        address: Some(session.who.address),
        polling: false,
        proven: session.who.key.is_some(),
        sealed: session.channel.is_sealed(),
        since: None,
        idle: Some(session.idle()),
        queued: session.channel.outbox.queued_bytes(),
        relayed: None,
    }
}
