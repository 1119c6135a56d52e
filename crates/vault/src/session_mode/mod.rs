//! Session mode: the older flow without signatures, for clients that cannot sign.
//!
//! A vault registers by its name alone. An agent pairs with it by a token, which the vault accepts or refuses. Then
//! opaque messages pass both ways until either side closes the session. A session has two endpoints, in [`vaults`] and
//! [`agents`], which exchange [`messages`] whether they are on one node or on two. [`table`] holds both, and does no
//! I/O: [`service`] connects it to the node, and [`sockets`] to the clients.
//!
//! The vault's node applies the vault's rate limit to the messages of agents, and counts messages in both directions.
//! A name is either bound to a key or served here, so signed requests never compete for the same limit.
//!
//! Nobody authenticates here, so:
//! - a name that a key owns is never served: it cannot be registered or paired with, and registrations of it end when a
//!   key is bound to it. The names are principals of a kind of their own, so signed requests never come here;
//! - a name is refused while another socket has it and answers pings, whatever their addresses: behind a proxy, all
//!   clients have the same. If two have it after a split, the newer gets new pairs, and the older keeps its sessions;
//! - a session id is 128 random bits, and a frame of a session is accepted only from the socket or node that has the
//!   session's endpoint;
//! - nothing is stored: a session ends when its vault disconnects, when a node of it dies, and when a message between
//!   two nodes is lost, which the sequence number of each message shows.

mod agents;
mod messages;
mod refusal;
mod role;
mod sequence;
mod service;
mod sockets;
mod table;
#[cfg(test)]
mod tests;
mod vaults;

pub use messages::SessionMessage;
pub use role::Role;
pub use service::SessionMode;
pub use sockets::{AgentSession, VaultRegistration};
pub use table::reason;
