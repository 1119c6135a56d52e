//! Rate limits by peer id and by address. Both are needed: anybody can generate peer ids, and many peers may share an
//! address.

use std::num::NonZeroU32;

use libp2p::PeerId;
use sha2::{Digest, Sha256};

use waystation_domain::address::AddressKey;
use waystation_security::limiter::{AddressLimiter, DigestKey, KeyedLimiter};

use super::streams::Connection;

/// The amount that one request is charged.
pub const ONE: NonZeroU32 = NonZeroU32::MIN;

/// Limits an amount per minute for each peer and for each address. `R` is the service's type of refusals.
#[derive(Debug)]
pub struct RateLimiter<R> {
    peers: KeyedLimiter<DigestKey>,
    addresses: AddressLimiter,
    over_peer: R,
    over_address: R,
}

/// The peer and the address to which something is charged.
#[derive(Debug, Clone, Copy)]
pub struct Payer {
    pub peer: DigestKey,
    pub address: Option<AddressKey>,
}

impl From<&Connection> for Payer {
    fn from(connection: &Connection) -> Self {
        Self { peer: peer_key(&connection.peer), address: connection.limit_key() }
    }
}

impl<R: Copy> RateLimiter<R> {
    /// Each limit comes with the refusal for exceeding it. `tracked` peers and `tracked` addresses have a budget of their
    /// own; all others share one.
    pub fn new(peer: (NonZeroU32, R), address: (NonZeroU32, R), tracked: usize) -> Self {
        let peers = KeyedLimiter::per_minute(peer.0, tracked);
        let addresses = KeyedLimiter::per_minute(address.0, tracked);
        Self { peers, addresses, over_peer: peer.1, over_address: address.1 }
    }

    pub fn set_rates(&self, peer: NonZeroU32, address: NonZeroU32) {
        self.peers.set_rate(peer);
        self.addresses.set_rate(address);
    }

    /// Charges `amount` to the peer, and then to its address. In this order a peer over its own limit costs others at its
    /// address nothing.
    pub fn charge(&self, payer: Payer, amount: NonZeroU32) -> Result<(), R> {
        self.charge_peer(payer, amount)?;
        self.charge_address(payer, amount)
    }

    pub fn charge_peer(&self, payer: Payer, amount: NonZeroU32) -> Result<(), R> {
        if self.peers.check_many(payer.peer, amount) { Ok(()) } else { Err(self.over_peer) }
    }

    pub fn charge_address(&self, payer: Payer, amount: NonZeroU32) -> Result<(), R> {
        let fits = payer.address.is_none_or(|address| self.addresses.check_many(address, amount));
        if fits { Ok(()) } else { Err(self.over_address) }
    }
}

/// The key of a peer in rate limits and quotas. It has a fifth of the size of a peer id.
pub fn peer_key(peer: &PeerId) -> DigestKey {
    let digest: [u8; 32] = Sha256::digest(peer.to_bytes()).into();
    DigestKey(std::array::from_fn(|at| digest[at]))
}

/// The digest of a subject as TURN user names and stored records have it.
pub fn hex_of(subject: DigestKey) -> String {
    format!("{:032x}", u128::from_be_bytes(subject.0))
}
