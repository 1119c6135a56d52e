//! Profiles of peers.

use std::sync::Arc;

use libp2p::PeerId;

use crate::replicated::Account;
use crate::replicated::table::Entry;
use waystation_domain::clock::{Epoch, Millis};

use super::limits::REFRESH_INTERVAL;
use super::name::Name;

/// Memory that a profile is charged besides its texts, in bytes: the profile, and its entries in the indexes by peer,
/// by stamp and by expiry, whose tables may be half empty.
const OVERHEAD_BYTES: usize = 768;

/// Memory that a profile is charged for each n-gram of its name, in bytes. It is the cost of an n-gram that no other
/// name has: 12 bytes with the name, and 41 bytes in the index, whose table may be half empty. An n-gram of many names
/// costs less.
const NGRAM_BYTES: usize = 104;

/// The profile of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Profile {
    pub peer: PeerId,
    /// The display name; empty in a tombstone.
    pub name: Name,
    /// The relay through which the peer is reached. Empty: any node of the cluster.
    pub relay: Arc<str>,
    pub expires: Millis,
    /// Orders all profiles, and contains the time at which the peer was last seen.
    pub stamp: Epoch,
    /// The client address to which its memory is charged, if any.
    pub account: Option<Account>,
}

impl Profile {
    /// When the peer last registered.
    #[must_use]
    pub fn last_seen(&self) -> Millis {
        Millis(self.stamp.0 >> 16)
    }

    /// Whether `newer` need not be stored: it has the same content and is hardly newer.
    #[must_use]
    pub fn makes_redundant(&self, newer: &Self) -> bool {
        let is_same = self.name == newer.name && self.relay == newer.relay;
        // A profile with a short lifetime must be renewed well before it expires.
        let interval = REFRESH_INTERVAL.min(self.expires.since(self.last_seen()) / 4);
        is_same && newer.last_seen().since(self.last_seen()) < interval
    }
}

impl Entry for Profile {
    type Key = PeerId;

    fn key(&self) -> PeerId {
        self.peer
    }

    fn peer(&self) -> PeerId {
        self.peer
    }

    fn stamp(&self) -> Epoch {
        self.stamp
    }

    fn expires(&self) -> Millis {
        self.expires
    }

    fn account(&self) -> Option<Account> {
        self.account
    }

    fn charge(&self) -> usize {
        OVERHEAD_BYTES + self.name.len() + self.relay.len() + NGRAM_BYTES * self.name.ngrams().len()
    }

    fn is_tombstone(&self) -> bool {
        self.name.is_empty()
    }

    fn to_tombstone(&self, expires: Millis) -> Self {
        Self { name: "".into(), relay: "".into(), expires, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_profile_is_redundant_for_a_while() {
        let known = Profile {
            peer: PeerId::random(),
            name: "Ann".into(),
            relay: "".into(),
            expires: Millis(1 << 40),
            stamp: Epoch(7 << 16),
            account: None,
        };
        let later = |by: u64| Profile { stamp: Epoch((7 + by) << 16), ..known.clone() };
        let interval = u64::try_from(REFRESH_INTERVAL.as_millis()).unwrap();
        assert!(known.makes_redundant(&later(interval - 1)));
        assert!(!known.makes_redundant(&later(interval)));
        assert!(!known.makes_redundant(&Profile { name: "Bo".into(), ..later(1) }));
        assert!(!known.makes_redundant(&Profile { relay: "/x".into(), ..later(1) }));
        let short = Profile { expires: Millis(7 + 400), ..known.clone() };
        assert!(short.makes_redundant(&later(99)) && !short.makes_redundant(&later(100)));
    }
}
