//! The command line: parses the arguments, runs one command, and reports its outcome by the exit code.

/// Prints a line to standard output.
macro_rules! say {
    ($($line:tt)*) => { waystation_shell::process::print_line(format_args!($($line)*)) };
}

mod admin;
mod args;
mod backup;
mod console;
mod demo;
mod health;
mod token;
mod url;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::process::ExitCode;

use crate::node::StartError;
use crate::{kubernetes, node};
use args::{Arguments, Command};
use health::Probe;
use waystation_cluster::view::Superseded;
use waystation_config::{Config, Sources, table};
use waystation_observe::logs;
use waystation_runtime::loopback::reached_from_here;
use waystation_shell::Environment;
use waystation_shell::process::{Failure, block_on, block_on_runtime, print_usage, stop_signal};
use waystation_store::{reassign_sql, schema_sql};

pub use waystation_shell::process::EXIT_USAGE;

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

fn dispatch(arguments: Arguments, environment: BTreeMap<String, OsString>) -> Result<(), Failure> {
    let command = arguments.command.unwrap_or(Command::Serve(arguments.flags));
    match command {
        Command::Serve(flags) => {
            let config = Config::load(&flags.sources(environment)).map_err(Failure::usage)?;
            block_on_runtime(node::runtime(&config), node::serve(config)).map_err(failure_of_node)?;
        }
        Command::Demo { once } => block_on(demo::demo(once))?,
        Command::CheckConfig(flags) => {
            let config = Config::load(&flags.sources(environment)).map_err(Failure::usage)?;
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
        Command::Messages(command) => command.run(&Environment { variables: environment, local_node })?,
        Command::Token(arguments) => arguments.run(environment)?,
        Command::Admin(arguments) => block_on(admin::run(arguments))?,
        Command::Console(arguments) => block_on(console::run(arguments))?,
        Command::Verify { backup, json } => backup.verify(json, environment)?,
        Command::Restore(backup) => backup.restore(environment)?,
        Command::PostgresSchema { schema, role, reassign, config } => {
            let mut sources = Sources::new(config, environment, BTreeMap::new());
            sources.environment.extend(schema.map(|name| ("RELAY_POSTGRES_SCHEMA".to_owned(), name.into())));
            let schema = Config::postgres_schema(&sources).map_err(Failure::usage)?;
            say!("{}", schema_sql(&schema, role.as_deref()).trim_end());
            if reassign {
                say!("\n{}", reassign_sql(&schema).trim_end());
            }
        }
        Command::Bench(bench) => block_on(async { bench.run().await.map_err(anyhow::Error::from) })?,
        Command::KubernetesSecrets { keys } => block_on(kubernetes::ensure_secrets(&keys, &environment))?,
        Command::Settings { grouped: false } => say!("{}", table::markdown().trim_end()),
        Command::Settings { grouped: true } => say!("{}", table::grouped_markdown().trim_end()),
    }
    Ok(())
}

/// Starting a node again does not help while another process has its id, beside a node that is too old, or without the
/// key for tokens.
fn failure_of_node(error: anyhow::Error) -> Failure {
    let is_refused = matches!(
        error.downcast_ref(),
        Some(StartError::Outdated(_) | StartError::Superseded(_) | StartError::NoKey { .. })
    );
    if error.is::<Superseded>() || is_refused { Failure::Usage(error) } else { Failure::Run(error) }
}

/// Base URL of the node on this machine for probes. Health checks know two exit codes, so a wrong configuration is an
/// ordinary failure here, not [`EXIT_USAGE`].
fn local_url(sources: &Sources) -> anyhow::Result<String> {
    Ok(health::local_url(Config::probe_address(sources)?))
}

/// The client port of the node on this machine, by its settings.
fn local_node(environment: &BTreeMap<String, OsString>) -> anyhow::Result<SocketAddr> {
    Ok(reached_from_here(Config::client_address(&Sources::new(None, environment.clone(), BTreeMap::new()))?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::ids::{Generation, NodeRun};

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
    fn the_small_client_finds_a_node_with_default_settings() {
        assert_eq!(local_node(&BTreeMap::new()).unwrap().port(), waystation_shell::small_client::LOCAL_PORT);
    }

    #[test]
    fn a_node_whose_id_was_taken_is_not_to_be_started_again() {
        let run = NodeRun { node: "twin".parse().unwrap(), generation: Generation(1) };
        let superseded = Superseded { run, gossip: ([127, 0, 0, 1], 7401).into() };
        assert_eq!(failure_of_node(superseded.into()).exit_code(), EXIT_USAGE.into());
        assert_eq!(failure_of_node(anyhow::anyhow!("disk is full")).exit_code(), ExitCode::FAILURE);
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
