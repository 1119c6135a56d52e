//! Datagrams between the TURN servers of two nodes: data between their clients, and datagrams of clients that a load
//! balancer has sent to the wrong node.
//!
//! The wrong node hands such a datagram over to the node with the client's allocation, which hands it to no other.
//! Responses and data for the client are sent by the node at which its datagrams come in (the ingress), because the
//! balancer expects them from there.
//!
//! Source addresses can be forged and channels guessed, so only a signed request confirms an ingress. If the request
//! may be a replay, it does not, and the client is asked to sign with a newer nonce. But a client that a balancer has
//! moved may send only data for minutes. As long as data comes in at another ingress than the confirmed one, everything
//! for the client is sent to both. So a forger can double the client's traffic, and not take it away.
//!
//! Each node serves the Allocate requests that it receives. WebRTC uses one socket for several servers, so one address
//! may have allocations at several nodes.

use std::net::SocketAddr;

use waystation_domain::ids::NodeRun;
use waystation_observe::metrics::count;
use waystation_wire::turn_link::{Kind, Opened};

use super::client::{Client, Ingress, Transport};
use super::look_ups::Location;
use super::refusal::DropReason;
use super::server::Server;
use super::shared::Shared;
use super::socket_io::{Io, Now};

impl Server {
    /// Hands a datagram over to the node with the client's allocation, keeps it until that node is located, or
    /// drops it if that node may be unknown yet. Returns false if the datagram belongs here, or no node has an
    /// allocation for it.
    pub(super) fn hand_over(
        &mut self,
        client: Client,
        ingress: &Ingress,
        datagram: &[u8],
        now: Now,
        io: &mut impl Io,
    ) -> bool {
        let is_of_here =
            *ingress != Ingress::Here || client.transport != Transport::Udp || self.allocations.contains_key(&client);
        if is_of_here {
            return false;
        }
        let node = match self.locate(client, datagram, now) {
            Location::At(node, _) => Some(node),
            Location::Nowhere => None,
            Location::Unknown => return true,
            Location::Ended => return false,
        };
        let shared = &self.shared;
        let sealed = &mut self.sealed;
        let addresses = [client.address, SocketAddr::new(client.server, shared.settings.udp_port)];
        if node.is_some_and(|node| send_to_node(shared, sealed, &node, (Kind::FromClient, addresses), datagram, io)) {
            shared.metrics.turn.handed_over.inc();
            return true;
        }
        // Clients repeat a request that gets no response. But browsers close their calls if it is refused.
        let may_be_elsewhere = !shared.knows_all_clients(now.monotonic);
        if may_be_elsewhere {
            shared.drop_datagram(DropReason::NoAllocation);
        }
        may_be_elsewhere
    }

    /// Passes data between two relayed addresses to the node that has the second. If several nodes may have it, each
    /// gets the data, and drops it unless the address is its own.
    pub(super) fn pass_to_node(&mut self, from: SocketAddr, to: SocketAddr, data: &[u8], io: &mut impl Io) {
        for node in self.shared.nodes.load().relaying(to) {
            if !node.key.seal(self.shared.next_number(), Kind::Data, [from, to], data, &mut self.sealed) {
                return self.shared.drop_datagram(DropReason::TooLarge);
            }
            self.shared.sent_to_nodes.inc();
            io.to_node(node.link, &self.sealed);
        }
    }

    /// Handles a datagram that has come over the link. It is decrypted in place.
    pub fn receive_from_node(&mut self, datagram: &mut [u8], now: Now, io: &mut impl Io) {
        let nodes = self.shared.nodes.load();
        let (node, Opened { kind, from, to, data, .. }) = match nodes.open(datagram) {
            Ok(opened) => opened,
            Err(rejected) => return count(&self.shared.metrics.turn.link_refused, rejected.reason()),
        };
        self.shared.received_from_nodes.inc();
        match kind {
            Kind::Data => match self.shared.worker_of(to) {
                Some(worker) => self.pass_to_worker(worker, from, to, data, now, io),
                None => self.shared.drop_datagram(DropReason::NotRelayed),
            },
            Kind::FromClient => self.receive_handed_over(node, from, to, data, now, io),
            Kind::ToClient => io.to_client(Client::over_udp(to, from.ip()), data),
        }
    }

    /// Handles a datagram of the client at `from` that has come in at the address `to` of another node.
    pub fn receive_handed_over(
        &mut self,
        node: &NodeRun,
        from: SocketAddr,
        to: SocketAddr,
        datagram: &[u8],
        now: Now,
        io: &mut impl Io,
    ) {
        match self.shared.own_clients.find(from) {
            Some((client, worker)) if worker == self.worker => {
                self.receive_at(&Ingress::Node(node.clone(), to), client, datagram, now, io);
            }
            Some((_, worker)) => io.to_worker(worker, Some(node), from, to, datagram),
            // The other node has not yet learnt that the allocation has ended.
            None => self.shared.drop_datagram(DropReason::NoAllocation),
        }
    }

    pub(super) fn respond(&mut self, client: Client, egress: &Ingress, message: &[u8], io: &mut impl Io) {
        send_to_client(&self.shared, &mut self.sealed, client, egress, message, io);
    }
}

/// Sends a STUN message to a client. `sealed` is memory for datagrams to other nodes.
pub fn send_to_client(
    shared: &Shared,
    sealed: &mut Vec<u8>,
    client: Client,
    egress: &Ingress,
    message: &[u8],
    io: &mut impl Io,
) {
    match egress {
        Ingress::Here => io.to_client(client, message),
        Ingress::Node(node, address) => {
            let to_client = (Kind::ToClient, [*address, client.address]);
            if !send_to_node(shared, sealed, node, to_client, message, io) {
                shared.drop_datagram(DropReason::NodeGone);
            }
        }
    }
}

/// Sends data to a run of a node. Returns false if it has no link.
fn send_to_node(
    shared: &Shared,
    sealed: &mut Vec<u8>,
    node: &NodeRun,
    (kind, addresses): (Kind, [SocketAddr; 2]),
    data: &[u8],
    io: &mut impl Io,
) -> bool {
    let nodes = shared.nodes.load();
    let Some(node) = nodes.linked(node) else { return false };
    if node.key.seal(shared.next_number(), kind, addresses, data, sealed) {
        shared.sent_to_nodes.inc();
        io.to_node(node.link, sealed);
    } else {
        shared.drop_datagram(DropReason::TooLarge);
    }
    true
}
