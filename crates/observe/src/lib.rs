//! Observability: metrics, traces, log lines, the outcomes of work and the list of problems.

pub mod log_limiter;
pub mod logs;
pub mod metrics;
pub mod problems;
pub mod refusals;
pub mod trace;
pub mod work;
