//! The protocol of one worker, without sockets.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use foldhash::fast::RandomState;
use prometheus_client::metrics::counter::Counter;
use stun_types::message::{Message, MessageClass};
use turn_types::message::{CHANNEL_BIND, CREATE_PERMISSION, REFRESH, SEND};

use waystation_domain::clock::Millis;
use waystation_observe::metrics::{DirectionLabel, Metrics, TurnMetrics};

use super::allocation::{Allocation, Relay};
use super::client::{Client, Ingress};
use super::direction::Direction;
use super::family::Family;
use super::look_ups::{LookUps, Purpose};
use super::refusal::{DropReason, TurnRefusal};
use super::settings::TurnSettings;
use super::shared::Shared;
use super::socket_io::{Io, MAX_DATAGRAM_BYTES, Now};

/// Relayed addresses in one step of a sweep, which takes about 0.1 ms.
const SWEEP_STEP: usize = 100;

/// Datagrams and bytes that a worker has relayed since the metrics were updated.
pub(super) struct Relayed {
    datagrams: u64,
    bytes: u64,
    all_datagrams: Counter,
    all_bytes: Counter,
}

impl Relayed {
    fn new(metrics: &TurnMetrics, direction: Direction) -> Self {
        let label = DirectionLabel { direction: direction.label() };
        let all_datagrams = metrics.datagrams.get_or_create(&label).clone();
        let all_bytes = metrics.bytes.get_or_create(&label).clone();
        Self { datagrams: 0, bytes: 0, all_datagrams, all_bytes }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.datagrams += 1;
        self.bytes += bytes as u64;
    }
}

/// The allocations of one worker.
pub struct Server {
    pub(super) worker: usize,
    pub(super) shared: Arc<Shared>,
    /// The allocations by client. Anybody can choose the address of a client, so its hash must not be predictable.
    pub(super) allocations: HashMap<Arc<Client>, Box<Allocation>>,
    /// The clients by address family and relayed port, which the server chooses.
    pub(super) clients: [HashMap<u16, Arc<Client>, RandomState>; 2],
    /// The last datagram to another node. The next one reuses its memory.
    pub(super) sealed: Vec<u8>,
    pub(super) look_ups: LookUps,
    /// Data to peers and to clients.
    pub(super) relayed: [Relayed; 2],
    /// The time of the last request, or at which the last sweep began.
    clock: Millis,
    /// The slot of [`Shared::relayed_by`] at which the sweep continues; 0 if it is complete.
    next_swept: usize,
    /// Allocations in use that the sweep has found, and all new ones, because it may have passed their ports.
    pub(super) in_use: usize,
}

impl Server {
    pub(super) fn new(worker: usize, shared: Arc<Shared>) -> Self {
        let (allocations, clients, sealed, look_ups, clock, next_swept, in_use) = Default::default();
        let relayed = Direction::ALL.map(|direction| Relayed::new(&shared.metrics.turn, direction));
        Self { worker, shared, allocations, clients, sealed, look_ups, relayed, clock, next_swept, in_use }
    }

    /// Creates the server of a node with one worker, for fuzz targets.
    #[must_use]
    pub fn alone(settings: TurnSettings, metrics: Arc<Metrics>) -> Self {
        Self::new(0, Arc::new(Shared::new(settings, metrics, 1)))
    }

    /// Handles one datagram, or one message of a stream, from a client.
    pub fn receive(&mut self, client: Client, bytes: &[u8], now: Now, io: &mut impl Io) {
        self.receive_at(&Ingress::Here, client, bytes, now, io);
    }

    pub(super) fn receive_at(&mut self, ingress: &Ingress, client: Client, bytes: &[u8], now: Now, io: &mut impl Io) {
        match bytes.first() {
            // The first two bits are 01 for channels and 00 for STUN (RFC 8656, section 12).
            Some(0x40..=0x7f) => self.receive_channel(client, ingress, bytes, now, io),
            // Longer messages come over streams only, and their data would not fit into a datagram.
            Some(0x00..=0x3f) if bytes.len() <= MAX_DATAGRAM_BYTES => {
                let Ok(message) = Message::from_bytes(bytes) else {
                    return self.classic_binding(client, ingress, bytes, io);
                };
                let needs_allocation = match message.class() {
                    MessageClass::Request => [REFRESH, CREATE_PERMISSION, CHANNEL_BIND].contains(&message.method()),
                    MessageClass::Indication if message.has_method(SEND) => true,
                    _ => false,
                };
                if message.has_class(MessageClass::Request) {
                    self.clock = now.monotonic;
                    // Requests keep their order behind an Allocate request that waits.
                    if *ingress == Ingress::Here && self.look_ups.is_allocating(client) {
                        if !self.wait(Purpose::Quota, client, bytes) {
                            self.shared.drop_datagram(DropReason::Allocating);
                        }
                        return;
                    }
                }
                if needs_allocation && self.hand_over(client, ingress, bytes, now, io) {
                    return;
                }
                match message.class() {
                    MessageClass::Request => self.request(client, ingress, &message, now, io),
                    MessageClass::Indication if needs_allocation => self.send(client, ingress, &message, now, io),
                    _ => {}
                }
            }
            _ => self.shared.refuse(TurnRefusal::Malformed),
        }
    }

    /// Removes expired relayed addresses, permissions and channels. One call handles a part of the allocations, because
    /// data waits meanwhile. Must be called every few seconds until it returns true.
    pub fn sweep(&mut self, now: Now, io: &mut impl Io) -> bool {
        if self.next_swept == 0 {
            (self.clock, self.in_use) = (now.monotonic, 0);
            self.look_ups.sweep(now.monotonic);
        }
        let part: Vec<_> = self.shared.relayed_by(self.worker, self.next_swept).take(SWEEP_STEP).collect();
        self.next_swept = part.get(SWEEP_STEP - 1).map_or(0, |(next, ..)| *next);
        for (_, family, port) in part {
            let Some(client) = self.clients[family].get(&port).map(|client| **client) else { continue };
            self.end_expired(client, now, io);
            // An allocation with two relayed addresses is found at both, and counts at the first.
            if let Some(allocation) = self.allocations.get_mut(&client)
                && (family == Family::V4 || allocation.relays[Family::V4].is_none())
            {
                allocation.sweep(now.monotonic);
                self.in_use += usize::from(allocation.is_in_use(now.monotonic));
            }
        }
        let is_complete = self.next_swept == 0;
        if is_complete {
            self.shared.set_in_use(self.worker, self.in_use);
        }
        is_complete
    }

    /// Updates the metrics of relayed data. All workers share them, so they are not updated for each datagram.
    pub(super) fn count_relayed(&mut self) {
        for relayed in self.relayed.iter_mut().filter(|relayed| relayed.datagrams > 0) {
            relayed.all_datagrams.inc_by(std::mem::take(&mut relayed.datagrams));
            relayed.all_bytes.inc_by(std::mem::take(&mut relayed.bytes));
        }
    }

    /// Whether a client has an allocation.
    #[must_use]
    pub fn has_allocation(&self, client: Client) -> bool {
        self.allocations.contains_key(&client)
    }

    /// Ends the allocation of a client, if it has one.
    pub fn end(&mut self, client: Client, io: &mut impl Io) {
        self.look_ups.cancel(client);
        Family::ALL.into_iter().for_each(|family| self.end_relay(client, family, io));
    }

    /// Removes the relayed addresses at other IP addresses than `public`, to which no peer can send any more.
    pub(super) fn end_moved(&mut self, public: [Option<IpAddr>; 2], io: &mut impl Io) {
        for family in Family::ALL {
            let has_moved = |relay: &Relay| Some(relay.address.ip()) != public[family];
            let moved =
                self.allocations.iter().filter(|(_, allocation)| allocation.relays[family].iter().any(has_moved));
            let clients: Vec<_> = moved.map(|(client, _)| **client).collect();
            clients.into_iter().for_each(|client| self.end_relay(client, family, io));
        }
    }

    /// Removes the expired relayed addresses of a client.
    pub(super) fn end_expired(&mut self, client: Client, now: Now, io: &mut impl Io) {
        for family in Family::ALL {
            let relay = self.allocations.get(&client).and_then(|allocation| allocation.relays[family].as_ref());
            if relay.is_some_and(|relay| relay.expires <= now.monotonic) {
                self.end_relay(client, family, io);
            }
        }
    }

    /// Removes a client's relayed address of a family, and with the last one its allocation.
    pub(super) fn end_relay(&mut self, client: Client, family: Family, io: &mut impl Io) {
        let Some(allocation) = self.allocations.get_mut(&client) else { return };
        if let Some(relay) = allocation.remove_relay(family) {
            self.clients[family].remove(&relay.port.number);
            self.shared.set_worker(family, relay.port.number, None);
            // The socket is closed before the port is released, unless data still waits to be sent from it.
            io.close(family, relay.port.number);
        }
        if allocation.relays.iter().all(Option::is_none) {
            self.allocations.remove(&client);
            if !self.shared.nodes.load().turn_nodes.is_empty() {
                self.look_ups.release(client, self.clock);
            }
            self.shared.metrics.turn.allocations.dec();
        }
    }
}
