//! Sessions as the operators' API lists them.

use std::net::IpAddr;
use std::time::Duration;

use super::outbox::Outbox;
use waystation_domain::clock::Millis;

/// Selects a page of a service's sessions. Sessions are split into parts, and each one stays in its part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageQuery {
    /// Number of the part.
    pub part: usize,
    /// Lists only sessions with larger numbers than this.
    pub after: u64,
    /// Most sessions in the page. The ones with the smallest numbers come first.
    pub limit: usize,
}

/// A session of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionInfo {
    /// Number of the session, unique in its service at this node.
    pub number: u64,
    /// Id of the vault, the client or the libp2p peer.
    pub name: String,
    /// Name of its mailbox. Empty if it has none.
    pub mailbox: String,
    /// Source address, if it is known.
    pub address: Option<IpAddr>,
    /// Whether the client polls over HTTP instead of using a WebSocket.
    pub polling: bool,
    /// Whether the client has proven a key.
    pub proven: bool,
    /// Whether messages are encrypted with Noise, or as libp2p does.
    pub sealed: bool,
    /// When the client registered, if that is known.
    pub since: Option<Millis>,
    /// Time since the last message in either direction, if that is known.
    pub idle: Option<Duration>,
    /// Bytes that wait to be written to the client.
    pub queued: usize,
    /// Relay resources that a libp2p peer's connection uses.
    pub relayed: Option<RelayUsage>,
}

/// Relay resources that a libp2p peer uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelayUsage {
    /// Whether the peer has a reservation on this connection.
    pub reserved: bool,
    /// Number of the peer's circuits with a half at this node, on any of its connections.
    pub circuits: usize,
}

impl PageQuery {
    /// Selects the page from all sessions of the part, given with their numbers.
    pub fn select<T>(self, mut all: Vec<(u64, T)>) -> Vec<T> {
        all.retain(|(number, _)| *number > self.after);
        all.sort_unstable_by_key(|(number, _)| *number);
        all.truncate(self.limit);
        all.into_iter().map(|(_, session)| session).collect()
    }
}

/// Closes a connection at an operator's request: at once if `cut`, otherwise after its queued messages have been
/// written.
pub fn disconnect(outbox: &Outbox, cut: bool) {
    if cut {
        outbox.cut("operator");
    } else {
        // Policy violation (RFC 6455, section 7.4.1). Clients may connect again.
        outbox.close(1008, "closed by the operator");
    }
}
