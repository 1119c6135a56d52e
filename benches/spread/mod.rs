//! The simulated users and the statement counter for the benchmark `databases`.

pub mod statements;
pub mod users;
