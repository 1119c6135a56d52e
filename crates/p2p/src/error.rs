//! Errors that keep the relay from starting.

use libp2p::Multiaddr;

use waystation_store::StoreError;

use super::identity::KeyError;
use super::swarm::SwarmError;

/// Why the relay could not start.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The key could not be loaded or saved.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A transport could not be set up.
    #[error(transparent)]
    Swarm(#[from] SwarmError),
    /// The stored registrations or profiles could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The HTTP client for the GIF provider could not be set up.
    #[error("TLS for calls to the provider of GIFs could not be set up: {0}")]
    GifProvider(#[from] rustls::Error),
    /// A port could not be opened.
    #[error("cannot listen on {address} ({setting}): {reason}")]
    Listen {
        /// The setting that gives the address.
        setting: &'static str,
        /// The address.
        address: Multiaddr,
        /// The cause.
        reason: String,
    },
}
