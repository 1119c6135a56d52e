//! Waystation: a relay for end-to-end encrypted traffic between people who cannot reach each other directly.
//!
//! Every node serves every client: a vault, a blob or a reservation on one node is reached from all others.
//!
//! Only [`cli`], [`config`] and [`node`] are for programs that embed a node. A new version may change the fields and
//! variants of their types: load a [`config::Config`] as the examples do, instead of writing it out.
//!
//! The crates of the workspace, which ARCHITECTURE.md describes, are internal and change without notice. They are
//! exported here as hidden modules for the tests, benches and fuzz targets of this repository.

#![cfg(feature = "server")]

#[doc(hidden)]
pub mod admin_client;
pub mod cli;
mod kubernetes;
pub mod node;

#[doc(inline)]
pub use waystation_config as config;
#[doc(hidden)]
pub use {
    waystation_acme as acme, waystation_admin as admin, waystation_bench as bench, waystation_client as client,
    waystation_cluster as cluster, waystation_crypto as crypto, waystation_domain as domain, waystation_edge as edge,
    waystation_federation as federation, waystation_mailbox as mailbox, waystation_observe as observe,
    waystation_outbound as outbound, waystation_p2p as p2p, waystation_platform as platform,
    waystation_runtime as runtime, waystation_security as security, waystation_store as store, waystation_turn as turn,
    waystation_vault as vault, waystation_wire as wire,
};
