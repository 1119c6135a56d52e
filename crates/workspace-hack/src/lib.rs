//! This crate has no code. It makes Cargo compile each dependency once for all debug builds.
//!
//! Cargo gives a dependency the features that the packages of one command ask for. So `cargo build`, `cargo test` and
//! `cargo test -p waystation-turn` would each compile their own Tokio, and everything above it. This crate asks for all
//! of those features. It is a default member of the workspace and a dev-dependency of the others, so it takes part in
//! each of these commands, but not in `make build` or `cargo install`.
//!
//! `scripts/features.sh` checks the result, and prints the dependencies whose features still differ.
