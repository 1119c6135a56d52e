//! Principals (vaults, mailbox clients and libp2p peers) and the liveness of their sessions.

use std::sync::Arc;

use super::placement::KeyHash;

/// The kinds of principal. Each kind has its own namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// A vault that proved its key.
    Vault,
    /// A vault in session mode, which proves no key.
    Session,
    /// A mailbox client that proved its key, under its `client_id` or one of its routing tokens.
    Mailbox,
    /// A libp2p peer. Its id is the hash of its key, so no other peer can prove it.
    Peer,
}

impl Kind {
    /// The kind's byte in keys of the store. It must never change.
    #[must_use]
    pub fn byte(self) -> u8 {
        match self {
            Self::Vault => b'v',
            Self::Session => b's',
            Self::Mailbox => b'm',
            Self::Peer => b'p',
        }
    }
}

/// An addressable client: its kind and its name.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Principal {
    /// Its kind.
    pub kind: Kind,
    /// Unique within its kind.
    pub name: Arc<str>,
}

impl Principal {
    /// A vault that proves its key.
    #[must_use]
    pub fn vault(name: &str) -> Self {
        Self { kind: Kind::Vault, name: name.into() }
    }

    /// A vault in session mode.
    #[must_use]
    pub fn session(name: &str) -> Self {
        Self { kind: Kind::Session, name: name.into() }
    }

    /// A mailbox client, by its `client_id`. This is its key in hexadecimal, so no other client can prove it.
    #[must_use]
    pub fn mailbox_client(client_id: &str) -> Self {
        Self { kind: Kind::Mailbox, name: client_id.into() }
    }

    /// A routing token, which belongs to the first client that proves a key with it. The prefix keeps tokens apart from
    /// client ids; otherwise anyone could claim a client's id as a token before the client does.
    #[must_use]
    pub fn mailbox_token(token: &str) -> Self {
        Self { kind: Kind::Mailbox, name: format!("token/{token}").into() }
    }

    /// The routing token, if this is one.
    #[must_use]
    pub fn token(&self) -> Option<&str> {
        self.name.strip_prefix("token/").filter(|_| self.kind == Kind::Mailbox)
    }

    /// A libp2p peer, by its id in base 58.
    #[must_use]
    pub fn peer(id: &str) -> Self {
        Self { kind: Kind::Peer, name: id.into() }
    }

    /// The hash that determines which nodes own the principal's records.
    #[must_use]
    pub fn hash(&self) -> KeyHash {
        KeyHash::of(&[&[self.kind.byte()], self.name.as_bytes()])
    }
}

/// How live the sessions of a principal on a node are. Routing prefers the node with the highest liveness, then the
/// newest epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Liveness {
    /// The last session has closed; requests wait for a new one until the grace period ends.
    Waiting,
    /// The client fetches its messages by polling.
    Polling,
    /// A session is connected.
    Live,
}
