//! Errors of the benchmarks, worded for the person who started the run.

use std::io;

use waystation_client::error::ClientError;

/// An error that ends a whole benchmark.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// A connection that the run needs at its start could not be opened.
    #[error("{role} {index}: {cause}")]
    Start {
        /// `vault`, `agent`, `client` or `recipient`.
        role: &'static str,
        /// Its index, from zero.
        index: usize,
        /// The error of the connection.
        cause: ClientError,
    },
    /// The limit of open files is lower than the run needs.
    #[error("needs {needed} open files but the limit is {limit}: run `ulimit -n {needed}` in this shell first")]
    OpenFiles {
        /// Open files that the run needs.
        needed: u64,
        /// The current soft limit.
        limit: u64,
    },
    /// A process named by `--cpu-of` cannot be read.
    #[error("cannot read {path}: {cause}; is the process of --cpu-of running on this machine?")]
    Process {
        /// The file.
        path: String,
        /// The operating system's error.
        cause: io::Error,
    },
    /// The run has ended, but its report does not measure what was asked.
    #[error("the run has failed, because {0}: see the report")]
    Unmeasured(&'static str),
    /// A task of the benchmark panicked.
    #[error("a worker of the benchmark failed; please report this")]
    Worker(#[from] tokio::task::JoinError),
    /// The report cannot be written as JSON.
    #[error("cannot write the report as JSON")]
    Json(#[from] serde_json::Error),
    /// The report cannot be printed.
    #[error("cannot write to standard output")]
    Output(#[from] io::Error),
}
