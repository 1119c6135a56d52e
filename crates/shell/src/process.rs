//! What every command of the binary needs from its process: a runtime, signals, standard output and an exit code.

use std::io::{ErrorKind, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use waystation_domain::causes::with_causes;
use waystation_domain::text::escaped;

/// The exit code for a wrong command line or configuration: `EX_USAGE` of BSD's `sysexits.h`.
pub const EXIT_USAGE: u8 = 64;

/// The exit code of `receive` when a message may still be waiting: `EX_TEMPFAIL` of BSD's `sysexits.h`.
const EXIT_PARTIAL: u8 = 75;

/// Timeout for blocking threads to end after the command: a lookup at a name server that does not answer would delay
/// the exit for half a minute.
const THREADS_TIMEOUT: Duration = Duration::from_secs(2);

static IS_OUTPUT_CLOSED: AtomicBool = AtomicBool::new(false);

/// Why a command failed. Each variant has its exit code.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The command could not do its work.
    #[error("{}", with_causes(.0.as_ref()))]
    Run(#[from] anyhow::Error),
    /// The configuration is wrong, or the command line in a way that clap does not check.
    #[error("{}", with_causes(.0.as_ref()))]
    Usage(anyhow::Error),
    /// The command has done what it could, and a later run may do the rest.
    #[error("{0}")]
    Partial(String),
}

impl Failure {
    /// The failure for an error in the configuration or the command line.
    pub fn usage(error: impl Into<anyhow::Error>) -> Self {
        Self::Usage(error.into())
    }

    /// The code with which the process exits.
    pub fn exit_code(&self) -> ExitCode {
        match self {
            Self::Run(_) => ExitCode::FAILURE,
            Self::Usage(_) => EXIT_USAGE.into(),
            Self::Partial(_) => EXIT_PARTIAL.into(),
        }
    }
}

/// Prints a line, or exits with 1 if it cannot be written. If the reader has only closed the pipe, as `head` does, the
/// command goes on, because its exit code must still tell whether it has done its work.
///
/// The line may quote a client, so nothing in it steers the terminal.
pub fn print_line(line: std::fmt::Arguments<'_>) {
    match writeln!(std::io::stdout(), "{}", escaped(&line.to_string(), &['\n'])) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => IS_OUTPUT_CLOSED.store(true, Ordering::Relaxed),
        Err(error) => {
            drop(writeln!(std::io::stderr(), "cannot write to standard output: {error}"));
            std::process::exit(1);
        }
    }
}

/// Whether [`print_line`] has found that nobody reads any more. A command that only prints, and never ends, stops then.
pub fn is_output_closed() -> bool {
    IS_OUTPUT_CLOSED.load(Ordering::Relaxed)
}

/// Prints clap's message. Help and version are successes.
pub fn print_usage(error: &clap::Error) -> ExitCode {
    let code = if error.use_stderr() { EXIT_USAGE.into() } else { ExitCode::SUCCESS };
    // Printing fails when the reader has closed the pipe; nothing is left to report to.
    error.print().map_or(ExitCode::FAILURE, |()| code)
}

/// Returns a future that ends at SIGTERM or SIGINT. From now on these do not end the process.
pub fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Runs a command on a new runtime.
pub fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    block_on_runtime(Builder::new_multi_thread(), work)
}

/// Runs a command that moves files. It gets a single worker thread, because allocators keep freed memory for each
/// thread, and so every worker would come to hold a whole window of chunks.
pub(crate) fn block_on_one_worker<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1);
    block_on_runtime(builder, work)
}

/// Runs a command on a new runtime with the threads of `builder`.
pub fn block_on_runtime<T>(mut builder: Builder, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = builder.enable_all().build().context("cannot start the asynchronous runtime")?;
    let outcome = runtime.block_on(work);
    runtime.shutdown_timeout(THREADS_TIMEOUT);
    outcome
}
