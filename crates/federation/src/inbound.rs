//! Links from nodes of other clusters, and the quotas of each tenant.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::identity::Names;
use super::proto::frame::Body;
use super::queue::Queue;
use super::read_limits::READ_QUOTA;
use waystation_cluster::federation_api::Caller;
use waystation_cluster::proto::{Done, Reply, reply};
use waystation_cluster::quota::{Limits, Permit, Permits, Tenant};

/// Links. A node has one to each address that it calls and, for a while, those that it has lost.
const LINKS: Limits = Limits { tenant: 64, all: 256 };

/// Connections: a link has up to five. Clusters that spread their pages use some of what their links leave.
const CONNECTIONS: Limits = Limits { tenant: 5 * LINKS.tenant, all: 5 * LINKS.all };

/// Inbound circuits. With the data in flight on each (512 KiB), one tenant uses up to 256 MiB, and all together 512
/// MiB.
const CIRCUITS: Limits = Limits { tenant: 512, all: 1024 };

/// Offload streams. A node uses at most four, and one more for offers whose outcome is unknown.
const OFFERS: Limits = Limits { tenant: 32, all: 64 };

/// Mailbox pages that are being read. One calling node asks for at most half of a tenant's limit.
const PULLS: Limits = Limits { tenant: 256, all: 512 };

/// Bytes of mailbox pages over 1 MiB that are being read or sent. Without room here, a page ends at 1 MiB.
const LARGE_PAGES: Limits = Limits { tenant: 64 << 20, all: 128 << 20 };

/// Requests in progress; any more are refused as busy.
const REQUESTS: Limits = Limits { tenant: 1024, all: 4096 };

/// All inbound links, and what they use.
pub struct Inbound {
    links: Mutex<HashMap<Caller, Arc<Link>>>,
    last: AtomicU64,
    requests: Permits,
    link_permits: Permits,
    /// Quota of connections, which count from the end of their TLS handshake.
    pub connections: Permits,
    /// Quota of offload streams.
    pub offers: Permits,
    /// Quota of mailbox pages that are being read.
    pub pulls: Permits,
    /// Quota of bytes in large pages.
    pub large_pages: Permits,
    /// Quota of circuits.
    pub circuits: Permits,
    /// Quota of bytes in long messages that are being read.
    pub reading: Permits,
}

/// The link from a node of another cluster.
pub struct Link {
    /// The queue of outgoing frames.
    pub queue: Queue,
    /// The tenant whose quotas the link uses.
    pub tenant: Tenant,
    /// The cluster that the caller has named.
    pub names: Names,
    /// A permit for each open request.
    requests: Mutex<Vec<Permit>>,
    _permit: Permit,
}

/// The registration of a link; it ends when this is dropped.
pub struct InboundLink {
    inbound: Arc<Inbound>,
    /// The node at the other end.
    pub caller: Caller,
}

impl Inbound {
    /// No links yet.
    pub fn new() -> Self {
        Self {
            links: Mutex::default(),
            last: AtomicU64::new(0),
            requests: Permits::new(REQUESTS),
            link_permits: Permits::new(LINKS),
            connections: Permits::new(CONNECTIONS),
            offers: Permits::new(OFFERS),
            pulls: Permits::new(PULLS),
            large_pages: Permits::new(LARGE_PAGES),
            circuits: Permits::new(CIRCUITS),
            reading: Permits::new(READ_QUOTA),
        }
    }

    /// Registers a link from the cluster with these names; `None` if the tenant's quota is used up.
    pub fn register(self: &Arc<Self>, tenant: Tenant, names: Names, queue: &Queue) -> Option<InboundLink> {
        let permit = self.link_permits.take(&tenant, 1)?;
        let caller = Caller(self.last.fetch_add(1, Ordering::Relaxed) + 1);
        let link = Link { queue: queue.clone(), tenant, names, requests: Mutex::default(), _permit: permit };
        self.links.lock().insert(caller, Arc::new(link));
        Some(InboundLink { inbound: self.clone(), caller })
    }

    /// Returns a caller's link, unless it has ended.
    pub fn get(&self, caller: Caller) -> Option<Arc<Link>> {
        self.links.lock().get(&caller).cloned()
    }

    /// Counts a request on a link, if `ask` is the number of one; false if the tenant has too many open requests.
    pub fn begin_request(&self, link: &Link, ask: u64) -> bool {
        ask == 0 || self.requests.take(&link.tenant, 1).map(|permit| link.requests.lock().push(permit)).is_some()
    }

    /// Ends a caller's request with this answer. Does nothing if `ask` is zero.
    pub fn reply(&self, caller: Caller, ask: u64, body: reply::Body) {
        if let Some(link) = self.get(caller).filter(|_| ask != 0) {
            link.requests.lock().pop();
            link.reply(ask, body);
        }
    }

    /// Whether there are no links.
    pub fn is_empty(&self) -> bool {
        self.links.lock().is_empty()
    }
}

impl Drop for InboundLink {
    fn drop(&mut self) {
        self.inbound.links.lock().remove(&self.caller);
    }
}

impl Link {
    /// Answers a ping. The reply bypasses the lanes, because the caller measures the round trip with it.
    pub fn pong(&self, ask: u64) {
        let done = Reply { ask, body: Some(reply::Body::Done(Done::default())) };
        let _ = self.queue.push_in(None, 0, Body::Reply(done));
    }

    /// Answers a request. If the answer cannot be sent, the queue counts it, and the request times out.
    pub fn reply(&self, ask: u64, body: reply::Body) {
        let _ = self.queue.push(0, Body::Reply(Reply { ask, body: Some(body) }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_observe::metrics::Metrics;

    #[test]
    fn the_requests_of_a_tenant_are_counted_over_all_its_links() {
        let inbound = Arc::new(Inbound::new());
        let (queue, _batches) = Queue::unlimited(Metrics::new());
        let begin = |host| inbound.register(Tenant::at([10, 0, 0, host].into()), Names::default(), &queue).unwrap();
        let [one, other, other_tenant] = [1, 1, 2].map(begin);
        let ask = |link: &InboundLink, ask| inbound.begin_request(&inbound.get(link.caller).unwrap(), ask);
        let asks = |link: &InboundLink| (1..2000).filter(|number| ask(link, *number)).count();
        let answer = |link: &InboundLink| inbound.reply(link.caller, 1, reply::Body::Failed(String::new()));
        assert_eq!([asks(&one), asks(&other), asks(&other_tenant)], [REQUESTS.tenant, 0, REQUESTS.tenant]);
        answer(&one);
        assert_eq!(asks(&other), 1);
        (0..2).for_each(|_| answer(&other));
        assert_eq!(asks(&other), 1, "an answer too many gives nothing back");
        assert!(ask(&one, 0), "a notification needs no permit");
        drop(one);
        assert_eq!(asks(&other), REQUESTS.tenant - 1);
        assert!(inbound.get(Caller(1)).is_none());
    }
}
