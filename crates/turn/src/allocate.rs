//! The Allocate request: opens relayed addresses.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use stun_types::AddressFamily;
use stun_types::attribute::{AlternateServer, AttributeStaticType, AttributeWrite, ErrorCode, Nonce, XorMappedAddress};
use stun_types::message::Message;
use turn_types::attribute::{
    AdditionalAddressFamily, AddressErrorCode, EvenPort, RequestedTransport, ReservationToken, XorRelayedAddress,
};

use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_observe::work::Work;
use waystation_security::proxy_protocol::Policy;

use super::addresses::Addresses;
use super::allocation::{Allocation, Relay};
use super::auth::Credentials;
use super::client::{Client, Transport};
use super::failure::Failure;
use super::family::Family;
use super::integrity::Key;
use super::ports::Port;
use super::quota::UserDigest;
use super::refusal::TurnRefusal;
use super::requests::{lifetime, optional, requested_family, seconds};
use super::responses::{Attributes, Response, refuse};
use super::server::Server;
use super::server_info::ServerInfo;
use super::socket_io::{Io, Now};

/// Attempts to open a port for one allocation: another program may use some of the range.
const MAX_PORT_ATTEMPTS: usize = 16;

impl Server {
    /// Returns the attributes of the response, or `None` if the request waits for other nodes.
    pub(super) fn allocate(
        &mut self,
        client: Client,
        message: &Message<'_>,
        credentials: Credentials,
        now: Now,
        io: &mut impl Io,
    ) -> Result<Option<Attributes>, TurnRefusal> {
        if let Some(allocation) = self.allocations.get(&client) {
            // The response to the first copy of the request may have been lost.
            let is_repeat =
                allocation.transaction == message.transaction_id() && allocation.username == credentials.username;
            if !is_repeat {
                return Err(TurnRefusal::Mismatch);
            }
            return Ok(Some(self.attributes(client, message, allocation, now)));
        }
        let outcome = self.make_allocation(client, message, credentials, now, io);
        let work = &self.shared.metrics.work;
        match &outcome {
            Ok(Some(_)) => work.served(Work::Allocations),
            Ok(None) => {}
            Err(limit @ Failure::Refused(TurnRefusal::Full | TurnRefusal::NoPort | TurnRefusal::LookUps)) => {
                limit.fault_of_node().into_iter().for_each(|error| work.limited(Work::Allocations, error));
            }
            Err(failure) => failure.fault_of_node().into_iter().for_each(|error| work.failed(Work::Allocations, error)),
        }
        outcome.map_err(|failure| failure.refusal())
    }

    fn make_allocation(
        &mut self,
        client: Client,
        message: &Message<'_>,
        credentials: Credentials,
        now: Now,
        io: &mut impl Io,
    ) -> Result<Option<Attributes>, Failure> {
        let address = AddressKey::from(client.address.ip());
        let user = credentials.user(address, now.wall).ok_or(TurnRefusal::Expired)?;
        if self.is_blocked(&client, &credentials.username) {
            return Err(TurnRefusal::Blocked.into());
        }
        let transport = message.attribute::<RequestedTransport>().map_err(|_| TurnRefusal::BadRequest)?;
        if transport.protocol() != RequestedTransport::UDP {
            return Err(TurnRefusal::Transport.into());
        }
        let request = AllocateRequest::read(message)?;
        let expires = now.monotonic.plus(lifetime(message)?);
        if self.shared.is_draining() && self.can_follow_redirect(client) {
            return Err(TurnRefusal::Draining.into());
        }
        let config = self.shared.quota.config.load();
        let own = credentials.limits();
        let limit = own.turn_allocations().unwrap_or_else(|| credentials.max_allocations(&config));
        // Other nodes are not asked about a user without a limit.
        let Some(at_other_nodes) = (limit == usize::MAX).then_some(0).or_else(|| self.counted(user)) else {
            let is_waiting = self.count(client, user, message.as_bytes(), now);
            return if is_waiting { Ok(None) } else { Err(TurnRefusal::LookUps.into()) };
        };
        let permit = self.shared.quota.take(user, limit.saturating_sub(at_other_nodes), own.turn_rate(), address)?;
        let (relays, reservation) = self.open_relays(user, &request, expires, now, io)?;
        let owner = Arc::new(client);
        for family in Family::ALL {
            if let Some(relay) = &relays[family] {
                self.clients[family].insert(relay.port.number, owner.clone());
                self.shared.set_worker(family, relay.port.number, Some(self.worker));
            }
        }
        let registration = self.shared.own_clients.add(owner.clone(), self.worker, user, now.monotonic);
        let transaction = message.transaction_id();
        let allocation = Allocation::new(transaction, credentials, permit, registration, relays, reservation, now);
        self.shared.metrics.turn.allocations.inc();
        self.shared.metrics.turn.allocated.inc();
        self.shared.add_in_use(self.worker);
        self.in_use += 1;
        let attributes = self.attributes(client, message, &allocation, now);
        self.allocations.insert(owner, Box::new(allocation));
        Ok(Some(attributes))
    }

    /// Whether a client can use the IP address in a redirect. Over TLS it cannot, because the certificate is for a name.
    /// The clients of a proxy may use TLS up to there, and may reach nothing else.
    fn can_follow_redirect(&self, client: Client) -> bool {
        match client.transport {
            Transport::Udp => true,
            Transport::Tcp => {
                let settings = &self.shared.settings;
                settings.proxy_protocol != Policy::Required && !settings.proxies.contains(client.address.ip())
            }
            Transport::Tls => false,
        }
    }

    /// Refuses an Allocate request because this node drains, and names another node that serves the requested address
    /// family, if there is one (RFC 8489, section 10).
    pub(super) fn redirect(&self, client: Client, message: &Message<'_>, key: &Key, now: Now) -> Option<Response> {
        // A reservation token names a port of this node.
        let request = AllocateRequest::read(message).ok().filter(|request| request.token.is_none());
        let family = Family::of(client.address.ip());
        let nodes = self.shared.nodes.load();
        let reached_at = |server: &ServerInfo| server.address(family, client.transport);
        let server = request.and_then(|request| {
            nodes.open_server(|server| request.is_served(&server.ips) && reached_at(server).is_some())
        });
        let Some(address) = server.and_then(reached_at) else {
            self.shared.refuse(TurnRefusal::Draining);
            return refuse(message, TurnRefusal::Draining.code(), &[], Some(key));
        };
        // RFC 8489 suggests a second address, of the other family. But libjuice takes the last one, and its machine may
        // lack that family.
        let alternate = AlternateServer::new(address);
        // libwebrtc signs with this nonce at the other node, and gives up if that refuses it. Over TCP, and behind many
        // NATs, it comes from another port then.
        let nonce = Nonce::new(&self.shared.nonces.make_for_all_ports(client.address, now.wall)).ok()?;
        self.shared.refuse(TurnRefusal::Redirected);
        refuse(message, TurnRefusal::Redirected.code(), &[&alternate, &nonce], Some(key))
    }

    /// The attributes of a success response that describe an allocation.
    fn attributes(&self, client: Client, message: &Message<'_>, allocation: &Allocation, now: Now) -> Attributes {
        let transaction = message.transaction_id();
        let wants_both = message.has_attribute(AdditionalAddressFamily::TYPE);
        let mut attributes = Attributes::new();
        for family in Family::ALL {
            match &allocation.relays[family] {
                Some(relay) => attributes.push(Box::new(XorRelayedAddress::new(relay.address, transaction))),
                None if wants_both => attributes.extend(self.address_error(family)),
                None => {}
            }
        }
        attributes.push(Box::new(XorMappedAddress::new(client.address, transaction)));
        attributes.push(Box::new(seconds(allocation.expires().since(now.monotonic))));
        if let Some(token) = allocation.reservation {
            attributes.push(Box::new(ReservationToken::new(token)));
        }
        attributes
    }

    /// The ADDRESS-ERROR-CODE for a family that the client has requested in vain besides the other one.
    fn address_error(&self, family: Family) -> Option<Box<dyn AttributeWrite>> {
        let code = match self.shared.public()[family] {
            Some(_) => ErrorCode::INSUFFICIENT_CAPACITY,
            None => ErrorCode::ADDRESS_FAMILY_NOT_SUPPORTED,
        };
        let named = if family == Family::V4 { AddressFamily::IPV4 } else { AddressFamily::IPV6 };
        Some(Box::new(AddressErrorCode::new(named, ErrorCode::builder(code).build().ok()?)))
    }

    /// Opens the requested relayed addresses. If the request reserves the port after an even one, returns the token for
    /// it too.
    fn open_relays(
        &self,
        user: UserDigest,
        request: &AllocateRequest,
        expires: Millis,
        now: Now,
        io: &mut impl Io,
    ) -> Result<([Option<Relay>; 2], Option<u64>), Failure> {
        let Addresses { public, was_offered, .. } = **self.shared.addresses.load();
        if public.iter().all(Option::is_none) {
            return Err(TurnRefusal::NoPublicAddress.into());
        }
        let mut relays = [None, None];
        if let Some(token) = request.token {
            let (family, port) = self.shared.reservations.take(token, now.monotonic).ok_or(TurnRefusal::Reservation)?;
            let ip = public[family].ok_or(Failure::FamilyLost)?;
            relays[family] = Some(self.open_relay(ip, port, expires, io)?.ok_or(TurnRefusal::Reservation)?);
            return Ok((relays, None));
        }
        let families = request.families(&public);
        if !request.is_served(&public) {
            let is_lost = Family::ALL.iter().any(|family| families[*family] && was_offered[*family]);
            return Err(if is_lost { Failure::FamilyLost } else { TurnRefusal::Family.into() });
        }
        let (mut reservation, mut failure) = (None, Failure::from(TurnRefusal::NoPort));
        for family in Family::ALL {
            let Some(ip) = public[family].filter(|_| families[family]) else { continue };
            let (relay, next) = match self.open_free_relay(ip, request.even, expires, io) {
                Ok(Some(opened)) => opened,
                Ok(None) => continue,
                Err(error) => {
                    failure = error;
                    continue;
                }
            };
            if let Some(next) = next {
                reservation = self.shared.reservations.add(user, family, next, now.monotonic);
                if reservation.is_none() {
                    io.close(family, relay.port.number);
                    return Err(TurnRefusal::Reservation.into());
                }
            }
            relays[family] = Some(relay);
        }
        if relays.iter().all(Option::is_none) { Err(failure) } else { Ok((relays, reservation)) }
    }

    /// Opens any free port, or an even one, and takes the port after it if that is to be reserved. Returns `None` if no
    /// port is free.
    fn open_free_relay(
        &self,
        ip: IpAddr,
        even: Option<bool>,
        expires: Millis,
        io: &mut impl Io,
    ) -> Result<Option<(Relay, Option<Port>)>, Failure> {
        let ports = &self.shared.ports[Family::of(ip)];
        let take = || match even {
            None => Some((ports.take()?, None)),
            Some(with_next) => ports.take_even(with_next),
        };
        let mut outcome = Ok(None);
        for (port, next) in std::iter::from_fn(take).take(MAX_PORT_ATTEMPTS) {
            match self.open_relay(ip, port, expires, io) {
                Ok(Some(relay)) => return Ok(Some((relay, next))),
                Ok(None) => {}
                // A security policy may forbid only some ports.
                Err(failure) => outcome = Err(failure),
            }
        }
        outcome
    }

    /// Opens a port for a relayed address at `ip`. Returns `None` if another program has the port.
    fn open_relay(&self, ip: IpAddr, port: Port, expires: Millis, io: &mut impl Io) -> Result<Option<Relay>, Failure> {
        match io.open(Family::of(ip), port.number) {
            Ok(()) => Ok(Some(Relay { address: SocketAddr::new(ip, port.number), port, expires })),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                self.shared.refuse(TurnRefusal::PortInUse);
                Ok(None)
            }
            Err(error) => {
                self.shared.log_unopened_relay(&error);
                Err(Failure::Socket(error))
            }
        }
    }
}

/// The attributes of an Allocate request that select ports.
struct AllocateRequest {
    /// Whether IPv4 and IPv6 are requested; `None`: no family is named.
    families: Option<[bool; 2]>,
    /// EVEN-PORT: an even port is requested, and if true, the next one is to be reserved.
    even: Option<bool>,
    /// RESERVATION-TOKEN: the port that was reserved with it is requested.
    token: Option<u64>,
}

impl AllocateRequest {
    fn read(message: &Message<'_>) -> Result<Self, TurnRefusal> {
        let family = requested_family(message, TurnRefusal::Family)?;
        // The attribute can name IPv6 only: one that names IPv4 is unreadable here (RFC 8656, section 7.2).
        let wants_both = optional::<AdditionalAddressFamily>(message)?.is_some();
        let even = optional::<EvenPort>(message)?.map(|even| even.requested());
        let token = optional::<ReservationToken>(message)?.map(|token| token.token());
        // The same section excludes these combinations.
        let is_wrong = (token.is_some() && (even.is_some() || family.is_some() || wants_both))
            || (wants_both && (family.is_some() || even == Some(true)));
        if is_wrong {
            return Err(TurnRefusal::BadRequest);
        }
        let families =
            if wants_both { Some([true; 2]) } else { family.map(|named| Family::ALL.map(|each| each == named)) };
        Ok(Self { families, even, token })
    }

    /// The families that a server with these public addresses is to allocate. RFC 8656 makes IPv4 the default, but
    /// browsers never name a family, so a server that has only IPv6 would be of no use to them.
    fn families(&self, public: &[Option<IpAddr>; 2]) -> [bool; 2] {
        let has_v4 = public[Family::V4].is_some();
        self.families.unwrap_or([has_v4, !has_v4])
    }

    /// Whether a server with these public addresses has any of the requested families.
    fn is_served(&self, public: &[Option<IpAddr>; 2]) -> bool {
        self.families(public).iter().zip(public).any(|(is_wanted, public)| *is_wanted && public.is_some())
    }
}
