//! The services of a node, and sets of them as `RELAY_SERVICES` lists them.

use std::fmt;

use super::parse;

/// The word for every service that its own switch leaves on.
pub(super) const ALL: &str = "all";

/// One of the things that a node does for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// Requests of agents to vaults, and their pairing.
    Vault,
    /// Blobs for recipients who are offline.
    Mailbox,
    /// The libp2p relay.
    P2p,
    /// STUN and TURN.
    Turn,
}

impl Service {
    /// All services.
    pub const ALL: [Self; 4] = [Self::Vault, Self::Mailbox, Self::P2p, Self::Turn];

    /// The name in `RELAY_SERVICES`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Vault => "vault",
            Self::Mailbox => "mailbox",
            Self::P2p => "p2p",
            Self::Turn => "turn",
        }
    }

    /// Parses a name in any case, also as the manual writes it in a sentence.
    #[doc(hidden)]
    pub fn parse(word: &str) -> Option<Self> {
        match word.to_ascii_lowercase().as_str() {
            "vault" | "vaults" => Some(Self::Vault),
            "mailbox" | "mailboxes" => Some(Self::Mailbox),
            "p2p" | "libp2p" => Some(Self::P2p),
            "turn" => Some(Self::Turn),
            _ => None,
        }
    }
}

/// A set of services. Prints as `RELAY_SERVICES` takes it, such as `vault,mailbox`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServiceSet([bool; Service::ALL.len()]);

impl ServiceSet {
    /// The services for which `is_member` holds.
    #[must_use]
    pub fn of(is_member: impl FnMut(Service) -> bool) -> Self {
        Self(Service::ALL.map(is_member))
    }

    /// Whether `service` is in the set.
    #[must_use]
    pub const fn has(self, service: Service) -> bool {
        self.0[service as usize]
    }

    /// Parses a list of at least one service, or [`ALL`].
    pub(super) fn parse(text: &str) -> Option<Self> {
        if text.eq_ignore_ascii_case(ALL) {
            return Some(Self::of(|_| true));
        }
        let listed: Vec<_> = parse::items(text).map(Service::parse).collect::<Option<_>>()?;
        (!listed.is_empty()).then(|| Self::of(|service| listed.contains(&service)))
    }
}

impl fmt::Display for ServiceSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = Service::ALL.into_iter().filter(|service| self.has(*service)).map(Service::name).collect();
        f.write_str(&names.join(","))
    }
}
