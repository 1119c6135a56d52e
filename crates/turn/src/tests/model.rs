//! Random runs of one node. Ports, quotas and counts agree, whatever clients request and whenever they leave, and data
//! is relayed only with a current permission.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;

use proptest::prelude::*;
use stun_types::AddressFamily::{IPV4, IPV6};
use turn_types::message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION, REFRESH};

use super::messages::{UDP, User, With, on_channel, send};
use super::support::{Node, Sent, peer};
use crate::Family;

/// Clients; two of them are one user.
const CLIENTS: usize = 5;

const MAX_ALLOCATIONS: usize = 3;
const MAX_OF_USER: usize = 1;

const PERMISSION_SECS: u64 = 300;
const CHANNEL_SECS: u64 = 600;

#[derive(Debug, Clone)]
enum Op {
    Allocate { client: usize, wish: usize },
    Refresh { client: usize, lifetime: u32, family: usize },
    Permit { client: usize, peer: u8 },
    Bind { client: usize, channel: u16, peer: u8 },
    Send { client: usize, channel: u16, peer: u8 },
    PeerSends { relay: usize, peer: u8 },
    Pass { seconds: u64, sweep: bool },
    Close { client: usize },
}

fn op() -> impl Strategy<Value = Op> {
    let (client, peer, channel) = (0..CLIENTS, 1..4_u8, 0x4000..0x4003_u16);
    prop_oneof![
        4 => (client.clone(), 0..6_usize).prop_map(|(client, wish)| Op::Allocate { client, wish }),
        2 => (client.clone(), prop::sample::select(vec![0, 600, 1200]), 0..3_usize)
            .prop_map(|(client, lifetime, family)| Op::Refresh { client, lifetime, family }),
        3 => (client.clone(), peer.clone()).prop_map(|(client, peer)| Op::Permit { client, peer }),
        3 => (client.clone(), channel.clone(), peer.clone())
            .prop_map(|(client, channel, peer)| Op::Bind { client, channel, peer }),
        2 => (client.clone(), channel, peer.clone())
            .prop_map(|(client, channel, peer)| Op::Send { client, channel, peer }),
        6 => (any::<prop::sample::Index>(), peer)
            .prop_map(|(relay, peer)| Op::PeerSends { relay: relay.index(1 << 16), peer }),
        3 => (prop_oneof![1..60_u64, 200..700_u64], any::<bool>()).prop_map(|(seconds, sweep)| Op::Pass { seconds, sweep }),
        1 => client.prop_map(|client| Op::Close { client }),
    ]
}

/// The node, and the state that its clients know.
struct Run {
    node: Node,
    users: Vec<User>,
    /// All relayed addresses so far.
    relays: Vec<SocketAddr>,
    /// The token of the last reserved port.
    token: u64,
    /// The end of each client's permission for a peer, in seconds since the run began.
    permitted: HashMap<(usize, SocketAddr), u64>,
    seconds: u64,
}

impl Run {
    fn new() -> Self {
        let node = Node::with(|settings| {
            settings.config.allocations = MAX_ALLOCATIONS;
            settings.config.user_allocations = MAX_OF_USER;
        });
        let names = ["alice", "alice", "bob", "carol", "dave"];
        let users = names.into_iter().zip(1..).map(|(name, port)| User::new(name, port)).collect();
        Self { node, users, relays: Vec::new(), token: 0, permitted: HashMap::new(), seconds: 0 }
    }

    fn perform(&mut self, op: &Op) {
        match *op {
            Op::Allocate { client, wish } => self.allocate(client, wish),
            Op::Refresh { client, lifetime, family } => {
                let family = [None, Some(With::Family(IPV4)), Some(With::Family(IPV6))][family];
                let attributes: Vec<_> = [Some(With::Lifetime(lifetime)), family].into_iter().flatten().collect();
                self.node.ask(&self.users[client], REFRESH, &attributes);
            }
            Op::Permit { client, peer: number } => {
                let response = self.node.ask(&self.users[client], CREATE_PERMISSION, &[With::Peer(peer(number))]);
                self.record_permission(client, number, PERMISSION_SECS, response.error());
            }
            Op::Bind { client, channel, peer: number } => {
                let attributes = [With::Channel(channel), With::Peer(peer(number))];
                let response = self.node.ask(&self.users[client], CHANNEL_BIND, &attributes);
                self.record_permission(client, number, CHANNEL_SECS, response.error());
            }
            Op::Send { client, channel, peer: number } => {
                let indication = send(&[With::Peer(peer(number)), With::Data(b"out")]);
                let is_sent = !self.node.receive(&self.users[client], &indication).is_empty();
                assert!(!is_sent || self.is_permitted(client, peer(number)));
                self.node.receive(&self.users[client], &on_channel(channel, b"out"));
            }
            Op::PeerSends { relay, peer: number } => {
                let Some(relay) = self.relays.get(relay % self.relays.len().max(1)).copied() else { return };
                for sent in self.node.receive_from_peer(relay, peer(number), b"in") {
                    let (Sent::ToClient(to, _) | Sent::OnChannel(to, ..)) = sent else { panic!("{sent:?}") };
                    let client = self.users.iter().position(|user| user.client == to).unwrap();
                    assert!(self.is_permitted(client, peer(number)));
                }
            }
            Op::Pass { seconds, sweep } => {
                self.seconds += seconds;
                self.node.pass(seconds);
                if sweep {
                    self.node.sweep();
                }
            }
            Op::Close { client } => {
                self.node.workers[0].end(self.users[client].client, &mut self.node.sockets);
            }
        }
    }

    fn allocate(&mut self, client: usize, wish: usize) {
        let wishes = [
            With::Family(IPV4),
            With::Family(IPV6),
            With::BothFamilies,
            With::EvenPort { and_next: false },
            With::EvenPort { and_next: true },
            With::Token(self.token),
        ];
        let response = self.node.ask(&self.users[client], ALLOCATE, &[UDP, wishes[wish]]);
        if response.error().is_none() {
            self.relays.extend(response.relayed());
            self.token = response.token().unwrap_or(self.token);
            self.permitted.retain(|(of, _), _| *of != client);
        }
    }

    fn record_permission(&mut self, client: usize, number: u8, lifetime: u64, error: Option<u16>) {
        if error.is_none() {
            let until = self.permitted.entry((client, peer(number))).or_default();
            *until = (*until).max(self.seconds + lifetime);
        }
    }

    fn is_permitted(&self, client: usize, peer: SocketAddr) -> bool {
        self.permitted.get(&(client, peer)).is_some_and(|until| self.seconds < *until)
    }

    fn check(&self) {
        let (server, shared) = (&self.node.workers[0], &self.node.shared);
        let count = server.allocations.len();
        assert_eq!(shared.quota.allocations(), count);
        assert_eq!(usize::try_from(shared.metrics.turn.allocations.get()), Ok(count));
        assert!(count <= MAX_ALLOCATIONS && !self.users[..2].iter().all(|user| server.has_allocation(user.client)));
        let mut ports = HashSet::new();
        for (client, allocation) in &server.allocations {
            for (family, relay) in Family::ALL.into_iter().zip(&allocation.relays) {
                let Some(relay) = relay else { continue };
                assert_eq!(server.clients[family].get(&relay.port.number), Some(client));
                assert_eq!(shared.worker_of(relay.address), Some(0));
                assert!(ports.insert((family, relay.port.number)), "a port has two holders");
            }
        }
        assert_eq!(self.node.sockets.open, ports);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn allocations_permissions_and_channels_end_in_time_and_not_before(ops in prop::collection::vec(op(), 1..120)) {
        let mut run = Run::new();
        for op in &ops {
            run.perform(op);
            run.check();
        }
        // The longest requested lifetime.
        run.node.pass(1200);
        run.node.sweep();
        run.node.assert_idle();
    }
}
