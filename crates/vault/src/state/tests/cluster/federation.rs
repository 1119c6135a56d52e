//! Simulates two federated clusters in one thread: every node of each has a link to a node of the other.

use std::collections::BTreeMap;

use crate::frames;
use crate::state::tests::support::handle_frame;
use crate::state::{LookupResult, VaultState};
use waystation_cluster::federation_api::{Caller, ClusterName};
use waystation_cluster::proto::frame::Body;
use waystation_cluster::remote::Remote;
use waystation_domain::ids::RequestId;
use waystation_domain::principal::Liveness;

use super::Cluster;
use super::network::Item;

/// The offset of the made-up node numbers that stand for the other end of links between the clusters.
pub const REMOTE_OFFSET: usize = 1_000;

/// The links between the two clusters.
#[derive(Debug, Default)]
pub struct Federation {
    /// The nodes below this number are one cluster, the others the second one. Zero: there is only one.
    border: usize,
    /// For each node with a link: its number as a caller, and the node that answers it.
    links: BTreeMap<usize, (u64, usize)>,
    next: u64,
}

impl Federation {
    /// Federates the nodes below `border` with the others.
    pub fn new(border: usize) -> Self {
        Self { border, ..Self::default() }
    }

    /// The cluster of a node: 0 or 1.
    pub fn cluster_of(&self, node: usize) -> usize {
        usize::from(node >= self.border)
    }

    fn caller(&self, number: u64) -> Option<usize> {
        self.links.iter().find(|(_, (caller, _))| *caller == number).map(|(node, _)| *node)
    }
}

/// The name by which each cluster knows the other.
fn name() -> ClusterName {
    ClusterName("remote".into())
}

fn caller(number: u64) -> Remote {
    Remote::Caller(Caller(number))
}

impl Cluster {
    /// Creates two linked clusters of `first` and `second` nodes.
    pub fn federated(first: usize, second: usize) -> Self {
        let mut this = Self::new(first + second);
        this.federation = Federation::new(first);
        for (number, host) in &mut this.hosts {
            host.view.retain(|other| this.federation.cluster_of(*other) == this.federation.cluster_of(*number));
            (host.node.alone, host.node.federated) = (host.view.len() == 1, true);
        }
        this.link_clusters();
        this
    }

    /// Links every node without a link to a node of the other cluster.
    pub fn link_clusters(&mut self) {
        for at in self.live() {
            let cluster = self.federation.cluster_of(at);
            let others: Vec<_> =
                self.live().into_iter().filter(|other| self.federation.cluster_of(*other) != cluster).collect();
            if self.federation.border == 0 || others.is_empty() || self.federation.links.contains_key(&at) {
                continue;
            }
            self.federation.next += 1;
            let number = self.federation.next;
            let answers = others[number as usize % others.len()];
            self.federation.links.insert(at, (number, answers));
            self.log.push(format!("{} node {at} is linked to node {answers} as caller {number}", self.clock()));
            self.call(at, VaultState::handle_federation_notice);
        }
    }

    /// Breaks a node's link to the other cluster: frames in transit are lost, and both ends notice.
    pub fn break_federation_link(&mut self, at: usize) {
        let Some((number, answers)) = self.federation.links.remove(&at) else { return };
        self.links.remove(&(at, REMOTE_OFFSET + at));
        self.links.remove(&(REMOTE_OFFSET + at, at));
        self.links_held = false;
        self.agents.stable_since = None;
        self.log.push(format!("{} the link of node {at} to the other cluster breaks", self.clock()));
        self.call(at, |state, context| state.handle_node_lost(&Remote::Cluster(name()), context));
        self.call(answers, |state, context| state.handle_node_lost(&caller(number), context));
    }

    /// Breaks the links of a dead node, and those that it answered.
    pub fn break_links_of(&mut self, dead: usize) {
        let lost = self.federation.links.iter().filter(|(at, (_, answers))| **at == dead || *answers == dead);
        for at in lost.map(|(at, _)| *at).collect::<Vec<_>>() {
            self.break_federation_link(at);
        }
    }

    /// Sends a frame over a link between the clusters.
    pub fn send_to_federation(&mut self, from: usize, to: &Remote, body: Body) -> Result<(), Box<Body>> {
        let link = match to {
            Remote::Cluster(_) => self.federation.links.contains_key(&from).then_some((from, REMOTE_OFFSET + from)),
            Remote::Caller(Caller(number)) => self.federation.caller(*number).map(|node| (REMOTE_OFFSET + node, node)),
            Remote::Node(_) => None,
        };
        let Some(link) = link else { return Err(Box::new(body)) };
        let body = match body {
            Body::Deliver(deliver) => {
                let crosses_first = deliver.crossings == 0 && self.is_asked_at(&deliver.request_id, from);
                assert!(crosses_first, "crosses twice: {deliver:?}\n{}", self.log_text());
                Body::Deliver(Box::new(waystation_cluster::proto::Deliver { crossings: 1, ..*deliver }))
            }
            body => body,
        };
        self.links.entry(link).or_default().push_back(Item::Frame(Box::new(body)));
        Ok(())
    }

    /// Handles a frame that arrives over a link between the clusters.
    pub fn arrive_from_federation(&mut self, from: usize, to: usize, body: Body) {
        match body {
            Body::Deliver(deliver) => {
                let Some((number, answers)) = self.federation.links.get(&from).copied() else { return };
                let caller = caller(number);
                let delivered = frames::record_from(*deliver, &caller).expect("well formed");
                self.call(answers, |state, context| state.handle_federated_request(&caller, delivered, context));
            }
            Body::VaultTombstones(list) => {
                let Some((_, answers)) = self.federation.links.get(&from).copied() else { return };
                self.call(answers, |state, context| state.handle_tombstones(&list, context));
            }
            body => {
                let (request, id) = match &body {
                    Body::Accepted(frame) => (&frame.request_id, &frame.record_id),
                    Body::Refused(frame) => (&frame.request_id, &frame.record_id),
                    Body::Answer(frame) => (&frame.request_id, &frame.record_id),
                    other => panic!("nothing else crosses: {other:?}"),
                };
                let (request, id) = (RequestId::from(request.as_str()), frames::id_from(id.as_ref()).expect("an id"));
                self.call(to, |state, context| {
                    if state.was_sent_to(&request, id, &name()) {
                        handle_frame(&Remote::Cluster(name()), body)(state, context);
                    }
                });
            }
        }
    }

    /// Asks the other cluster for the vault, and passes the result to the node.
    pub fn ask_federation(&mut self, node: usize) {
        let found = self.federation.links.get(&node).and_then(|(_, answers)| self.liveness_at(*answers));
        self.call(node, |state, context| {
            state.handle_federation_lookup(found.map(|liveness| (liveness, name())), context)
        });
    }

    fn liveness_at(&self, answers: usize) -> Option<Liveness> {
        match self.hosts.get(&answers)?.held {
            Some((_, liveness)) => Some(liveness),
            None => self.found(answers, false).map(|(_, liveness, result)| {
                if let LookupResult::Lost(_) = result { Liveness::Waiting } else { liveness }
            }),
        }
    }
}
