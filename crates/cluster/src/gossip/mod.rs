//! Sealed transport for gossip: only nodes of the cluster can read or write its messages.
//!
//! One UDP socket (`port`) carries two kinds of messages: the `heartbeat`s of the failure detector, and the
//! messages in which the gossip library (chitchat) exchanges metadata.
//!
//! The library sends plain text and accepts messages from anybody. Its transport can be replaced (`transport`), but
//! the replacement gets digests that only the library's own UDP socket can encode and decode. So these pass through
//! that socket on loopback (`exchange`). Heartbeats do not, and a cluster at rest sends little else.

mod exchange;
mod heartbeat;
mod port;
mod transport;

pub use heartbeat::{Heartbeat, MAX_REPORTS, Report};
pub use port::Port;
pub use transport::SealedTransport;
