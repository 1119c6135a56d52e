//! Data between clients and peers.

use std::net::SocketAddr;

use stun_types::attribute::Attribute as _;
use stun_types::message::{Message, MessageWrite, MessageWriteExt, MessageWriteVec};
use turn_types::attribute::{Data, XorPeerAddress};
use turn_types::message::DATA;

use waystation_domain::clock::Millis;

use super::allocation::Allocation;
use super::client::{Client, Ingress};
use super::direction::Direction;
use super::family::Family;
use super::handover::send_to_client;
use super::refusal::{DropReason, TurnRefusal};
use super::responses::is_unsupported;
use super::route::Route;
use super::server::Server;
use super::shared::Shared;
use super::socket_io::{CHANNEL_HEADER_BYTES, Io, MAX_DATAGRAM_BYTES, Now};

/// Most data of an indication. With the peer's address and padding, the length still fits into 16 bits.
const MAX_INDICATION_DATA: usize = 65_504;

/// The way that data of a client takes to a peer.
struct Exit {
    relay: SocketAddr,
    route: Route,
}

impl Exit {
    /// Finds the way to a peer with a permission, or the reason to drop the data.
    fn find(
        shared: &Shared,
        allocation: &mut Allocation,
        ingress: &Ingress,
        peer: SocketAddr,
        bytes: usize,
        now: Millis,
    ) -> Result<Self, DropReason> {
        let relay = allocation.relay_for(peer.ip(), now).ok_or(DropReason::NoAllocation)?.address;
        allocation.record_data(ingress, now);
        let route = shared.route(peer)?;
        let is_outside = matches!(route, Route::Inside(_));
        if is_outside || shared.addresses.load().outside_of(peer.ip()).is_some() {
            allocation.record_name(peer.port(), is_outside);
        }
        // A stream can bring more than fits into a datagram.
        if bytes > MAX_DATAGRAM_BYTES {
            return Err(DropReason::TooLarge);
        }
        if !allocation.permit.may_relay(Direction::ToPeer, bytes) {
            return Err(DropReason::Bandwidth);
        }
        Ok(Self { relay, route })
    }
}

impl Server {
    /// Handles data that a client sends on a channel.
    pub(super) fn receive_channel(
        &mut self,
        client: Client,
        ingress: &Ingress,
        bytes: &[u8],
        now: Now,
        io: &mut impl Io,
    ) {
        let Some((header, rest)) = bytes.split_first_chunk::<CHANNEL_HEADER_BYTES>() else { return };
        let [n0, n1, l0, l1] = *header;
        // The rest is padding.
        let Some(data) = rest.get(..usize::from(u16::from_be_bytes([l0, l1]))) else {
            return self.shared.refuse(TurnRefusal::Malformed);
        };
        let Some(allocation) = self.allocations.get_mut(&client) else {
            if !self.hand_over(client, ingress, bytes, now, io) {
                self.shared.drop_datagram(DropReason::NoAllocation);
            }
            return;
        };
        let Some(peer) = allocation.peer_of(u16::from_be_bytes([n0, n1]), now.monotonic) else {
            return self.shared.drop_datagram(DropReason::NoChannel);
        };
        let exit = Exit::find(&self.shared, allocation, ingress, peer, data.len(), now.monotonic);
        self.forward(exit, peer, data, now, io);
    }

    /// Handles a Send indication.
    pub(super) fn send(
        &mut self,
        client: Client,
        ingress: &Ingress,
        message: &Message<'_>,
        now: Now,
        io: &mut impl Io,
    ) {
        let (Ok(peer), Ok(data)) = (message.attribute::<XorPeerAddress>(), message.attribute::<Data<'_>>()) else {
            return self.shared.refuse(TurnRefusal::Malformed);
        };
        // For example DONT-FRAGMENT, which is not supported (RFC 8656, section 11.2).
        if message.iter_attributes().any(|(_, attribute)| is_unsupported(attribute.get_type(), &attribute.value)) {
            return self.shared.drop_datagram(DropReason::UnknownAttribute);
        }
        let peer = peer.addr(message.transaction_id());
        let Some(allocation) = self.allocations.get_mut(&client) else {
            return self.shared.drop_datagram(DropReason::NoAllocation);
        };
        if !allocation.is_permitted(peer.ip(), now.monotonic) {
            return self.shared.drop_datagram(DropReason::NoPermission);
        }
        let exit = Exit::find(&self.shared, allocation, ingress, peer, data.data().len(), now.monotonic);
        self.forward(exit, peer, data.data(), now, io);
    }

    /// Sends data to a peer. Data for a peer with a relayed address does not leave this node, or the cluster.
    fn forward(&mut self, exit: Result<Exit, DropReason>, peer: SocketAddr, data: &[u8], now: Now, io: &mut impl Io) {
        let Exit { relay, route } = match exit {
            Ok(exit) => exit,
            Err(reason) => return self.shared.drop_datagram(reason),
        };
        self.relayed[Direction::ToPeer].add(data.len());
        match route {
            Route::Worker(worker) => self.pass_to_worker(worker, relay, peer, data, now, io),
            Route::Node => self.pass_to_node(relay, peer, data, io),
            Route::Peer => io.to_peer(Family::of(relay.ip()), relay.port(), peer, data),
            Route::Inside(inside) => io.to_peer(Family::of(relay.ip()), relay.port(), inside, data),
        }
    }

    /// Passes data between two relayed addresses to the worker that has the second.
    pub(super) fn pass_to_worker(
        &mut self,
        worker: usize,
        from: SocketAddr,
        to: SocketAddr,
        data: &[u8],
        now: Now,
        io: &mut impl Io,
    ) {
        if worker == self.worker {
            self.receive_from_peer(to, from, data, now, io);
        } else {
            io.to_worker(worker, None, from, to, data);
        }
    }

    /// Handles a datagram of `peer` for the relayed address `relay`.
    pub fn receive_from_peer(&mut self, relay: SocketAddr, peer: SocketAddr, data: &[u8], now: Now, io: &mut impl Io) {
        let Some(client) = self.clients[Family::of(relay.ip())].get(&relay.port()) else { return };
        let Some(allocation) = self.allocations.get(client) else { return };
        let client = **client;
        let outside = self.shared.addresses.load().outside_of(peer.ip());
        let peer = outside.map_or(peer, |outside| allocation.name_of(peer, outside, now.monotonic));
        if !allocation.is_permitted(peer.ip(), now.monotonic) {
            return self.shared.drop_datagram(DropReason::NoPermission);
        }
        if !allocation.permit.may_relay(Direction::ToClient, data.len()) {
            return self.shared.drop_datagram(DropReason::Bandwidth);
        }
        self.relayed[Direction::ToClient].add(data.len());
        let channel = allocation.channel_of(peer, now.monotonic);
        for egress in allocation.egresses(now.monotonic) {
            let message = match (channel, egress) {
                (Some(channel), Ingress::Here) => {
                    io.channel_to_client(client, channel, data);
                    continue;
                }
                (Some(channel), Ingress::Node(..)) => Some([&channel_header(channel, data)[..], data].concat()),
                (None, _) => indication(peer, data),
            };
            match message {
                Some(message) => send_to_client(&self.shared, &mut self.sealed, client, egress, &message, io),
                None => self.shared.drop_datagram(DropReason::TooLarge),
            }
        }
    }
}

/// The header of data on a channel.
pub fn channel_header(channel: u16, data: &[u8]) -> [u8; CHANNEL_HEADER_BYTES] {
    let length = u16::try_from(data.len()).unwrap_or(u16::MAX);
    let [[n0, n1], [l0, l1]] = [channel.to_be_bytes(), length.to_be_bytes()];
    [n0, n1, l0, l1]
}

/// Data on a channel as it is sent over a stream, padded to four bytes (RFC 8656, section 12.5).
pub fn padded(header: &[u8; CHANNEL_HEADER_BYTES], data: &[u8]) -> Vec<u8> {
    let length = header.len() + data.len().next_multiple_of(4);
    let mut message = Vec::with_capacity(length);
    message.extend_from_slice(header);
    message.extend_from_slice(data);
    message.resize(length, 0);
    message
}

/// A Data indication, for data of peers without a channel.
fn indication(peer: SocketAddr, data: &[u8]) -> Option<Vec<u8>> {
    if data.len() > MAX_INDICATION_DATA {
        return None;
    }
    let mut message = Message::builder_indication(DATA, MessageWriteVec::with_capacity(data.len() + 64));
    let transaction = message.transaction_id();
    message.add_attribute(&XorPeerAddress::new(peer, transaction)).ok()?;
    message.add_attribute(&Data::new(data)).ok()?;
    Some(message.finish())
}
