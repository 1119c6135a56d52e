//! Random runs of a cluster. No datagram circles between nodes, whatever clients send to whichever node, and however
//! late look-ups are answered. A node keeps the quota and finds the clients of all nodes in its view.

use std::net::SocketAddr;

use proptest::prelude::*;
use turn_types::message::{ALLOCATE, CHANNEL_BIND, REFRESH};

use super::messages::{UDP, User, With, on_channel};
use super::nodes::{Linked, Nodes, Output};
use super::support::{Sent, peer};

const NODES: usize = 3;
const NAMES: [&str; 4] = ["alice", "alice", "bob", "carol"];
const MAX_OF_USER: usize = 2;

#[derive(Debug, Clone, Copy)]
enum Datagram {
    Allocate,
    Refresh { lifetime: u32 },
    Bind,
    Data,
}

#[derive(Debug, Clone)]
enum Op {
    /// A client sends a datagram. If `is_late`, its look-up stays open while other things happen.
    Send {
        at: usize,
        client: usize,
        datagram: Datagram,
        is_late: bool,
    },
    PeerSends {
        relay: usize,
    },
    /// The node gets the answers to its look-ups.
    Exchange {
        at: usize,
    },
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
    let datagram = prop_oneof![
        4 => Just(Datagram::Allocate),
        3 => prop::sample::select(vec![0, 600]).prop_map(|lifetime| Datagram::Refresh { lifetime }),
        3 => Just(Datagram::Bind),
        4 => Just(Datagram::Data),
    ];
    prop_oneof![
        14 => (0..NODES, 0..NAMES.len(), datagram, prop::bool::weighted(0.3))
            .prop_map(|(at, client, datagram, is_late)| Op::Send { at, client, datagram, is_late }),
        4 => any::<prop::sample::Index>().prop_map(|relay| Op::PeerSends { relay: relay.index(1 << 16) }),
        2 => (0..NODES).prop_map(|at| Op::Exchange { at }),
        1 => (0..NODES).prop_map(|node| Op::Split { node }),
        1 => Just(Op::Heal),
        1 => prop_oneof![1..12_u64, 1..400_u64].prop_map(|seconds| Op::Pass { seconds }),
    ]
}

struct Run {
    nodes: Nodes,
    users: Vec<User>,
    /// All relayed addresses so far, with their nodes.
    relays: Vec<(usize, SocketAddr)>,
    /// The node that is split from the others.
    isolated: Option<usize>,
}

impl Run {
    fn perform(&mut self, op: &Op) {
        match *op {
            Op::Send { at, client, datagram, is_late: true } => {
                let bytes = self.write(at, client, datagram);
                let left = self.nodes.receive(at, &self.users[client], &bytes);
                assert!(left.len() <= 1, "{left:?}");
                self.responses(at, left);
            }
            Op::Send { at, client, datagram, is_late: false } => self.send(at, client, datagram),
            Op::PeerSends { relay } => {
                let Some((at, relay)) = self.relays.get(relay % self.relays.len().max(1)).copied() else { return };
                let reached = self.nodes.data_reaches(at, relay, peer(1));
                assert!(reached.len() <= 2, "{reached:?}");
            }
            Op::Exchange { at } => self.exchange(at),
            Op::Split { node } => self.isolate(Some(node)),
            Op::Heal => self.isolate(None),
            Op::Pass { seconds } => {
                self.nodes.pass(seconds);
                self.nodes.sweep();
            }
        }
    }

    fn isolate(&mut self, node: Option<usize>) {
        self.isolated = node;
        let members: Vec<_> = self.nodes.0.iter().map(Linked::published).collect();
        for at in 0..NODES {
            let known = self.view(at).map(|known| members[known].clone()).collect();
            self.nodes.0[at].set_view(known);
        }
    }

    /// The nodes in the view of one, which is among them.
    fn view(&self, at: usize) -> impl Iterator<Item = usize> {
        (0..NODES).filter(move |other| (self.isolated == Some(at)) == (self.isolated == Some(*other)))
    }

    fn has_allocation(&self, at: usize, client: usize) -> bool {
        self.nodes.0[at].node.workers[0].has_allocation(self.users[client].client)
    }

    fn write(&mut self, at: usize, client: usize, datagram: Datagram) -> Vec<u8> {
        let (node, user) = (&mut self.nodes.0[at].node, &self.users[client]);
        match datagram {
            Datagram::Allocate => node.signed(user, ALLOCATE, &[UDP]),
            Datagram::Refresh { lifetime } => node.signed(user, REFRESH, &[With::Lifetime(lifetime)]),
            Datagram::Bind => node.signed(user, CHANNEL_BIND, &[With::Channel(0x4000), With::Peer(peer(1))]),
            Datagram::Data => on_channel(0x4000, b"out"),
        }
    }

    fn exchange(&mut self, at: usize) {
        let left = self.nodes.exchange(at);
        self.responses(at, left);
    }

    /// The errors of the responses to requests that have come in at a node. They must leave there.
    fn responses(&mut self, at: usize, left: Vec<Output>) -> Vec<Option<u16>> {
        let mut errors = Vec::new();
        for (from, sent) in left {
            let Sent::ToClient(_, response) = sent else { continue };
            assert_eq!(from, at);
            self.relays.extend(response.relayed().into_iter().map(|relay| (at, relay)));
            errors.push(response.error());
        }
        errors
    }

    /// Sends a datagram whose look-up is answered at once, and compares the response with the allocations in the view.
    fn send(&mut self, at: usize, client: usize, datagram: Datagram) {
        self.exchange(at);
        let in_view = |client| self.view(at).filter(|node| self.has_allocation(*node, client)).count();
        let of_user: usize = (0..NAMES.len()).filter(|other| NAMES[*other] == NAMES[client]).map(in_view).sum();
        let (is_here, is_in_view) = (self.has_allocation(at, client), in_view(client) > 0);
        let node = &self.nodes.0[at].node;
        let has_ended_here = node.workers[0].look_ups.released.contains_key(&self.users[client].client);
        let is_settled = node.shared.knows_all_clients(node.now.monotonic);

        let bytes = self.write(at, client, datagram);
        let left = self.nodes.send(at, &self.users[client], &bytes);
        assert!(left.len() <= 1, "{left:?}");
        let errors = self.responses(at, left);
        // With 438, the node with the allocation asks for a new nonce.
        let is_served = matches!(errors[..], [None | Some(438)]);
        let is_refused = errors == [Some(437)];
        let is_expected = match datagram {
            Datagram::Data => errors.is_empty(),
            Datagram::Allocate if is_here => is_refused || errors == [Some(438)],
            Datagram::Allocate => errors == [(of_user >= MAX_OF_USER).then_some(486)],
            _ if is_here => is_served,
            _ if is_in_view => is_served || (has_ended_here && is_refused),
            _ if is_settled => is_refused,
            _ => errors.is_empty(),
        };
        assert!(is_expected, "{datagram:?} of client {client} at node {at}: {errors:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn nodes_keep_quotas_and_find_clients_and_no_datagram_loops(ops in prop::collection::vec(op(), 1..80)) {
        let nodes = Nodes::with(NODES as u8, |settings| settings.config.user_allocations = MAX_OF_USER);
        let users = NAMES.into_iter().zip(1..).map(|(name, port)| User::new(name, port)).collect();
        let mut run = Run { nodes, users, relays: Vec::new(), isolated: None };
        ops.iter().for_each(|op| run.perform(op));
        run.perform(&Op::Heal);
        // After a minute, the nodes are settled and have forgotten the allocations that have ended.
        run.perform(&Op::Pass { seconds: 60 });
        for at in 0..NODES {
            (0..NAMES.len()).for_each(|client| run.send(at, client, Datagram::Refresh { lifetime: 600 }));
        }
        run.perform(&Op::Pass { seconds: 600 });
        run.nodes.0.iter().for_each(|linked| linked.node.assert_idle());
    }
}
