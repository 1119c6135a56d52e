//! The load and the meter of the benchmark for several databases.

pub mod statements;
pub mod users;
