//! Errors that keep a node from starting.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::{identity, noise_key};
use waystation_p2p::HostError;
use waystation_runtime::bind_error;
use waystation_turn::ServerError;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port could not be opened.
    #[error("cannot listen on {address} ({setting}): {}", bind_error::explain(*address, source))]
    Listen {
        /// Setting of the port's address.
        setting: &'static str,
        /// Address of the port.
        address: SocketAddr,
        /// Error of the system.
        source: std::io::Error,
    },
    /// The data directory is not what the operator has meant.
    #[error(transparent)]
    DataDir(#[from] waystation_store::backup::BackupError),
    /// The node's identity could not be read or kept.
    #[error(transparent)]
    Identity(#[from] identity::IdentityError),
    /// The Noise key could not be loaded or made.
    #[error(transparent)]
    Noise(#[from] noise_key::NoiseKeyError),
    /// The store could not be opened.
    #[error(transparent)]
    Store(#[from] waystation_store::StoreError),
    /// The node has lost the settings of its database, and no other node serves from that database.
    #[error(
        "this node has kept its blobs and key bindings in PostgreSQL, and no running node of its cluster uses that \
         database: set RELAY_STORAGE_BACKEND=postgres and RELAY_POSTGRES_URL again, and evacuate the node if it is to \
         leave the database. To go on without what the database holds, delete {file}"
    )]
    LeftDatabase {
        /// The file in which the node remembers the database.
        file: PathBuf,
    },
    /// The node has no key for tokens, although its store, its cluster or a listed region has required them.
    #[error(
        "this node has no key for tokens, but {reason}: set RELAY_AUTH_SECRET, RELAY_AUTH_ISSUER or RELAY_AUTH_JWKS. \
         To admit everybody, set RELAY_AUTH_SERVICES=none"
    )]
    NoKey {
        /// What has required them.
        reason: String,
    },
    /// The node has no key for tokens, and its store cannot say whether it has required them.
    #[error(
        "cannot read whether the store has required tokens ({0}): to admit everybody, set RELAY_AUTH_SERVICES=none"
    )]
    TokensUnknown(waystation_store::StoreError),
    /// The cluster's keys could not be made.
    #[error(transparent)]
    Secret(#[from] waystation_security::cluster_secret::SecretError),
    /// A name that the program itself has generated is invalid.
    #[error("cannot generate a valid name ({0}): report this as a bug")]
    Names(String),
    /// TLS between nodes could not be set up.
    #[error(transparent)]
    Tls(#[from] waystation_security::tls::TlsError),
    /// Gossip did not start.
    #[error(transparent)]
    Membership(#[from] waystation_cluster::membership::MembershipError),
    /// The cluster has a node whose release is too old.
    #[error(transparent)]
    Outdated(#[from] waystation_cluster::membership::OutdatedNode),
    /// Another process runs under this node's id.
    #[error(transparent)]
    Superseded(#[from] waystation_cluster::view::Superseded),
    /// TLS for push calls could not be set up.
    #[error("TLS for push calls (RELAY_VAULT_PUSH_URL) could not be set up: {0}")]
    Push(#[from] rustls::Error),
    /// TLS for fetching the keys of tokens could not be set up.
    #[error("TLS for RELAY_AUTH_JWKS could not be set up: {0}")]
    KeyServer(rustls::Error),
    /// TLS for calls to the certificate authority could not be set up.
    #[error("TLS for calls to RELAY_ACME_DIRECTORY could not be set up: {0}")]
    Acme(String),
    /// libp2p peers cannot be served.
    #[error(transparent)]
    P2p(#[from] HostError),
    /// The threads of the TURN server did not start.
    #[error("the TURN server cannot start its workers: {0}")]
    Turn(#[source] std::io::Error),
    /// The address of the public port is not known.
    #[error("cannot determine the address of the client port: {0}")]
    Address(#[from] std::io::Error),
}

impl From<ServerError> for StartError {
    fn from(error: ServerError) -> Self {
        match error {
            ServerError::Listen { setting, address, source } => Self::Listen { setting, address, source },
            ServerError::Workers(source) => Self::Turn(source),
        }
    }
}
