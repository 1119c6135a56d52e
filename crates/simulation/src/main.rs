//! Runs whole nodes of the relay in simulated time, on a simulated network, with faults, and checks what their clients
//! see. A seed decides everything, so a run can be repeated exactly.
//!
//! [turmoil] schedules the machines and carries their packets. [`mad_turmoil`] makes the process's monotonic clock and
//! random numbers follow the simulation. It can do that only once, so each seed has a process of its own.
//!
//! | file | content |
//! |---|---|
//! | `search` | runs many seeds side by side |
//! | `run` | the phases of one run, and the loop that drives turmoil |
//! | `faults`, `users`, `attachments` | what happens to the nodes, and what clients do |
//! | `connection` | a client's connection to a node |
//! | `promises`, `stores` | the checks of what clients see, and of what the stores hold |
//! | `world`, `history`, `troubles` | the state of a run: its nodes, its messages and its faults |
//! | `node`, `machine` | a node with its disk; the network, clock and scheduler under it |
//! | `plan`, `trace` | what a seed chooses; the lines that tell what happened |

mod attachments;
mod connection;
mod faults;
mod history;
mod machine;
mod node;
mod plan;
mod promises;
mod run;
mod search;
mod stores;
mod trace;
mod troubles;
mod users;
mod world;

use std::process::ExitCode;

use clap::Parser;

/// Runs clusters of the relay in simulated time, with faults, and checks what their clients see.
#[derive(Parser)]
enum Command {
    /// Runs one seed, and tells what has led to a failure.
    Replay {
        seed: u64,
        /// Prints all that happens, even if the seed holds.
        #[arg(long)]
        trace: bool,
        /// Which lines of the nodes' logs the trace has, written as in RUST_LOG.
        #[arg(long, default_value = "waystation=info")]
        log: String,
    },
    /// Runs many seeds on all cores.
    Search(search::Options),
}

fn main() -> anyhow::Result<ExitCode> {
    let holds = match Command::parse() {
        Command::Replay { seed, trace, log } => run::replay(seed, trace, log.parse()?)?,
        Command::Search(options) => search::run(&options)?,
    };
    Ok(if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
