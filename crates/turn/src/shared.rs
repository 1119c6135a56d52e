//! The state that all workers of a node share.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use waystation_cluster::view::View;
use waystation_config::Secret;
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::{DirectionLabel, Metrics};
use waystation_observe::refusals::Refusal as _;
use waystation_security::admission::{Admission, AdmissionLimits};
use waystation_security::blocklist::Blocklist;
use waystation_security::limiter::{DigestKey, KeyedLimiter};

use super::addresses::Addresses;
use super::family::Family;
use super::interfaces::{self, OwnIps};
use super::look_ups::Question;
use super::nodes::{Nodes, Windows};
use super::nonce::Nonces;
use super::own_clients::OwnClients;
use super::ports::{Ports, Reservations};
use super::quota::AllocationQuota;
use super::refusal::{DropReason, TurnRefusal};
use super::settings::{NodeCertificates, TurnSettings};

/// Time after a change of the cluster in which other nodes may have clients that this one cannot find: a node that has
/// gone may only be paused, and nodes return to the view one by one.
const SETTLING_TIME: Duration = Duration::from_secs(10);

pub struct Shared {
    pub settings: TurnSettings,
    /// Signs the credentials of nodes that have not replaced their secret yet, or have done so before this one.
    pub secondary_secret: OnceLock<Secret>,
    /// The certificates of the node's TLS port for all clients, once it has loaded them.
    pub node_certificates: OnceLock<NodeCertificates>,
    /// The blocks of operators, once the node has read them.
    pub blocklist: OnceLock<Arc<Blocklist>>,
    pub quota: AllocationQuota,
    /// The ports of IPv4 and IPv6.
    pub ports: [Ports; 2],
    pub reservations: Reservations,
    pub nonces: Nonces,
    /// Limits TCP and TLS connections by address.
    pub admission: Admission,
    /// Limits responses to unauthenticated requests over UDP, by groups of addresses.
    pub unauthenticated: KeyedLimiter<DigestKey>,
    /// Assigns addresses to these groups. It is random, so that nobody can choose an address in another client's group,
    /// and use up its budget.
    address_hasher: RandomState,
    pub metrics: Arc<Metrics>,
    /// The counters of datagrams on the link. They are looked up once, because every datagram counts there.
    pub sent_to_nodes: Counter,
    pub received_from_nodes: Counter,
    warnings: Mutex<LogLimiter>,
    /// The worker of each port by address family, counted from 1; 0 if the port is free.
    workers: [Vec<AtomicU16>; 2],
    /// Allocations of each worker that are in use.
    in_use: Vec<AtomicUsize>,
    draining: AtomicBool,
    pub addresses: ArcSwap<Addresses>,
    /// Tells the task that publishes the public addresses of a change.
    pub public_changed: Notify,
    /// The ports of this node's services, once all are open.
    pub own_ports: OnceLock<Vec<u16>>,
    /// The addresses of this machine's interfaces.
    pub own_ips: ArcSwap<OwnIps>,
    pub nodes: ArcSwap<Nodes>,
    pub own_clients: OwnClients,
    /// Takes the questions to other nodes, once this one has joined its cluster.
    pub questions: OnceLock<mpsc::Sender<Question>>,
    /// The time until which other nodes may have clients that this one does not know, by the monotonic clock, in
    /// milliseconds.
    clients_unknown_until: AtomicU64,
    /// The number of the next datagram to another node. Numbers are nonces, so none may be used twice. One counter for
    /// all nodes continues when a node leaves and returns.
    next_number: AtomicU64,
}

impl Shared {
    pub fn new(settings: TurnSettings, metrics: Arc<Metrics>, workers: usize) -> Self {
        let config = &settings.config;
        let tracked_addresses = settings.tracked_addresses;
        let on_link = |direction| metrics.turn.link_datagrams.get_or_create(&DirectionLabel { direction }).clone();
        Self {
            quota: AllocationQuota::new(config.clone()),
            ports: [(); 2].map(|()| Ports::new(&config.ports)),
            reservations: Reservations::default(),
            blocklist: OnceLock::new(),
            secondary_secret: OnceLock::new(),
            node_certificates: OnceLock::new(),
            nonces: Nonces::new(&settings.nonce_key),
            admission: Admission::new(AdmissionLimits {
                connections: config.allocations,
                connections_per_address: config.address_allocations,
                requests_per_minute: config.address_rate,
                tracked_addresses,
            }),
            unauthenticated: KeyedLimiter::per_minute(config.address_rate, tracked_addresses),
            address_hasher: RandomState::new(),
            sent_to_nodes: on_link("to_node"),
            received_from_nodes: on_link("from_node"),
            warnings: Mutex::new(LogLimiter::once_a_minute()),
            metrics,
            workers: [(); 2].map(|()| config.ports.clone().map(|_| AtomicU16::new(0)).collect()),
            in_use: (0..workers).map(|_| AtomicUsize::new(0)).collect(),
            draining: AtomicBool::new(false),
            addresses: ArcSwap::from_pointee(Addresses::default().next(settings.public, &settings, |_| false)),
            public_changed: Notify::new(),
            own_ports: OnceLock::new(),
            own_ips: ArcSwap::default(),
            nodes: ArcSwap::default(),
            own_clients: OwnClients::default(),
            questions: OnceLock::new(),
            clients_unknown_until: AtomicU64::new(0),
            next_number: AtomicU64::new(1),
            settings,
        }
    }

    pub fn public(&self) -> [Option<IpAddr>; 2] {
        self.addresses.load().public
    }

    pub fn set_public(&self, ips: [Option<IpAddr>; 2]) {
        self.addresses.rcu(|old| old.next(ips, &self.settings, |ip| self.has_ip(ip)));
        self.public_changed.notify_one();
    }

    /// Whether this machine has an address. Those that are only routed to it are on no interface.
    fn has_ip(&self, ip: IpAddr) -> bool {
        self.own_ips.load().contains(&ip) || UdpSocket::bind((ip, 0)).is_ok()
    }

    pub fn drain(&self, draining: bool) {
        self.draining.store(draining, Ordering::Relaxed);
    }

    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    pub fn set_in_use(&self, worker: usize, allocations: usize) {
        if let Some(count) = self.in_use.get(worker) {
            count.store(allocations, Ordering::Relaxed);
        }
    }

    /// Counts a new allocation until the next sweep.
    pub fn add_in_use(&self, worker: usize) {
        if let Some(count) = self.in_use.get(worker) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn in_use(&self) -> usize {
        self.in_use.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// Sets the worker that relays a port; `None`: the port is free.
    pub fn set_worker(&self, family: Family, port: u16, worker: Option<usize>) {
        let number = worker.map_or(0, |worker| u16::try_from(worker + 1).unwrap_or(0));
        if let Some(slot) = self.worker_slot(family, port) {
            slot.store(number, Ordering::Relaxed);
        }
    }

    fn worker_slot(&self, family: Family, port: u16) -> Option<&AtomicU16> {
        self.workers[family].get(usize::from(port.checked_sub(*self.settings.config.ports.start())?))
    }

    /// The ports that a worker relays, beginning at slot `from`. Each comes with the number of the next slot, and its
    /// address family.
    pub fn relayed_by(&self, worker: usize, from: usize) -> impl Iterator<Item = (usize, Family, u16)> {
        let first = *self.settings.config.ports.start();
        let ports = self.workers[Family::V4].len();
        let slots = self.workers.iter().flatten().enumerate().skip(from);
        let own = slots.filter(move |(_, number)| usize::from(number.load(Ordering::Relaxed)) == worker + 1);
        own.map(move |(slot, _)| (slot + 1, Family::ALL[slot / ports], first + (slot % ports) as u16))
    }

    /// Removes expired reservations and full budgets. Must be called every few seconds.
    pub fn sweep(&self, now: Millis) {
        self.reservations.sweep(now);
        self.quota.sweep(now);
    }

    /// Counts and logs a refusal. Its log line names no address, because that of a datagram may be forged.
    pub fn refuse(&self, refusal: TurnRefusal) {
        self.refuse_client(refusal, None);
    }

    /// Counts a refusal of a client that has proven its address, and logs its setting or its cause once a minute.
    pub fn refuse_client(&self, refusal: TurnRefusal, address: Option<AddressKey>) {
        self.metrics.refuse(&self.metrics.turn.refused, &refusal, address);
        let Some(cause) = refusal.cause() else { return };
        let Some(left_out) = self.warnings.lock().pass(cause, Instant::now()) else { return };
        let reason = refusal.label();
        // The other causes occur on every public server, and few of them are the operator's to fix.
        if matches!(refusal, TurnRefusal::Expired | TurnRefusal::LookUps) {
            tracing::warn!(reason, left_out, "refused a TURN client: {cause}");
        } else {
            tracing::info!(reason, left_out, "refused a TURN client: {cause}");
        }
    }

    /// Counts a datagram that is not relayed.
    pub fn drop_datagram(&self, reason: DropReason) {
        self.metrics.refuse(&self.metrics.turn.dropped, &reason, None);
    }

    /// Whether an unauthenticated request over UDP may get a response now. Its address may be forged. With a budget for
    /// each address, a flood of forged ones would use up the memory for budgets, and no new client would get a
    /// response. So all addresses are spread over a fixed number of budgets.
    pub fn may_answer(&self, ip: IpAddr) -> bool {
        let groups = self.settings.tracked_addresses.max(1) as u64;
        let group = self.address_hasher.hash_one(AddressKey::from(ip)) % groups;
        self.unauthenticated.check(DigestKey(u128::from(group).to_be_bytes())).is_ok()
    }

    /// The worker with the relayed address `address`, if it is one of this node.
    pub fn worker_of(&self, address: SocketAddr) -> Option<usize> {
        let family = Family::of(address.ip());
        if self.public()[family] != Some(address.ip()) {
            return None;
        }
        let number = self.worker_slot(family, address.port())?.load(Ordering::Relaxed);
        usize::from(number).checked_sub(1)
    }

    /// Reads the addresses of this machine's interfaces, which may change at any time.
    pub fn read_own_ips(&self) -> nix::Result<()> {
        self.own_ips.store(Arc::new(interfaces::ips()?));
        self.addresses.rcu(|old| old.next(old.public, &self.settings, |ip| self.has_ip(ip)));
        Ok(())
    }

    /// Logs once a minute why a relayed port cannot be opened.
    pub fn log_unopened_relay(&self, error: &io::Error) {
        if let Some(left_out) = self.warnings.lock().pass("relay", Instant::now()) {
            tracing::warn!(%error, left_out, "cannot open ports for TURN allocations");
        }
    }

    /// Follows a change of the cluster. If other nodes cannot reach the link of this one (`has_link`), it does not use
    /// theirs.
    pub fn follow(&self, view: &View, has_link: bool, windows: &mut Windows, now: Millis) {
        let link = self.settings.link.as_ref().filter(|_| has_link);
        let nodes = Nodes::new(view, link, windows);
        if link.is_some() && nodes.turn_nodes != self.nodes.load().turn_nodes {
            self.clients_unknown_until.store(now.plus(SETTLING_TIME).0, Ordering::Relaxed);
        }
        self.nodes.store(Arc::new(nodes));
    }

    /// Queues a question to other nodes. Returns false if there is no room for it.
    pub fn ask(&self, question: Question) -> bool {
        self.questions.get().is_some_and(|questions| questions.try_send(question).is_ok())
    }

    /// Whether this node can find the clients of all others.
    pub fn knows_all_clients(&self, now: Millis) -> bool {
        now.0 >= self.clients_unknown_until.load(Ordering::Relaxed)
    }

    pub fn next_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }
}
