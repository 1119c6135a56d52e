//! Two regions of one node each, with a delayed and narrow `line` between them. Clients are next to their node.
//!
//! `regions` starts the servers, and `work` has what their clients do. `table` and `new_region` are the measurements.

mod line;
pub mod new_region;
mod regions;
pub mod table;
mod work;
