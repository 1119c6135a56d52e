//! Limits the concurrent requests on one connection, so that one peer cannot occupy the relay.

/// The kinds of requests on a connection. Each has a limit of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// Requests for reservations and circuits.
    Circuit,
    /// Rendezvous streams.
    Rendezvous,
    /// Those of them that have been answered, and wait for another request.
    RendezvousWaiting,
    /// gossipsub streams.
    Gossip,
    /// GIF searches.
    Gif,
    /// Directory requests.
    Directory,
    /// Requests for TURN credentials.
    TurnCredentials,
    /// AutoNAT requests.
    AutoNat,
    /// Mailbox streams.
    Mailbox,
    /// Requests that wait for the peer's admission.
    Admission,
    /// The relay's own gossipsub stream, while it waits for the peer's admission.
    Greeting,
}

impl RequestKind {
    /// Number of kinds.
    pub const COUNT: usize = 11;

    /// Maximum number of concurrent requests on one connection.
    #[must_use]
    pub fn limit(self) -> usize {
        match self {
            Self::Circuit => 64,
            // Stock clients open no more than 100 streams for requests, and those that wait leave room for them.
            Self::Rendezvous => 256,
            Self::RendezvousWaiting | Self::Admission => 128,
            Self::Greeting => 1,
            // Most peers keep one, but the floodsub of rust-libp2p opens one for each subscription, eight at a time.
            Self::Gossip => 16,
            Self::Gif | Self::Mailbox => 16,
            Self::Directory => 32,
            Self::TurnCredentials => 8,
            // rust-libp2p asks for up to ten addresses at once, and repeats those that get no answer.
            Self::AutoNat => 10,
        }
    }
}
