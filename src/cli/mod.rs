//! The command line: parses the arguments, runs one command, and reports its outcome by the exit code.

/// Prints a line to standard output.
macro_rules! say {
    ($($line:tt)*) => { $crate::cli::print_line(format_args!($($line)*)) };
}

mod admin;
mod args;
mod backup;
mod console;
mod demo;
mod health;
mod messages;
mod token;
mod url;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::OsString;
use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::view::Superseded;
use crate::config::{Config, ConfigErrors, ExplainedErrors, Sources, table};
use crate::domain::causes::with_causes;
use crate::node;
use crate::observe::logs;
use crate::runtime::standby::Standby;
use crate::store::{reassign_sql, schema_sql};
use args::{Arguments, Command};
use health::Probe;

/// The exit code for a wrong command line or configuration: `EX_USAGE` of BSD's `sysexits.h`.
pub const EXIT_USAGE: u8 = 64;

/// The exit code of `receive` when a message may still be waiting: `EX_TEMPFAIL` of BSD's `sysexits.h`.
const EXIT_PARTIAL: u8 = 75;

/// Timeout for blocking threads to end after the command: a lookup at a name server that does not answer would delay
/// the exit for half a minute.
const THREADS_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a command failed. Each variant has its exit code.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    #[error(transparent)]
    Explained(#[from] ExplainedErrors),
    #[error("{}", with_causes(.0.as_ref()))]
    Run(#[from] anyhow::Error),
    /// The command line is wrong in a way that clap does not check.
    #[error("{}", with_causes(.0.as_ref()))]
    Usage(anyhow::Error),
    /// The command has done what it could, and a later run may do the rest.
    #[error("{0}")]
    Partial(String),
}

impl Failure {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Config(_) | Self::Explained(_) | Self::Usage(_) => EXIT_USAGE.into(),
            Self::Partial(_) => EXIT_PARTIAL.into(),
            // If it were started again, it would take the id back, and the two would stop each other for ever.
            Self::Run(error) if error.is::<Superseded>() => EXIT_USAGE.into(),
            Self::Run(_) => ExitCode::FAILURE,
        }
    }
}

/// Runs the command in `arguments` (the program's name first) with the variables of `environment`.
///
/// Exit codes: 0 for success, [`EXIT_USAGE`] for a wrong command line or configuration (before any port opens) and for
/// a node whose id another process has taken, 75 if `receive` may have left messages at the relay, and 1 for everything
/// else. Reasons are printed to standard error.
pub fn run(arguments: impl IntoIterator<Item = OsString>, environment: BTreeMap<String, OsString>) -> ExitCode {
    let arguments = match Arguments::read(arguments) {
        Ok(arguments) => arguments,
        Err(error) => return print_usage(&error),
    };
    match dispatch(arguments, environment) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            logs::print_error(&failure.to_string());
            failure.exit_code()
        }
    }
}

/// Prints a line. Exits with success if the reader has closed the pipe, as `head` does.
fn print_line(line: std::fmt::Arguments<'_>) {
    if writeln!(std::io::stdout(), "{line}").is_err_and(|error| error.kind() == ErrorKind::BrokenPipe) {
        std::process::exit(0);
    }
}

/// Prints clap's message. Help and version are successes.
fn print_usage(error: &clap::Error) -> ExitCode {
    let code = if error.use_stderr() { EXIT_USAGE.into() } else { ExitCode::SUCCESS };
    // Printing fails when the reader has closed the pipe; nothing is left to report to.
    error.print().map_or(ExitCode::FAILURE, |()| code)
}

fn dispatch(arguments: Arguments, environment: BTreeMap<String, OsString>) -> Result<(), Failure> {
    let command = arguments.command.unwrap_or(Command::Serve(arguments.flags));
    match command {
        Command::Serve(flags) => {
            let config = Config::load_explained(&flags.sources(environment))?;
            block_on(async {
                let _standby = Standby::start(&Handle::current());
                node::serve(config).await
            })?;
        }
        Command::Demo { once } => block_on(demo::demo(once))?,
        Command::CheckConfig(flags) => {
            let config = Config::load_explained(&flags.sources(environment))?;
            for name in &config.unknown_variables {
                let meant =
                    table::nearest(name).map(|nearest| format!("; did you mean {nearest}?")).unwrap_or_default();
                eprintln!("warning: {name} is not a setting and has no effect{meant}");
            }
            for note in &config.notes {
                eprintln!("warning: {note}");
            }
            say!("OK");
        }
        Command::Health { ready, wait, mut urls, flags } => {
            if urls.is_empty() {
                urls.push(local_url(&flags.sources(environment))?);
            }
            let probe = if ready { Probe::Ready } else { Probe::Health };
            say!("{}", block_on(health::check_all(&urls, probe, wait))?.join("\n"));
        }
        Command::Id(arguments) => messages::id(&arguments)?,
        Command::Send(arguments) => messages::send(arguments, environment)?,
        Command::Receive(arguments) => messages::receive(arguments, environment)?,
        Command::Token(arguments) => arguments.run(environment)?,
        Command::Admin(arguments) => block_on(admin::run(arguments))?,
        Command::Console(arguments) => block_on(console::run(arguments))?,
        Command::Verify { backup, json } => backup.verify(json, environment)?,
        Command::Restore(backup) => backup.restore(environment)?,
        Command::PostgresSchema { schema, role, reassign, config } => {
            let mut sources = Sources::new(config, environment, BTreeMap::new());
            sources.environment.extend(schema.map(|name| ("RELAY_POSTGRES_SCHEMA".to_owned(), name.into())));
            let schema = Config::postgres_schema(&sources)?;
            say!("{}", schema_sql(&schema, role.as_deref()).trim_end());
            if reassign {
                say!("\n{}", reassign_sql(&schema).trim_end());
            }
        }
        Command::Bench(bench) => block_on(async { bench.run().await.map_err(anyhow::Error::from) })?,
        Command::Settings { grouped: false } => say!("{}", table::markdown().trim_end()),
        Command::Settings { grouped: true } => say!("{}", table::grouped_markdown().trim_end()),
    }
    Ok(())
}

/// Base URL of the node on this machine for probes. Health checks know two exit codes, so a wrong configuration is an
/// ordinary failure here, not [`EXIT_USAGE`].
fn local_url(sources: &Sources) -> anyhow::Result<String> {
    Ok(health::local_url(Config::probe_address(sources)?))
}

/// Parses an argument that is a path, without the quotes that `docker run --env-file` and systemd pass on. An empty
/// path stands for no file.
fn path(text: &str) -> Result<PathBuf, Infallible> {
    Ok(crate::config::unquoted(text).into())
}

/// Returns a future that ends at SIGTERM or SIGINT. From now on these do not end the process.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the asynchronous runtime")?;
    let outcome = runtime.block_on(work);
    runtime.shutdown_timeout(THREADS_TIMEOUT);
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::ids::{Generation, NodeRun};

    fn exit(arguments: &[&str]) -> ExitCode {
        let arguments = std::iter::once("waystation").chain(arguments.iter().copied()).map(OsString::from);
        run(arguments, BTreeMap::new())
    }

    #[test]
    fn a_wrong_configuration_has_its_own_exit_code() {
        assert_eq!(exit(&["check-config", "--port", "9000"]), ExitCode::SUCCESS);
        assert_eq!(exit(&["check-config", "--port", "many"]), EXIT_USAGE.into());
        assert_eq!(exit(&["--port", "many"]), EXIT_USAGE.into());
        assert_eq!(exit(&["--no-such-flag"]), EXIT_USAGE.into());
        assert_eq!(exit(&["postgres-schema", "--schema", "a-b"]), EXIT_USAGE.into());
        assert_eq!(exit(&["--help"]), ExitCode::SUCCESS);
        assert_eq!(exit(&["health", "ftp://relay.example"]), ExitCode::FAILURE);
    }

    #[test]
    fn a_node_whose_id_was_taken_is_not_to_be_started_again() {
        let run = NodeRun { node: "twin".parse().unwrap(), generation: Generation(1) };
        let superseded = Superseded { run, gossip: ([127, 0, 0, 1], 7401).into() };
        assert_eq!(Failure::Run(superseded.into()).exit_code(), EXIT_USAGE.into());
        assert_eq!(Failure::Run(anyhow::anyhow!("disk is full")).exit_code(), ExitCode::FAILURE);
    }

    /// A node goes on with its old secrets and certificates if the files become invalid, and must not be restarted then.
    #[test]
    fn a_health_check_needs_valid_addresses_only() {
        let url = |pairs: &[(&str, &str)]| {
            let environment = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).into())).collect();
            local_url(&Sources { environment, ..Sources::default() })
        };
        let others = [("RELAY_CLUSTER_SECRET_FILE", "/nonexistent"), ("RELAY_MAX_CONNECTIONS", "many")];
        let with = |address: (&str, &str)| url(&[&others[..], &[address]].concat());
        assert_eq!(with(("PORT", "9000")).unwrap(), "http://127.0.0.1:9000");
        assert_eq!(with(("RELAY_METRICS_ADDR", "127.0.0.1:9090")).unwrap(), "http://127.0.0.1:9090");
        assert_eq!(with(("RELAY_METRICS_ADDR", "127.0.0.1:0")).unwrap(), "http://127.0.0.1:8080");
        assert!(with(("PORT", "many")).is_err() && with(("RELAY_METRICS_ADDR", "nowhere")).is_err());
    }
}
