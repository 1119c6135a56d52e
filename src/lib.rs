//! Waystation: a relay for end-to-end encrypted traffic between people who cannot reach each other directly.
//!
//! Every node serves every client: a vault, a blob or a reservation on one node is reached from all others.
//!
//! Only [`cli`], [`config`] and [`node`] are for programs that embed a node. Their items stay, but a new version may
//! add fields and variants: load a [`config::Config`] instead of writing it out, and end a `match` with `_`.
//!
//! All other modules are internal and hidden: they are public for the tests, benches and fuzz targets of this
//! repository, and change without notice. ARCHITECTURE.md says which module may use which, and `tests/it/layers/`
//! checks it.

#[doc(hidden)]
pub mod acme;
#[doc(hidden)]
pub mod bench;
pub mod cli;
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod cluster;
pub mod config;
#[doc(hidden)]
pub mod domain;
#[doc(hidden)]
pub mod edge;
#[doc(hidden)]
pub mod federation;
#[doc(hidden)]
pub mod mailbox;
pub mod node;
#[doc(hidden)]
pub mod observe;
#[doc(hidden)]
pub mod p2p;
#[doc(hidden)]
pub mod platform;
#[doc(hidden)]
pub mod runtime;
#[doc(hidden)]
pub mod security;
#[doc(hidden)]
pub mod store;
#[doc(hidden)]
pub mod turn;
#[doc(hidden)]
pub mod vault;
#[doc(hidden)]
pub mod wire;
