//! Everything that a node tells its operator.
//!
//! | module | content |
//! |---|---|
//! | [`logs`], [`log_limiter`] | the log, and a rate limit for lines that others can cause |
//! | [`metrics`] | the Prometheus metrics, with one struct for each area |
//! | [`trace`] | exports spans, and passes their context between nodes |
//! | [`mod@refusals`] | why clients are refused, and which setting is the cause |
//! | [`problems`], [`work`] | what is wrong with the node, and whether its work for clients succeeds |

pub mod log_limiter;
pub mod logs;
pub mod metrics;
pub mod problems;
pub mod refusals;
pub mod trace;
pub mod work;
