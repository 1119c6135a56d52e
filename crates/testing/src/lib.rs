//! Helpers that the tests of several crates and the benches share. [`postgres`] starts real PostgreSQL servers, and
//! [`clock`] controls the time in tests with sockets.

#![allow(missing_docs, clippy::unwrap_used, clippy::expect_used, reason = "the rules for tests apply")]

pub mod clock;
pub mod postgres;
