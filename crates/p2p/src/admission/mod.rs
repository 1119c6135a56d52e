//! Admits peers by the application's tokens. libp2p has no place for a token, so the application posts a peer id with
//! its token by HTTP.
//!
//! `pass` is the record of an admitted id, `passes` writes such records, and `gate` applies them to connections.

mod gate;
mod pass;
mod passes;

pub use gate::Gate;
pub use pass::is_signed_by;
pub use passes::{PassRefusal, Passes, Poster};
