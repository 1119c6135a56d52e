//! `waystation bench`: a load generator for any relay, and the floor to compare its results with.
//!
//! It uses only the public protocols of DCP and Vauchi, so results of this relay and of any other are comparable. There
//! are four commands:
//!
//! - [`load`]: round trips from agents to vaults and back, with a fixed number of requests in flight;
//! - [`idle`]: many registered vaults that only send heartbeats, to measure memory per connection;
//! - [`mailbox`]: blobs stored in mailboxes, and delivered if asked for;
//! - [`floor`]: a bare WebSocket program that forwards the same frames without parsing them. Its cost is that of the
//!   transport; the difference to a relay is the relay's own cost.

pub mod args;
pub mod client;
pub mod counters;
pub mod error;
pub mod floor;
pub mod frames;
pub mod histogram;
pub mod identity;
pub mod idle;
pub mod load;
pub mod mailbox;
pub mod process;
pub mod report;

mod agent;
mod in_flight;
mod vault;
