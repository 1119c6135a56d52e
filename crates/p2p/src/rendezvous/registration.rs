//! The registration of a peer in a namespace.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use libp2p::PeerId;

use crate::replicated::Account;
use crate::replicated::table::Entry;
use waystation_domain::clock::{Epoch, Millis};
use waystation_wire::p2p::peer_record::STANDARD;

use super::limits::MAX_TTL;

/// Memory that a registration is charged besides its record and namespace, in bytes: its entries in the indexes.
const OVERHEAD_BYTES: usize = 768;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    pub namespace: Arc<str>,
    pub peer: PeerId,
    /// Its signed peer record; empty in a tombstone.
    pub record: Bytes,
    /// The lifetime that it was registered for, in seconds.
    pub ttl: u64,
    pub expires: Millis,
    pub stamp: Epoch,
    /// The format in which the record is signed, as an index into [`waystation_wire::p2p::peer_record::FORMATS`].
    pub format: usize,
    /// The client address to which its memory is charged, if any.
    pub account: Option<Account>,
}

impl Registration {
    /// A tombstone that outlasts every registration under `key`. It has no stamp and no account yet.
    #[must_use]
    pub fn longest_tombstone(key: &(Arc<str>, PeerId), now: Millis) -> Self {
        Self {
            namespace: key.0.clone(),
            peer: key.1,
            record: Bytes::new(),
            ttl: MAX_TTL.as_secs(),
            expires: now.plus(MAX_TTL),
            stamp: Epoch::default(),
            format: STANDARD,
            account: None,
        }
    }

    /// Whether less than half of its lifetime is left. Peers renew it then.
    #[must_use]
    pub fn is_due(&self, now: Millis) -> bool {
        !self.is_tombstone() && self.expires.since(now) <= Duration::from_secs(self.ttl) / 2
    }
}

impl Entry for Registration {
    type Key = (Arc<str>, PeerId);

    fn key(&self) -> Self::Key {
        (self.namespace.clone(), self.peer)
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
        self.record.len() + self.namespace.len() + OVERHEAD_BYTES
    }

    fn is_tombstone(&self) -> bool {
        self.record.is_empty()
    }

    fn to_tombstone(&self, expires: Millis) -> Self {
        Self { record: Bytes::new(), expires, ..self.clone() }
    }
}
