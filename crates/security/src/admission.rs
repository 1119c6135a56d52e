//! Admission limits of one node: connections in total, connections for each address, and requests for each address.
//!
//! Loopback is limited like other addresses, so a proxy on the same machine must be in the list of trusted proxies.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::limiter::{AddressLimiter, DigestKey, RateLimited};
use super::quota::{self, Quota};
use waystation_domain::address::AddressKey;
use waystation_domain::fair_share;

/// The limits of [`Admission`].
#[derive(Debug, Clone, Copy)]
pub struct AdmissionLimits {
    /// Most open connections.
    pub connections: usize,
    /// Most open connections from one address.
    pub connections_per_address: usize,
    /// Most requests, and most WebSocket handshakes, from one address in a minute.
    pub requests_per_minute: NonZeroU32,
    /// Most addresses whose request rates are tracked individually.
    pub tracked_addresses: usize,
}

/// Why a connection is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The node has as many connections as it may.
    #[error("this node serves as many connections as it may; try again later or another node")]
    Full,
    /// The address has as many connections as it may.
    #[error("too many connections from this address; close some first")]
    AddressFull,
}

/// A permit for an open connection, released when dropped.
pub type Permit = quota::Permit<Connections>;

/// Counts a connection for one client at its address, until it is dropped.
pub type ClientPermit = quota::Permit<(AddressKey, DigestKey)>;

/// The connections that one limit counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Connections {
    /// All of this port.
    All,
    /// Those from one address.
    Of(AddressKey),
}

/// Enforces the limits of one node.
#[derive(Debug)]
pub struct Admission {
    connections: usize,
    connections_per_address: AtomicUsize,
    requests: AddressLimiter,
    polls: AddressLimiter,
    tokens: AddressLimiter,
    upgrades: AddressLimiter,
    is_fair: AtomicBool,
    clients: Quota<(AddressKey, DigestKey)>,
    open: Quota<Connections>,
}

impl Admission {
    /// Returns an admission without open connections.
    #[must_use]
    pub fn new(limits: AdmissionLimits) -> Self {
        let limiter = || AddressLimiter::per_minute(limits.requests_per_minute, limits.tracked_addresses);
        Self {
            connections: limits.connections,
            connections_per_address: limits.connections_per_address.into(),
            requests: limiter(),
            polls: limiter(),
            tokens: limiter(),
            upgrades: limiter(),
            is_fair: true.into(),
            clients: Quota::default(),
            open: Quota::default(),
        }
    }

    /// Changes the limits of each address. Connections beyond the new limit stay open.
    pub fn set_address_limits(&self, connections: usize, requests_per_minute: NonZeroU32) {
        self.connections_per_address.store(connections, Ordering::Relaxed);
        [&self.requests, &self.polls, &self.tokens, &self.upgrades]
            .iter()
            .for_each(|limiter| limiter.set_rate(requests_per_minute));
    }

    /// Counts one request from an address.
    ///
    /// # Errors
    /// The time until the next request passes.
    pub fn request(&self, key: AddressKey) -> Result<(), RateLimited> {
        self.requests.check(key)
    }

    /// Refunds a request that its client's own limit has refused, so that a loop costs its neighbours nothing.
    pub fn refund_request(&self, key: AddressKey) {
        self.requests.refund(key);
    }

    /// Counts a WebSocket handshake or a registration. These have a budget of their own, which requests cannot use up.
    ///
    /// # Errors
    /// The time until the next one passes.
    pub fn upgrade(&self, key: AddressKey) -> Result<(), RateLimited> {
        self.upgrades.check(key)
    }

    /// Refunds the handshake of an admitted user, which counts for its subject instead.
    pub fn refund_upgrade(&self, key: AddressKey) {
        self.upgrades.refund(key);
    }

    /// Turns the [fair sharing](fair_share) of each address's connections on or off.
    pub fn set_fair(&self, is_fair: bool) {
        self.is_fair.store(is_fair, Ordering::Relaxed);
    }

    /// Counts an open connection for the client that it turns out to belong to, unless that has more than its share.
    #[must_use]
    pub fn client(&self, address: AddressKey, client: DigestKey) -> Option<ClientPermit> {
        let (connections, limit, _) = self.limit_of(address);
        let held = self.clients.used(&(address, client)) as u64;
        let fits = held == 0 || self.open.used(&connections) as u64 <= fair_share::ceiling(limit as u64, held);
        if fits || !self.is_fair.load(Ordering::Relaxed) {
            self.clients.take_one((address, client), usize::MAX)
        } else {
            None
        }
    }

    /// Returns an admission that refuses nobody.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::new(AdmissionLimits {
            connections: usize::MAX,
            connections_per_address: usize::MAX,
            requests_per_minute: NonZeroU32::MAX,
            tracked_addresses: 1,
        })
    }

    /// Counts one poll from a client that gives up for good after a rejection. Polls have a budget of their own, as
    /// large as that of the address's other requests, so that these cannot use it up.
    ///
    /// # Errors
    /// The time until the next poll passes.
    pub fn poll(&self, key: AddressKey) -> Result<(), RateLimited> {
        self.polls.check(key)
    }

    /// Counts a token before it is verified, in a third budget of the same size. This bounds the signatures that a
    /// stranger can have verified.
    ///
    /// # Errors
    /// The time until the next token passes.
    pub fn token(&self, key: AddressKey) -> Result<(), RateLimited> {
        self.tokens.check(key)
    }

    /// Refunds a token that was admitted, so that its holder has the same rates as at an open relay.
    pub fn refund_token(&self, key: AddressKey) {
        self.tokens.refund(key);
    }

    /// Admits a connection. Without a key it counts towards the total only. Connections of trusted proxies have none:
    /// their clients are counted by [`Admission::proxied_client`] once their addresses are known.
    ///
    /// # Errors
    /// The limit that is reached. Nothing is counted then.
    pub fn connection(&self, key: Option<AddressKey>) -> Result<Permit, Refusal> {
        let all = (Connections::All, self.connections, Refusal::Full);
        self.open.take(1, [all].into_iter().chain(key.map(|key| self.limit_of(key))))
    }

    /// Counts the client of a connection that a trusted proxy has made. The connection is already in the total.
    ///
    /// # Errors
    /// [`Refusal::AddressFull`].
    pub fn proxied_client(&self, key: AddressKey) -> Result<Permit, Refusal> {
        self.open.take(1, [self.limit_of(key)])
    }

    /// Returns the number of open connections.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.open.used(&Connections::All)
    }

    fn limit_of(&self, key: AddressKey) -> (Connections, usize, Refusal) {
        (Connections::Of(key), self.connections_per_address.load(Ordering::Relaxed), Refusal::AddressFull)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    fn key(n: u32) -> AddressKey {
        AddressKey::from(IpAddr::V4(Ipv4Addr::from_bits(n)))
    }

    fn with_limits(connections: usize, connections_per_address: usize) -> Admission {
        let requests_per_minute = NonZeroU32::new(60).unwrap();
        let limits =
            AdmissionLimits { connections, connections_per_address, requests_per_minute, tracked_addresses: 10 };
        Admission::new(limits)
    }

    #[test]
    fn connections_are_bounded_in_all_and_per_address() {
        let admission = with_limits(3, 2);
        let first = admission.connection(Some(key(1))).unwrap();
        let _second = admission.connection(Some(key(1))).unwrap();
        assert_eq!(admission.connection(Some(key(1))).unwrap_err(), Refusal::AddressFull);
        let _third = admission.connection(Some(key(2))).unwrap();
        assert_eq!(admission.connection(Some(key(3))).unwrap_err(), Refusal::Full);
        drop(first);
        assert!(admission.connection(Some(key(1))).is_ok());
    }

    #[test]
    fn closed_connections_leave_no_counts() {
        let admission = with_limits(3, 2);
        drop((admission.connection(Some(key(1))), admission.connection(None), admission.proxied_client(key(2))));
        assert_eq!(admission.connections(), 0);
        assert_eq!([1, 2].map(|n| admission.open.used(&Connections::Of(key(n)))), [0, 0]);
    }

    #[test]
    fn clients_of_a_proxy_count_by_their_own_address() {
        let admission = with_limits(10, 1);
        let _one = (admission.connection(None).unwrap(), admission.proxied_client(key(1)).unwrap());
        let _two = (admission.connection(None).unwrap(), admission.proxied_client(key(2)).unwrap());
        assert_eq!(admission.proxied_client(key(1)).unwrap_err(), Refusal::AddressFull);
        assert_eq!(admission.connections(), 2);
    }
}
