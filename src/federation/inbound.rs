//! Links from nodes of other clusters, and the quotas of each tenant.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::auth::ClusterAuth;
use super::problems::Names;
use super::proto::frame::Body;
use super::queue::Queue;
use super::read_limits::READ_QUOTA;
use crate::cluster::federation_api::Caller;
use crate::cluster::links::LinkRefused;
use crate::cluster::links::accept::ConnectionQuota;
use crate::cluster::proto::{Reply, reply};
use crate::cluster::quota::{Limits, Permit, Permits, Quota, Tenant};
use crate::security::federation_tls::PresentedCertificates;

/// Links. A node has one to each address that it calls and, for a while, those that it has lost.
const LINKS: Limits = Limits { tenant: 8, group: 64, all: 256 };

/// Connections: a link has up to four.
const CONNECTIONS: Limits = Limits { tenant: 4 * LINKS.tenant, group: 4 * LINKS.group, all: 4 * LINKS.all };

/// Inbound circuits. With the data in flight on each (512 KiB), one tenant uses up to 128 MiB, and all together 512
/// MiB.
pub const CIRCUITS: Limits = Limits { tenant: 256, group: 512, all: 1024 };

/// Offload streams. A node uses at most four, and one more for offers whose outcome is unknown.
const OFFERS: Limits = Limits { tenant: 16, group: 32, all: 64 };

/// Mailbox pages that are being read. A node asks for no more than half as many.
const PULLS: Limits = Limits { tenant: 128, group: 256, all: 512 };

/// Requests in progress; any more are refused as busy.
const REQUESTS: Limits = Limits { tenant: 256, group: 1024, all: 4096 };

/// All inbound links, and what they use.
pub struct Inbound {
    links: Mutex<HashMap<Caller, LinkHandle>>,
    /// The cluster of each caller.
    names: Mutex<HashMap<Caller, Names>>,
    last: AtomicU64,
    requests: Arc<Mutex<Quota>>,
    permits: Permits,
    /// Quota of connections.
    pub connections: ConnectionQuota,
    /// Quota of offload streams.
    pub offers: Permits,
    /// Quota of mailbox pages that are being read.
    pub pulls: Permits,
    /// Quota of circuits.
    pub circuits: Permits,
    /// Quota of bytes in long messages that are being read.
    pub reading: Permits,
}

/// A node of another cluster that has called; clones stand for the same link.
#[derive(Clone)]
pub struct LinkHandle {
    /// The queue of outgoing frames.
    pub queue: Queue,
    /// The tenant whose quotas the link uses.
    pub tenant: Tenant,
    open_requests: Arc<OpenRequests>,
}

/// The open requests of a link.
struct OpenRequests {
    count: AtomicUsize,
    tenant: Tenant,
    quota: Arc<Mutex<Quota>>,
}

/// The registration of a link; it ends when this is dropped.
pub struct InboundLink {
    inbound: Arc<Inbound>,
    /// The node at the other end.
    pub caller: Caller,
    _permit: Permit,
}

impl Inbound {
    /// No links yet.
    pub fn new(auth: &ClusterAuth) -> Self {
        let auth = auth.clone();
        let tenant_of = move |address: IpAddr, shown: &PresentedCertificates| auth.connection_tenant(address, shown);
        Self {
            links: Mutex::default(),
            names: Mutex::default(),
            last: AtomicU64::new(0),
            requests: Arc::new(Mutex::new(Quota::new(REQUESTS))),
            permits: Permits::new(LINKS),
            connections: ConnectionQuota::new(CONNECTIONS, Arc::new(tenant_of)),
            offers: Permits::new(OFFERS),
            pulls: Permits::new(PULLS),
            circuits: Permits::new(CIRCUITS),
            reading: Permits::new(READ_QUOTA),
        }
    }

    /// Registers a link; `None` if the tenant's quota is used up.
    pub fn register(self: &Arc<Self>, tenant: &Tenant, queue: &Queue) -> Option<InboundLink> {
        let permit = self.permits.take(tenant, 1)?;
        let caller = Caller(self.last.fetch_add(1, Ordering::Relaxed) + 1);
        let open_requests =
            OpenRequests { count: AtomicUsize::new(0), tenant: tenant.clone(), quota: self.requests.clone() };
        let link = LinkHandle { queue: queue.clone(), tenant: tenant.clone(), open_requests: Arc::new(open_requests) };
        self.links.lock().insert(caller, link);
        Some(InboundLink { inbound: self.clone(), caller, _permit: permit })
    }

    /// Returns a caller's link, unless it has ended.
    pub fn get(&self, caller: Caller) -> Option<LinkHandle> {
        self.links.lock().get(&caller).cloned()
    }

    /// Ends a caller's request with this answer. Does nothing if `ask` is zero.
    pub fn reply(&self, caller: Caller, ask: u64, body: reply::Body) {
        if let Some(link) = self.get(caller).filter(|_| ask != 0) {
            link.end_request();
            // If the answer cannot be sent, the request times out; the queue counts it.
            link.reply(ask, body).unwrap_or_default();
        }
    }

    /// The clusters that have links to this node.
    pub fn caller_names(&self) -> BTreeSet<Names> {
        self.names.lock().values().cloned().collect()
    }

    /// Whether there are no links.
    pub fn is_empty(&self) -> bool {
        self.links.lock().is_empty()
    }
}

impl InboundLink {
    /// Records the cluster that the caller has named.
    pub fn set_names(&self, names: Names) {
        self.inbound.names.lock().insert(self.caller, names);
    }
}

impl Drop for InboundLink {
    fn drop(&mut self) {
        self.inbound.links.lock().remove(&self.caller);
        self.inbound.names.lock().remove(&self.caller);
    }
}

impl LinkHandle {
    /// Counts a request, if `ask` is the number of one; false if the tenant has too many open requests.
    pub fn begin_request(&self, ask: u64) -> bool {
        let is_admitted = ask == 0 || self.open_requests.quota.lock().take(&self.tenant, 1);
        if is_admitted && ask != 0 {
            self.open_requests.count.fetch_add(1, Ordering::AcqRel);
        }
        is_admitted
    }

    /// Ends a request.
    pub fn end_request(&self) {
        let count = &self.open_requests.count;
        let lowered = count.fetch_update(Ordering::AcqRel, Ordering::Acquire, |count| count.checked_sub(1));
        if lowered.is_ok() {
            self.open_requests.quota.lock().give_back(&self.tenant, 1);
        }
    }

    /// Answers a request.
    ///
    /// # Errors
    /// [`LinkRefused`], at once; the queue counts it.
    pub fn reply(&self, ask: u64, body: reply::Body) -> Result<(), LinkRefused> {
        self.queue.push(0, Body::Reply(Reply { ask, body: Some(body) }))
    }
}

impl Drop for OpenRequests {
    fn drop(&mut self) {
        self.quota.lock().give_back(&self.tenant, self.count.load(Ordering::Acquire));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::metrics::Metrics;

    #[test]
    fn the_requests_of_a_tenant_are_counted_over_all_its_links() {
        let inbound = Arc::new(Inbound::new(&ClusterAuth::Nothing));
        let relay = |name: &str| Tenant::Relay(name.parse().unwrap(), IpAddr::from([10, 0, 0, 1]).into());
        let (queue, _batches) = Queue::new(Metrics::new());
        let begin = |name: &str| inbound.register(&relay(name), &queue).unwrap();
        let (one, other, other_tenant) = (begin("a"), begin("a"), begin("b"));
        let handle = |link: &InboundLink| inbound.get(link.caller).unwrap();
        let asks = |link: &InboundLink| (1..=300).filter(|ask| handle(link).begin_request(*ask)).count();
        assert_eq!([asks(&one), asks(&other), asks(&other_tenant)], [256, 0, 256]);
        handle(&one).end_request();
        assert_eq!(asks(&other), 1);
        (0..2).for_each(|_| handle(&other).end_request());
        assert_eq!(asks(&other), 1, "an answer too many gives nothing back");
        assert!(handle(&one).begin_request(0), "a notification needs no permit");
        drop(one);
        assert_eq!(asks(&other), 255);
        assert!(handle(&other_tenant).tenant == relay("b") && inbound.get(Caller(1)).is_none());
    }
}
