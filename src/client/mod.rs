//! The client's side of a relay's protocols, for the commands, the load generator and the demo. No node uses this
//! module.
//!
//! | file | content |
//! |---|---|
//! | [`url`], [`mailbox_url`] | the address of a relay |
//! | [`socket`] | opens a WebSocket, with TLS and a token if necessary |
//! | `connection` | writes and reads the frames of the mailbox protocol |
//! | [`error`] | why a connection fails |

pub(crate) mod connection;
pub mod error;
pub mod mailbox_url;
pub mod socket;
pub mod url;
