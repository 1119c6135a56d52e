//! libp2p: circuit relay, peer discovery and gossip for peers, served alike by every node of the cluster.
//!
//! - `host` starts the relay, `swarm` sets up its transports, `listen` opens its ports, and `swarm_task` runs
//!   its swarm. `shared_port` takes the peers that connect to the TLS port for clients.
//! - [`identity`] has its key, [`addresses`] the addresses that it announces, and `address_checks` finds those that fail.
//! - [`streams`] passes each stream that a peer opens to the service of its protocol; `protocols` lists the services.
//! - [`admission`] keeps out the peers for which no user has shown a token.
//! - [`circuit`] is circuit relay version 2: reservations for peers that cannot be reached directly, and circuits to
//!   them. The two ends of a circuit may be connected to different nodes.
//! - [`rendezvous`] finds peers by namespace, [`directory`] by display name.
//! - [`replicated`] keeps a copy of all registrations and profiles on every node.
//! - [`gossip`] is gossipsub, [`gif`] the GIF search, and [`turn_credentials`] issues credentials for a TURN server.
//! - `autonat` tells peers whether they can be reached, and [`mailbox`] connects them to mailboxes.

mod address_checks;
pub mod addresses;
pub mod admission;
mod autonat;
mod boxed;
pub mod circuit;
mod connections;
mod context;
pub mod directory;
mod error;
mod executor;
mod framing;
pub mod gif;
pub mod gossip;
mod host;
pub mod identity;
mod ip;
mod listen;
pub mod mailbox;
mod noise_or_tls;
mod observed_addresses;
mod protocols;
mod rate_limiter;
mod read_ahead;
mod read_filter;
mod refusal;
pub mod rendezvous;
pub mod replicated;
mod shared_port;
pub mod streams;
mod swarm;
mod swarm_task;
mod tcp;
pub mod turn_credentials;
mod websocket;
mod write_behind;
mod yamux;

use bytes::Bytes;
use prost::Message;

use waystation_cluster::Cluster;
use waystation_cluster::proto::{DirectoryPut, RendezvousPut, frame::Body};

pub use error::HostError;
pub use host::{Host, HostParts};
pub use rendezvous::nodes_for as nodes_for_registration;
pub use turn_credentials::TurnCredentialsSettings;

/// Whether a record belongs to a [replicated] table. Several nodes write each of those, so they stay in a store of its own.
#[must_use]
pub fn is_table_record(key: &[u8]) -> bool {
    key.starts_with(directory::KEY_PREFIX) || key.starts_with(rendezvous::KEY_PREFIX)
}

/// Passes a record of another node's table to the table of this node, if that runs. Other records are ignored.
pub fn load_table_record(cluster: &Cluster, key: &[u8], value: Bytes) {
    let (table, put) = if key.starts_with(directory::KEY_PREFIX) {
        let put = Message::decode(value).map(|entry| Body::DirectoryPut(DirectoryPut { entries: vec![entry] }));
        (&cluster.services.directory, put)
    } else if key.starts_with(rendezvous::KEY_PREFIX) {
        let put = Message::decode(value).map(|entry| Body::RendezvousPut(RendezvousPut { entries: vec![entry] }));
        (&cluster.services.rendezvous, put)
    } else {
        return;
    };
    if let (Some(table), Ok(put)) = (table.get(), put) {
        table.frame(&cluster.me, 0, put);
    }
}
