//! One allocation: its relayed addresses, the peers that may reach it, and the channels bound to them.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use stun_types::message::TransactionId;

use waystation_config::TurnPassword;
use waystation_domain::clock::Millis;

use super::auth::{Credentials, user_of};
use super::client::Ingress;
use super::family::Family;
use super::own_clients::Registration;
use super::ports::Port;
use super::quota::Permit;
use super::refusal::TurnRefusal;
use super::replays::SeenRequests;
use super::socket_io::Now;
use super::sorted_map::SortedMap;

/// Lifetimes of RFC 8656: of allocations by default and at most, of permissions, and of channels.
pub const DEFAULT_LIFETIME: Duration = Duration::from_secs(600);
pub const MAX_LIFETIME: Duration = Duration::from_secs(3600);
const PERMISSION_LIFETIME: Duration = Duration::from_secs(300);
const CHANNEL_LIFETIME: Duration = Duration::from_secs(600);

/// Time for which an allocation counts as in use after its last datagram. Clients in a call send more often, because
/// WebRTC checks the consent of the other side every few seconds (RFC 7675).
const IN_USE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for which data for a client is also sent to where its unsigned data last came in.
const UNCONFIRMED_INGRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// Most permissions, and most channels, of one allocation.
const MAX_PEERS: usize = 1000;

/// Most ports behind NAT for which an allocation remembers that its client knows them by the public address.
const MAX_OUTSIDE_PORTS: usize = 64;

/// Channel numbers. RFC 8656 ends at 0x4FFF, but clients of RFC 5766 use the older range.
const CHANNELS: std::ops::RangeInclusive<u16> = 0x4000..=0x7fff;

/// An allocation. Dropping it releases its ports and its permit.
pub struct Allocation {
    /// The request that created it, by which repeats are recognised.
    pub transaction: TransactionId,
    pub username: String,
    /// The client signs with this password for as long as the allocation lasts, even if the credentials expire.
    pub password: TurnPassword,
    pub permit: Permit,
    /// The relayed addresses of IPv4 and IPv6.
    pub relays: [Option<Relay>; 2],
    /// The token for the port after its own, if that was reserved.
    pub reservation: Option<u64>,
    /// The time at which the client last sent data.
    pub last_data: Millis,
    /// Other nodes find the client until this is dropped.
    _registration: Registration,
    pub requests: SeenRequests,
    /// Where the client's datagrams come in, unless all come in at this node.
    remote_ingress: Option<Box<RemoteIngress>>,
    permissions: SortedMap<IpAddr, Millis>,
    channels: SortedMap<u16, Channel>,
    numbers: SortedMap<SocketAddr, u16>,
    /// The ports of this machine to which the client has last sent by the public address, and not by the inside one.
    outside_ports: Vec<u16>,
}

/// The ingress of a client whose datagrams come in at another node, or have done so.
struct RemoteIngress {
    /// The ingress of the last signed request.
    confirmed: Ingress,
    /// The ingress of data since then, if it is another one, and the time until which it counts.
    unconfirmed: Option<(Ingress, Millis)>,
}

/// A relayed address.
pub struct Relay {
    /// The address that peers see.
    pub address: SocketAddr,
    pub port: Port,
    /// Each family has its own expiry, because a client may refresh only one.
    pub expires: Millis,
}

#[derive(Debug, Clone, Copy)]
struct Channel {
    peer: SocketAddr,
    expires: Millis,
}

impl Allocation {
    pub fn new(
        transaction: TransactionId,
        Credentials { username, password, nonce, .. }: Credentials,
        permit: Permit,
        registration: Registration,
        relays: [Option<Relay>; 2],
        reservation: Option<u64>,
        now: Now,
    ) -> Self {
        let (permissions, channels, numbers, outside_ports) = Default::default();
        Self {
            transaction,
            username,
            password,
            permit,
            relays,
            reservation,
            last_data: now.monotonic,
            _registration: registration,
            requests: SeenRequests::new(nonce, transaction, now.wall),
            remote_ingress: None,
            permissions,
            channels,
            numbers,
            outside_ports,
        }
    }

    /// The user name that operators see.
    pub fn user(&self) -> &str {
        user_of(&self.username)
    }

    /// Records where a signed request came in. Returns false if the ingress has changed and the request may be a
    /// replay.
    pub fn confirm_ingress(&mut self, ingress: &Ingress, nonce: Millis, transaction: TransactionId) -> bool {
        if !self.requests.accept(nonce, transaction) {
            return ingress == self.confirmed_ingress();
        }
        let is_remote = *ingress != Ingress::Here;
        self.remote_ingress =
            is_remote.then(|| Box::new(RemoteIngress { confirmed: ingress.clone(), unconfirmed: None }));
        true
    }

    /// Records where unsigned data came in that claims to be the client's.
    pub fn record_data(&mut self, ingress: &Ingress, now: Millis) {
        self.last_data = now;
        if *ingress != *self.confirmed_ingress() {
            let new = || Box::new(RemoteIngress { confirmed: Ingress::Here, unconfirmed: None });
            let unconfirmed = &mut self.remote_ingress.get_or_insert_with(new).unconfirmed;
            *unconfirmed = Some((ingress.clone(), now.plus(UNCONFIRMED_INGRESS_TIMEOUT)));
        }
    }

    /// The ingresses to which data for the client is sent: two while an unconfirmed one counts.
    pub fn egresses(&self, now: Millis) -> impl Iterator<Item = &Ingress> {
        let unconfirmed = self.remote_ingress.iter().filter_map(|remote| remote.unconfirmed.as_ref());
        let unconfirmed = unconfirmed.filter(move |(_, until)| *until > now).map(|(ingress, _)| ingress);
        std::iter::once(self.confirmed_ingress()).chain(unconfirmed)
    }

    fn confirmed_ingress(&self) -> &Ingress {
        self.remote_ingress.as_ref().map_or(&Ingress::Here, |remote| &remote.confirmed)
    }

    /// Records by which of its two addresses the client has sent to a port of this machine behind NAT.
    pub fn record_name(&mut self, port: u16, is_outside: bool) {
        self.outside_ports.retain(|known| *known != port);
        if is_outside {
            self.outside_ports.truncate(MAX_OUTSIDE_PORTS - 1);
            self.outside_ports.insert(0, port);
        }
    }

    /// The address by which the client knows a `peer` on this machine, which also has the address `outside`. ICE accepts
    /// an answer only from the address to which the request was sent.
    pub fn name_of(&self, peer: SocketAddr, outside: IpAddr, now: Millis) -> SocketAddr {
        let is_outside = self.is_permitted(outside, now)
            && (self.outside_ports.contains(&peer.port()) || !self.is_permitted(peer.ip(), now));
        if is_outside { SocketAddr::new(outside, peer.port()) } else { peer }
    }

    /// Whether the client has sent data lately. A new allocation counts as in use too.
    pub fn is_in_use(&self, now: Millis) -> bool {
        self.last_data.plus(IN_USE_TIMEOUT) > now
    }

    /// The time at which its last relayed address expires.
    pub fn expires(&self) -> Millis {
        self.relays.iter().flatten().map(|relay| relay.expires).max().unwrap_or_default()
    }

    /// Removes the relayed address of a family, with its permissions and channels.
    pub fn remove_relay(&mut self, family: Family) -> Option<Relay> {
        self.permissions.retain(|peer, _| Family::of(*peer) != family);
        self.channels.retain(|_, channel| Family::of(channel.peer.ip()) != family);
        self.numbers.retain(|peer, _| Family::of(peer.ip()) != family);
        self.relays[family].take()
    }

    /// Installs or refreshes the permission for a peer's address. Returns false if there are too many.
    pub fn permit_peer(&mut self, peer: IpAddr, now: Millis) -> bool {
        self.permit_until(peer, now.plus(PERMISSION_LIFETIME), now)
    }

    /// Installs a permission until `until`. One that lasts longer is kept.
    fn permit_until(&mut self, peer: IpAddr, until: Millis, now: Millis) -> bool {
        let known = self.permissions.get(&peer).copied();
        if known.is_none() && self.permissions.len() >= MAX_PEERS {
            self.permissions.retain(|_, expires| *expires > now);
            if self.permissions.len() >= MAX_PEERS {
                return false;
            }
        }
        self.permissions.insert(peer, known.unwrap_or_default().max(until));
        true
    }

    pub fn is_permitted(&self, peer: IpAddr, now: Millis) -> bool {
        self.relay_for(peer, now).is_some() && self.permissions.get(&peer).is_some_and(|expires| *expires > now)
    }

    /// Binds a channel to a peer, or refreshes the binding. Fails if the number is out of range, if the number or the
    /// peer is bound otherwise, or if there are too many.
    pub fn bind(&mut self, number: u16, peer: SocketAddr, now: Millis) -> Result<(), TurnRefusal> {
        if !CHANNELS.contains(&number) {
            return Err(TurnRefusal::BadRequest);
        }
        self.forget_channels(now);
        let bound = (self.channels.get(&number).map(|channel| channel.peer), self.numbers.get(&peer).copied());
        match bound {
            (None, None) if self.channels.len() >= MAX_PEERS => return Err(TurnRefusal::Peers),
            (None, None) => {}
            (Some(known), Some(other)) if known == peer && other == number => {}
            _ => return Err(TurnRefusal::BadRequest),
        }
        // In RFC 8656 the permission ends after five minutes. But some clients refresh only their channels, shortly
        // before the ten minutes are over.
        let expires = now.plus(CHANNEL_LIFETIME);
        if !self.permit_until(peer.ip(), expires, now) {
            return Err(TurnRefusal::Peers);
        }
        self.channels.insert(number, Channel { peer, expires });
        self.numbers.insert(peer, number);
        Ok(())
    }

    pub fn peer_of(&self, number: u16, now: Millis) -> Option<SocketAddr> {
        self.channels.get(&number).filter(|channel| channel.expires > now).map(|channel| channel.peer)
    }

    pub fn channel_of(&self, peer: SocketAddr, now: Millis) -> Option<u16> {
        let number = *self.numbers.get(&peer)?;
        self.peer_of(number, now).map(|_| number)
    }

    /// The relayed address of the same family as a peer's address.
    pub fn relay_for(&self, peer: IpAddr, now: Millis) -> Option<&Relay> {
        self.relays[Family::of(peer)].as_ref().filter(|relay| relay.expires > now)
    }

    pub fn sweep(&mut self, now: Millis) {
        self.permissions.retain(|_, expires| *expires > now);
        self.forget_channels(now);
    }

    fn forget_channels(&mut self, now: Millis) {
        let before = self.channels.len();
        self.channels.retain(|_, channel| channel.expires > now);
        if self.channels.len() < before {
            self.numbers.retain(|_, number| self.channels.get(number).is_some());
        }
    }
}
