//! `waystation bench`: a load generator for any relay.
//!
//! It uses only the public protocols of DCP and Vauchi, so results of this relay and of any other are comparable. There
//! are three commands:
//!
//! - [`load`]: round trips from agents to vaults and back, with a fixed number of requests in flight;
//! - [`idle`]: many registered vaults that only send heartbeats, to measure memory per connection;
//! - [`mailbox`]: blobs stored in mailboxes, and delivered if asked for.

pub mod args;
pub mod client;
pub mod counters;
pub mod error;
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
