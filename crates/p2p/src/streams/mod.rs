//! Streams between this relay and its peers.
//!
//! A stream that a peer opens is passed to the service of its protocol, together with its connection. Streams to a peer
//! are opened on a connection that exists already.
//!
//! None of this passes through the swarm's task. Each connection's own task passes on its streams, and opens new ones
//! from a queue of its own, so the cost does not grow with the number of connections.

mod behaviour;
mod connection;
mod handler;
mod pings;
mod record_format;
mod request_kind;
mod standing;

pub use behaviour::{Behaviour, ConnectionLimits};
pub use connection::{Connection, ConnectionFuture, KeepAlive, OpenError, RequestPermit, SILENCE_TIMEOUT};
pub use handler::Services;
pub use record_format::RecordFormat;
pub use request_kind::RequestKind;
pub(crate) use standing::Standing;
pub use standing::{Admitted, NotAdmitted};
