//! Tests of running nodes, and of files that must agree with the code. `cargo test --test it mailbox::limits` runs
//! those of one file.
//!
//! A new test goes into the folder of the service that it is about, or into `federation/` if it is about several
//! clusters. Each file has one subject, which its first line names. A new file is listed in the `mod.rs` beside it.
//!
//! A test starts its own nodes, on free ports. It waits for conditions, and never for a fixed time. Helpers that
//! several files need are in `tests/support/`.
//!
//! A test that needs root or a program beyond a base system has `#[ignore = "needs …"]`, and fails without it.
//! `scripts/test.sh` gets the programs, and runs those tests too.

// Clippy allows `unwrap` and `expect` in tests, but not in their helpers.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod admin;
mod admission;
mod bench;
mod client;
mod cluster;
mod federation;
mod layers;
mod mailbox;
mod neighbours;
mod node;
mod p2p;
mod postgres;
mod protos;
mod push;
mod settings_table;
mod shell;
mod stored;
#[path = "../support/mod.rs"]
mod support;
mod tls;
mod turn;
mod vault;
