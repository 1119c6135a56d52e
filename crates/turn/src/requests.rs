//! Requests of clients: authentication, Binding, and changes of an allocation.
//!
//! The syntax of a request is checked first, then the nonce, the credentials, and last the allocation. So nobody learns
//! of allocations without credentials, and a client takes no memory before it has proven them.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use stun_types::AddressFamily;
use stun_types::attribute::{
    Attribute as _, AttributeFromRaw, AttributeStaticType, ErrorCode, MessageIntegrity, Nonce, Realm, Username,
    XorMappedAddress,
};
use stun_types::message::{BINDING, Message, MessageWriteExt, MessageWriteVec, StunParseError};
use turn_types::attribute::{ChannelNumber, Lifetime, RequestedAddressFamily, XorPeerAddress};
use turn_types::message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION, REFRESH};

use waystation_domain::address::AddressKey;
use waystation_observe::metrics::count;

use super::allocation::{Allocation, DEFAULT_LIFETIME, MAX_LIFETIME};
use super::auth::Credentials;
use super::classic::ClassicRequest;
use super::client::{Client, Ingress, Transport};
use super::family::Family;
use super::integrity::Key;
use super::nonce::Nonces;
use super::refusal::TurnRefusal;
use super::responses::{Attributes, Code, Response, refuse, refuse_unknown, sign, succeed};
use super::server::Server;
use super::shared::Shared;
use super::socket_io::{Io, Now};

impl Server {
    pub(super) fn request(
        &mut self,
        client: Client,
        ingress: &Ingress,
        message: &Message<'_>,
        now: Now,
        io: &mut impl Io,
    ) {
        let response = match message.method() {
            BINDING => self.binding(client, message),
            ALLOCATE | REFRESH | CREATE_PERMISSION | CHANNEL_BIND => {
                self.authenticated_request(client, ingress, message, now, io)
            }
            // These include Connect and ConnectionBind (RFC 6062).
            _ => self.respond_unauthenticated(client, message, || self.refuse_bad_request(message)),
        };
        if let Some(response) = response {
            self.respond(client, ingress, &response, io);
        }
    }

    /// Handles a message that is not STUN of RFC 5389 or later.
    pub(super) fn classic_binding(&mut self, client: Client, ingress: &Ingress, bytes: &[u8], io: &mut impl Io) {
        let Some(request) = ClassicRequest::parse(bytes) else { return self.shared.refuse(TurnRefusal::Malformed) };
        if !self.shared.may_answer(client.address.ip()) {
            return self.shared.refuse(TurnRefusal::Rate);
        }
        if request.unsupported.is_some() {
            self.shared.refuse(TurnRefusal::UnknownAttribute);
        } else {
            self.shared.metrics.turn.bindings.inc();
        }
        self.respond(client, ingress, &request.response(client.address), io);
    }

    fn refuse_bad_request(&self, message: &Message<'_>) -> Option<Response> {
        self.shared.refuse(TurnRefusal::BadRequest);
        refuse(message, ErrorCode::BAD_REQUEST, &[], None)
    }

    /// Makes a response for a client without valid credentials or nonce. Over UDP the address may be forged, so each
    /// gets a limited number of responses. But a client that gets no new nonce in time would lose its allocation.
    fn respond_unauthenticated(
        &self,
        client: Client,
        message: &Message<'_>,
        response: impl FnOnce() -> Option<Response>,
    ) -> Option<Response> {
        let is_limited = client.transport == Transport::Udp && !self.shared.may_answer(client.address.ip());
        if is_limited && !self.is_signed_by_owner(client, message) {
            self.shared.refuse(TurnRefusal::Rate);
            return None;
        }
        response()
    }

    /// Whether a client has signed a request about its own allocation, with whatever nonce.
    fn is_signed_by_owner(&self, client: Client, message: &Message<'_>) -> bool {
        self.allocations.get(&client).is_some_and(|allocation| {
            Key::new(&allocation.username, &allocation.password, &self.shared.settings.config.realm).has_signed(message)
        })
    }

    fn binding(&self, client: Client, message: &Message<'_>) -> Option<Response> {
        self.respond_unauthenticated(client, message, || {
            if let Some(response) = refuse_unknown(message, None) {
                self.shared.refuse(TurnRefusal::UnknownAttribute);
                return Some(response);
            }
            self.shared.metrics.turn.bindings.inc();
            let mut response = Message::builder_success(message, MessageWriteVec::with_capacity(64));
            response.add_attribute(&XorMappedAddress::new(client.address, message.transaction_id())).ok()?;
            sign(response, None)
        })
    }

    fn authenticated_request(
        &mut self,
        client: Client,
        ingress: &Ingress,
        message: &Message<'_>,
        now: Now,
        io: &mut impl Io,
    ) -> Option<Response> {
        self.end_expired(client, now, io);
        let credentials = match self.authenticate(client, message, now) {
            Ok(credentials) => credentials,
            Err(code) => return self.challenge(client, message, code, None, now),
        };
        let key = credentials.key.clone();
        if let Some(allocation) = self.allocations.get_mut(&client)
            && allocation.username == credentials.username
            && !allocation.confirm_ingress(ingress, credentials.nonce, message.transaction_id())
        {
            // The client repeats the request with the new nonce by itself, and nobody else can sign it.
            let now = Now { wall: allocation.requests.next_nonce(now.wall), ..now };
            return self.challenge(client, message, ErrorCode::STALE_NONCE, Some(&key), now);
        }
        if let Some(response) = refuse_unknown(message, Some(&key)) {
            self.shared.refuse(TurnRefusal::UnknownAttribute);
            return Some(response);
        }
        let result = match message.method() {
            ALLOCATE => self.allocate(client, message, credentials, now, io).transpose()?,
            _ => self.change_allocation(client, message, &credentials, now, io),
        };
        match result {
            Ok(attributes) => succeed(message, &attributes, &key),
            Err(TurnRefusal::Draining) => self.redirect(client, message, &key, now),
            Err(refusal) => {
                self.shared.refuse_client(refusal, Some(AddressKey::from(client.address.ip())));
                let code = refusal.code();
                if code == ErrorCode::ALLOCATION_QUOTA_REACHED {
                    // Alerts watch this sum of the three quotas.
                    count(&self.shared.metrics.turn.refused, "quota");
                }
                match code {
                    ErrorCode::UNAUTHORIZED => self.challenge(client, message, code, Some(&key), now),
                    _ => refuse(message, code, &[], Some(&key)),
                }
            }
        }
    }

    /// Checks nonce and credentials. Those of an allocation remain valid for it after they have expired, because a call
    /// outlives them.
    fn authenticate(&self, client: Client, message: &Message<'_>, now: Now) -> Result<Credentials, Code> {
        // The challenge offers no other algorithm, so a request with only MESSAGE-INTEGRITY-SHA256 counts as unsigned
        // (RFC 8489, section 9.2.1).
        if !message.has_attribute(MessageIntegrity::TYPE) {
            return Err(ErrorCode::UNAUTHORIZED);
        }
        let (Ok(username), Ok(_), Ok(nonce)) =
            (message.attribute::<Username>(), message.attribute::<Realm>(), message.attribute::<Nonce>())
        else {
            return Err(ErrorCode::BAD_REQUEST);
        };
        let check = if message.has_method(ALLOCATE) { Nonces::check_for_allocate } else { Nonces::check };
        let made = check(&self.shared.nonces, nonce.nonce(), client.address, now.wall);
        let nonce = made.ok_or(ErrorCode::STALE_NONCE)?;
        let username = username.username();
        let known = self.allocations.get(&client).filter(|allocation| allocation.username == username);
        let known = known.map(|allocation| &allocation.password);
        Credentials::verify(&self.shared, message, username, known, nonce).map_err(|refusal| {
            self.shared.refuse(refusal);
            refusal.code()
        })
    }

    /// Refuses a request without valid credentials, and sends a realm and a nonce for new ones. If the key is known,
    /// because the credentials have expired or the request may be a replay, the response is signed.
    fn challenge(
        &self,
        client: Client,
        message: &Message<'_>,
        code: Code,
        key: Option<&Key>,
        now: Now,
    ) -> Option<Response> {
        self.respond_unauthenticated(client, message, || {
            if code == ErrorCode::BAD_REQUEST {
                return self.refuse_bad_request(message);
            }
            let realm = Realm::new(&self.shared.settings.config.realm).ok()?;
            let nonce = Nonce::new(&self.shared.nonces.make(client.address, now.wall)).ok()?;
            refuse(message, code, &[&realm, &nonce], key)
        })
    }

    /// Handles requests about the client's allocation: Refresh, CreatePermission and ChannelBind.
    fn change_allocation(
        &mut self,
        client: Client,
        message: &Message<'_>,
        credentials: &Credentials,
        now: Now,
        io: &mut impl Io,
    ) -> Result<Attributes, TurnRefusal> {
        let allocation = self.allocations.get_mut(&client).ok_or(TurnRefusal::Mismatch)?;
        if allocation.username != credentials.username {
            return Err(TurnRefusal::OtherUser);
        }
        match message.method() {
            REFRESH => {
                let wanted = requested_family(message, TurnRefusal::PeerFamily)?;
                if wanted.is_some_and(|family| allocation.relays[family].is_none()) {
                    return Err(TurnRefusal::PeerFamily);
                }
                let lifetime = lifetime(message)?;
                // If the allocation has two relayed addresses, the request is about the named family, or about both
                // (RFC 8656, section 8.1).
                let is_meant = |family: &Family| wanted.is_none_or(|wanted| wanted == *family);
                if lifetime.is_zero() {
                    Family::ALL.into_iter().filter(is_meant).for_each(|family| self.end_relay(client, family, io));
                } else {
                    for family in Family::ALL.into_iter().filter(is_meant) {
                        if let Some(relay) = &mut allocation.relays[family] {
                            relay.expires = now.monotonic.plus(lifetime);
                        }
                    }
                }
                Ok(vec![Box::new(seconds(lifetime))])
            }
            CREATE_PERMISSION => {
                let peers = peers(message)?;
                peers.iter().try_for_each(|peer| may_reach(&self.shared, allocation, peer.ip(), now))?;
                let fits = peers.iter().all(|peer| allocation.permit_peer(peer.ip(), now.monotonic));
                if fits { Ok(Attributes::new()) } else { Err(TurnRefusal::Peers) }
            }
            _ => {
                let channel = message.attribute::<ChannelNumber>().map_err(|_| TurnRefusal::BadRequest)?;
                let peer = message.attribute::<XorPeerAddress>().map_err(|_| TurnRefusal::BadRequest)?;
                let peer = peer.addr(message.transaction_id());
                may_reach(&self.shared, allocation, peer.ip(), now)?;
                allocation.bind(channel.channel(), peer, now.monotonic)?;
                Ok(Attributes::new())
            }
        }
    }
}

/// Checks that the client of an allocation may reach a peer.
fn may_reach(shared: &Shared, allocation: &Allocation, peer: IpAddr, now: Now) -> Result<(), TurnRefusal> {
    if allocation.relay_for(peer, now.monotonic).is_none() {
        return Err(TurnRefusal::PeerFamily);
    }
    shared.check_peer(peer)
}

fn peers(message: &Message<'_>) -> Result<Vec<SocketAddr>, TurnRefusal> {
    let mut peers = Vec::new();
    for (_, raw) in message.iter_attributes().filter(|(_, raw)| raw.get_type() == XorPeerAddress::TYPE) {
        let peer = XorPeerAddress::try_from(&raw).map_err(|_| TurnRefusal::BadRequest)?;
        peers.push(peer.addr(message.transaction_id()));
    }
    if peers.is_empty() { Err(TurnRefusal::BadRequest) } else { Ok(peers) }
}

/// Reads an attribute that may be missing.
pub(super) fn optional<'a, A: AttributeFromRaw<'a> + AttributeStaticType>(
    message: &'a Message<'a>,
) -> Result<Option<A>, TurnRefusal> {
    match message.attribute() {
        Ok(attribute) => Ok(Some(attribute)),
        Err(StunParseError::MissingAttribute(_)) => Ok(None),
        Err(_) => Err(TurnRefusal::BadRequest),
    }
}

/// Reads the requested address family. `unknown` is the refusal if there is no such family.
pub(super) fn requested_family(message: &Message<'_>, unknown: TurnRefusal) -> Result<Option<Family>, TurnRefusal> {
    let wanted = optional::<RequestedAddressFamily>(message).map_err(|_| unknown)?;
    Ok(wanted.map(|wanted| if wanted.family() == AddressFamily::IPV6 { Family::V6 } else { Family::V4 }))
}

pub(super) fn lifetime(message: &Message<'_>) -> Result<Duration, TurnRefusal> {
    let asked = optional::<Lifetime>(message)?.map(|lifetime| Duration::from_secs(lifetime.seconds().into()));
    Ok(match asked {
        // Zero ends the allocation. It is valid in a Refresh only.
        Some(Duration::ZERO) if message.has_method(REFRESH) => Duration::ZERO,
        Some(asked) => asked.clamp(DEFAULT_LIFETIME, MAX_LIFETIME),
        None => DEFAULT_LIFETIME,
    })
}

pub(super) fn seconds(lifetime: Duration) -> Lifetime {
    Lifetime::new(u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX))
}
