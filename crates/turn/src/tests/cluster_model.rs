//! Random runs of a cluster. No datagram circles between nodes, whatever clients send to whichever node. Once the nodes
//! have exchanged their announcements, they agree on their clients.

use std::net::SocketAddr;

use proptest::prelude::*;
use stun_types::message::Method;
use turn_types::message::{ALLOCATE, CHANNEL_BIND, REFRESH};

use super::messages::{UDP, User, With, on_channel};
use super::nodes::{Linked, Nodes};
use super::support::peer;
use crate::quota::UserDigest;

const NODES: usize = 3;
const NAMES: [&str; 4] = ["alice", "alice", "bob", "carol"];
const MAX_OF_USER: usize = 2;

#[derive(Debug, Clone)]
enum Op {
    Allocate {
        at: usize,
        client: usize,
    },
    Refresh {
        at: usize,
        client: usize,
        lifetime: u32,
    },
    Bind {
        at: usize,
        client: usize,
    },
    Send {
        at: usize,
        client: usize,
    },
    PeerSends {
        relay: usize,
    },
    /// All links deliver the waiting messages.
    Exchange,
    /// The node and the others consider each other dead.
    Split {
        node: usize,
    },
    Heal,
    Pass {
        seconds: u64,
    },
}

fn op() -> impl Strategy<Value = Op> {
    let (at, client) = (0..NODES, 0..NAMES.len());
    prop_oneof![
        4 => (at.clone(), client.clone()).prop_map(|(at, client)| Op::Allocate { at, client }),
        3 => (at.clone(), client.clone(), prop::sample::select(vec![0, 600]))
            .prop_map(|(at, client, lifetime)| Op::Refresh { at, client, lifetime }),
        3 => (at.clone(), client.clone()).prop_map(|(at, client)| Op::Bind { at, client }),
        4 => (at.clone(), client).prop_map(|(at, client)| Op::Send { at, client }),
        4 => any::<prop::sample::Index>().prop_map(|relay| Op::PeerSends { relay: relay.index(1 << 16) }),
        3 => Just(Op::Exchange),
        1 => at.prop_map(|node| Op::Split { node }),
        1 => Just(Op::Heal),
        1 => (1..400_u64).prop_map(|seconds| Op::Pass { seconds }),
    ]
}

struct Run {
    nodes: Nodes,
    users: Vec<User>,
    /// All relayed addresses so far, with their nodes.
    relays: Vec<(usize, SocketAddr)>,
}

impl Run {
    fn perform(&mut self, op: &Op) {
        let Self { nodes, users, relays } = self;
        match *op {
            Op::Allocate { at, client } => {
                let response = nodes.ask(at, &users[client], ALLOCATE, &[UDP]);
                relays.extend(response.relayed().into_iter().map(|relay| (at, relay)));
                let (node, name) = (&nodes.0[at].node, NAMES[client]);
                let own = node.workers[0].allocations.values().filter(|allocation| allocation.user() == name).count();
                let at_other_nodes = node.shared.remote_clients.allocations_of(UserDigest::of(name));
                assert!(response.error().is_some() || own + at_other_nodes <= MAX_OF_USER);
            }
            Op::Refresh { at, client, lifetime } => {
                request(nodes, at, &users[client], REFRESH, &[With::Lifetime(lifetime)]);
            }
            Op::Bind { at, client } => {
                request(nodes, at, &users[client], CHANNEL_BIND, &[With::Channel(0x4000), With::Peer(peer(1))]);
            }
            Op::Send { at, client } => {
                let left = nodes.send(at, &users[client], &on_channel(0x4000, b"out"));
                assert!(left.len() <= 1, "{left:?}");
            }
            Op::PeerSends { relay } => {
                let Some((at, relay)) = relays.get(relay % relays.len().max(1)).copied() else { return };
                let reached = nodes.data_reaches(at, relay, peer(1));
                assert!(reached.len() <= 2, "{reached:?}");
            }
            Op::Exchange => nodes.exchange(),
            Op::Split { node } => {
                let members: Vec<_> = nodes.0.iter().map(Linked::published).collect();
                for (at, other) in nodes.0.iter_mut().enumerate() {
                    let is_known = |known: usize| known == at || (at != node && known != node);
                    let known = members.iter().enumerate().filter(|(known, _)| is_known(*known));
                    other.set_view(known.map(|(_, member)| member.clone()).collect());
                }
            }
            Op::Heal => nodes.gossip(),
            Op::Pass { seconds } => {
                nodes.pass(seconds);
                nodes.sweep();
            }
        }
    }

    /// Checks what the nodes know of each other's clients.
    fn check(&self) {
        let own = |at: usize| self.nodes.0[at].node.shared.quota.allocations();
        for (at, linked) in self.nodes.0.iter().enumerate() {
            let clients = &linked.node.shared.remote_clients;
            assert_eq!(clients.count(), (0..NODES).filter(|other| *other != at).map(own).sum::<usize>());
            let of_users = ["alice", "bob", "carol"].map(|user| clients.allocations_of(UserDigest::of(user)));
            assert_eq!(of_users.iter().sum::<usize>(), clients.count());
        }
    }
}

/// Sends a request. The response leaves where the request came in. There is none if the request was handed to a node
/// whose allocation has just ended.
fn request(nodes: &mut Nodes, at: usize, user: &User, method: Method, attributes: &[With<'_>]) {
    let request = nodes.0[at].node.signed(user, method, attributes);
    let left = nodes.send(at, user, &request);
    assert!(left.len() <= 1 && left.iter().all(|(from, _)| *from == at), "{left:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn nodes_agree_on_their_clients_and_no_datagram_loops(ops in prop::collection::vec(op(), 1..80)) {
        let nodes = Nodes::with(NODES as u8, |settings| settings.config.user_allocations = MAX_OF_USER);
        let users = NAMES.into_iter().zip(1..).map(|(name, port)| User::new(name, port)).collect();
        let mut run = Run { nodes, users, relays: Vec::new() };
        ops.iter().for_each(|op| run.perform(op));
        run.nodes.gossip();
        run.nodes.exchange();
        run.check();
        run.nodes.pass(600);
        run.nodes.sweep();
        run.nodes.exchange();
        run.check();
        run.nodes.0.iter().for_each(|linked| linked.node.assert_idle());
    }
}
