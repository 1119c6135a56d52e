//! The in-memory list of the keys, subjects and networks that an operator has blocked, which the services check for
//! each client. The cluster fills it from replicated records.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use ipnet::IpNet;
use parking_lot::RwLock;

use super::address_digests::AddressDigests;
use super::limiter::DigestKey;
use waystation_crypto::identity::ClientId;

/// The close code and reason for a blocked WebSocket. The code mirrors HTTP's 403.
pub const BLOCKED: (u16, &str) = (4403, "blocked");

/// The client or network to which a block applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Target {
    /// A key, a subject or an address, by its digest.
    Digest(DigestKey),
    /// All addresses of a network.
    Network(IpNet),
}

impl Target {
    /// Parses the text that [`fmt::Display`] writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        DigestKey::from_hex(text).map(Self::Digest).or_else(|| text.parse().ok().map(Self::Network))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Digest(digest) => f.write_str(&hex::encode(digest.0)),
            Self::Network(network) => network.fmt(f),
        }
    }
}

/// The blocks of one node. A check costs one atomic read while there are none.
#[derive(Debug, Default)]
pub struct Blocklist {
    /// The keys by which the digests of addresses are made and recognised.
    pub addresses: AddressDigests,
    has_any: AtomicBool,
    table: RwLock<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// The end of each block, if it has one.
    ends: HashMap<Target, Option<SystemTime>>,
    /// The blocked peer id of each key that was blocked under that spelling.
    peer_ids: HashMap<DigestKey, Target>,
    /// The prefix lengths of all networks that were ever blocked. An address is looked up once for each length.
    prefixes: BTreeSet<u8>,
}

impl Blocklist {
    /// Blocks a target until `end`, or for good. A time in the past unblocks it.
    pub fn set(&self, target: Target, end: Option<SystemTime>) {
        let mut table = self.table.write();
        if let Target::Network(network) = target {
            table.prefixes.insert(network.prefix_len());
        }
        if end.is_none_or(|end| end > SystemTime::now()) {
            table.ends.insert(target, end);
        } else if table.ends.remove(&target).is_some() {
            table.peer_ids.retain(|_, peer_id| *peer_id != target);
        }
        self.has_any.store(!table.ends.is_empty(), Ordering::Relaxed);
    }

    /// Makes the block of a peer id apply to the key in it too, until that block ends.
    pub fn extend_to_key(&self, peer_id: Target, key: &[u8]) {
        let mut table = self.table.write();
        if table.has(peer_id) {
            table.peer_ids.insert(DigestKey::of_key(key), peer_id);
        }
    }

    /// Whether nothing is blocked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.has_any.load(Ordering::Relaxed)
    }

    /// Whether the key or subject with this digest is blocked.
    #[must_use]
    pub fn has(&self, digest: DigestKey) -> bool {
        if self.is_empty() {
            return false;
        }
        let table = self.table.read();
        table.has(Target::Digest(digest)) || table.peer_ids.get(&digest).is_some_and(|peer_id| table.has(*peer_id))
    }

    /// Whether a public key is blocked.
    #[must_use]
    pub fn has_key(&self, key: &[u8]) -> bool {
        !self.is_empty() && self.has(DigestKey::of_key(key))
    }

    /// Whether a public key is blocked without an end, so that nobody will fetch its mail.
    #[must_use]
    pub fn has_key_for_good(&self, key: &[u8]) -> bool {
        let (digest, table) = (DigestKey::of_key(key), self.table.read());
        let is_endless = |target: &Target| table.ends.get(target) == Some(&None);
        is_endless(&Target::Digest(digest)) || table.peer_ids.get(&digest).is_some_and(is_endless)
    }

    /// Whether an address is blocked.
    #[must_use]
    pub fn has_address(&self, address: IpAddr) -> bool {
        if self.is_empty() {
            return false;
        }
        let table = self.table.read();
        let mut networks = table.prefixes.iter().filter_map(|length| IpNet::new(address.to_canonical(), *length).ok());
        networks.any(|network| table.has(Target::Network(network.trunc())))
            || self.addresses.spellings(address.into()).any(|digest| table.has(Target::Digest(digest)))
    }

    /// Whether a TURN user or a libp2p peer is blocked. Its name may be a subject, the digest of one, or a peer id.
    #[must_use]
    pub fn has_user(&self, name: &str) -> bool {
        !self.is_empty()
            && (self.has(DigestKey::of_subject(name))
                || DigestKey::from_hex(name).is_some_and(|digest| self.has(digest))
                || ClientId::from_peer_id(name).is_some_and(|key| self.has_key(&key.0)))
    }
}

impl Table {
    fn has(&self, target: Target) -> bool {
        self.ends.get(&target).is_some_and(|end| end.is_none_or(|end| SystemTime::now() < end))
    }
}
