//! Fuzz targets: one for each parser of untrusted input, with the properties that it must have.
//!
//! `cargo test` runs each briefly, on the inputs below `__fuzz__` and on random ones. With `make fuzz`, libFuzzer
//! searches for inputs that reach new code.

// Clippy lets tests unwrap, but not their helpers.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod backup;
mod client;
mod config;
mod dcp;
mod network;
mod noise;
mod p2p;
mod text;
mod tokens;
mod turn;
mod vauchi;

use waystation::domain::clock::Millis;

/// Random inputs per target in `cargo test`: well below a second in an unoptimised build.
const ITERATIONS: usize = 1000;

/// 2026-01-02T03:04:06Z, the time of the DCP messages in the corpus.
const NOW: Millis = Millis(1_767_323_046_000);
