//! The command line of `waystation`. `--help` prints the doc comments here.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, CommandFactory, Parser, Subcommand};

use waystation_config::{Sources, table};

/// A relay for end-to-end encrypted traffic between people who cannot reach each other directly.
///
/// Without a command, `waystation` runs `serve` and accepts the same flags. Run `waystation serve --help` to list all
/// settings.
#[derive(Debug, Parser)]
#[command(name = "waystation", version, args_conflicts_with_subcommands = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    pub(super) command: Option<Command>,
    #[command(flatten)]
    pub(super) flags: SettingFlags,
}

impl Arguments {
    /// Parses the command line. `-h ADDRESS` is short for `--host ADDRESS`, as in DCP's relay, and `-h` alone for
    /// `--help`.
    ///
    /// # Errors
    /// A wrong command line, and a request for help.
    pub(super) fn read(arguments: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let mut arguments: Vec<_> = arguments.into_iter().collect();
        let all = Self::command();
        let command = arguments.get(1).and_then(|name| all.find_subcommand(name)).unwrap_or(&all);
        let has_host = command.get_arguments().any(|argument| argument.get_long() == Some("host"));
        let is_address = |text: &OsString| {
            !text.as_encoded_bytes().starts_with(b"-") && text != "help" && all.find_subcommand(text).is_none()
        };
        for index in 1..arguments.len() {
            if has_host && arguments[index] == "-h" && arguments.get(index + 1).is_some_and(is_address) {
                arguments[index] = "--host".into();
            }
        }
        Self::try_parse_from(arguments)
    }
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a node (the default command).
    #[command(after_help = table::help())]
    Serve(SettingFlags),
    #[command(flatten)]
    Messages(waystation_shell::Command),
    /// Run a three-node cluster on this machine, with a little traffic and the console.
    Demo {
        /// Send one request and exit, with an error if anything went wrong.
        #[arg(long)]
        once: bool,
    },
    /// Check the configuration without starting a node.
    ///
    /// Prints OK, or prints all errors and exits with code 64.
    CheckConfig(SettingFlags),
    /// Check whether a node is healthy.
    ///
    /// Exits with code 0 if it is. Otherwise it prints the reason and exits with code 1.
    Health {
        /// Check readiness instead. A node is not ready while it is starting, joining its cluster or draining.
        #[arg(long)]
        ready: bool,
        /// Retry a failed check for up to this many seconds.
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        wait: u32,
        /// The nodes to check, each as `http://host:port` or as the full URL of /health, /ready or /problems.
        ///
        /// Defaults to the node on this machine. RELAY_METRICS_ADDR is used if it is set, because that port stays
        /// reachable when the client port is full.
        #[arg(value_name = "URL")]
        urls: Vec<String>,
        #[command(flatten)]
        flags: SettingFlags,
    },
    /// Print a token that admits one user, signed with RELAY_AUTH_SECRET, or check a token.
    Token(crate::cli::token::TokenArgs),
    /// Inspect and control a node through its admin port.
    Admin(crate::cli::admin::AdminArgs),
    /// Serve a read-only web console for a cluster, on this machine.
    Console(crate::cli::console::ConsoleArgs),
    /// Check a backup without a running node. Exits with code 1 if it is damaged.
    Verify {
        #[command(flatten)]
        backup: crate::cli::backup::BackupArgs,
        /// Print JSON, one object per line
        #[arg(long)]
        json: bool,
    },
    /// Restore a backup into the data directory of a stopped node.
    ///
    /// The backup is verified first. Existing data is moved aside, and the node adds it to the backup when it starts.
    Restore(crate::cli::backup::BackupArgs),
    /// Print the SQL that creates or upgrades the tables in PostgreSQL.
    ///
    /// Nodes run this SQL themselves if their database role has the privileges.
    PostgresSchema {
        /// The schema [default: RELAY_POSTGRES_SCHEMA]
        #[arg(long, value_name = "NAME")]
        schema: Option<String>,
        /// Also grant this role the privileges that a node needs
        #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        role: Option<String>,
        /// Also let the next cluster that starts take over the schema, even if its nodes used another database before
        #[arg(long)]
        reassign: bool,
        /// Read RELAY_POSTGRES_SCHEMA from this TOML file [env: RELAY_CONFIG]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Run a load test against Waystation or a compatible relay.
    ///
    /// The default rate limits would refuse most of the load, so start the relay with higher ones, such as
    /// RELAY_VAULT_RATE_LIMIT=10000000 RELAY_CONNECTION_RATE_LIMIT=100000000 RELAY_ADDRESS_RATE_LIMIT=100000000.
    /// Exits with code 1 if no request has succeeded, or if an idle connection could not be opened and kept.
    Bench(waystation_bench::args::BenchArgs),
    /// Generate the keys that Secrets of this pod's namespace lack. The Helm chart runs this in a Job.
    #[command(hide = true)]
    KubernetesSecrets {
        /// The keys that must exist.
        #[arg(value_name = "SECRET/KEY", required = true)]
        keys: Vec<String>,
    },
    /// Print the table of settings in Markdown.
    #[command(hide = true)]
    Settings {
        /// Print one table for each service, as in the manual.
        #[arg(long)]
        grouped: bool,
    },
}

/// Settings given as flags. They are parsed with all other settings, so that all errors are reported together.
#[derive(Debug, Args)]
pub(super) struct SettingFlags {
    /// Read settings from this TOML file [env: RELAY_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Listen on this port (part of RELAY_LISTEN_ADDR)
    #[arg(short, long, value_name = "PORT")]
    port: Option<String>,
    /// Listen on this address (part of RELAY_LISTEN_ADDR); -h ADDRESS does the same
    #[arg(long, value_name = "ADDRESS")]
    host: Option<String>,
    /// Allow this many requests per minute to each vault (RELAY_VAULT_RATE_LIMIT)
    #[arg(short, long, value_name = "NUMBER")]
    rate_limit: Option<String>,
    /// Close agent and mailbox connections that are idle for this long (RELAY_IDLE_TIMEOUT_MS)
    #[arg(long, value_name = "MILLISECONDS")]
    timeout: Option<String>,
    /// Log level or filter (RELAY_LOG_LEVEL)
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Log at level debug
    #[arg(short, long)]
    debug: bool,
    /// Do not send push notifications to vaults (unsets RELAY_VAULT_PUSH_URL)
    #[arg(long)]
    no_push: bool,
}

impl SettingFlags {
    /// Returns the sources of the configuration: these flags, the file named by them or by `environment`, and
    /// `environment`.
    pub(super) fn sources(&self, environment: BTreeMap<String, OsString>) -> Sources {
        let flags = [
            ("--port", &self.port),
            ("--host", &self.host),
            ("--rate-limit", &self.rate_limit),
            ("--timeout", &self.timeout),
            ("--log-level", &self.log_level),
            ("--debug", &self.debug.then(|| "true".to_owned())),
            ("--no-push", &self.no_push.then(|| "true".to_owned())),
        ];
        let given = flags.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect();
        Sources::new(self.config.clone(), environment, given)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::error::ErrorKind;

    use super::*;
    use waystation_config::Config;

    fn read(arguments: &[&str]) -> Result<Arguments, clap::Error> {
        Arguments::read(std::iter::once(&"waystation").chain(arguments).map(OsString::from))
    }

    /// Returns the configuration that `serve` would run with.
    fn config(arguments: &[&str]) -> Config {
        let arguments = read(arguments).unwrap();
        let flags = match arguments.command {
            Some(Command::Serve(flags)) => flags,
            None => arguments.flags,
            Some(other) => panic!("{other:?} is not serve"),
        };
        Config::load(&flags.sources(BTreeMap::new())).unwrap()
    }

    #[test]
    fn the_command_line_is_well_formed() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn flags_work_with_and_without_serve() {
        let flags =
            ["--port", "9000", "--host", "::1", "--rate-limit", "5", "--timeout", "2000", "--log-level", "warn"];
        for config in [config(&flags), config(&[&["serve"][..], &flags].concat())] {
            assert_eq!(config.listen.to_string(), "[::1]:9000");
            assert_eq!(config.vault.rate.get(), 5);
            assert_eq!(config.limits.idle_timeout.as_secs(), 2);
            assert_eq!(config.log.level, "warn");
        }
    }

    /// The original relay of DCP is started with these.
    #[test]
    fn flags_have_short_forms() {
        let config = config(&["-p", "8421", "-h", "127.0.0.1", "-r", "7", "-d", "--no-push"]);
        assert_eq!(config.listen.to_string(), "127.0.0.1:8421");
        assert_eq!((config.vault.rate.get(), config.log.level.as_str()), (7, "debug"));
    }

    #[test]
    fn h_is_help_unless_an_address_follows() {
        for line in
            [&["-h"][..], &["-h", "-d"], &["-h", "serve"], &["-h", "help"], &["serve", "-h"], &["admin", "-h", "x"]]
        {
            assert_eq!(read(line).unwrap_err().kind(), ErrorKind::DisplayHelp, "{line:?}");
        }
        assert_eq!(config(&["serve", "-h", "::1"]).listen.to_string(), "[::1]:8080");
    }

    #[test]
    fn every_flag_of_the_table_is_on_the_command_line() {
        let command = Arguments::command();
        let offered: BTreeSet<_> = command.get_arguments().filter_map(|arg| arg.get_long()).collect();
        for flag in table::SETTINGS.iter().flat_map(|setting| setting.flags) {
            assert!(offered.contains(flag.name.trim_start_matches('-')), "{}", flag.name);
        }
    }

    #[test]
    fn the_help_of_serve_lists_the_settings() {
        let error = Arguments::try_parse_from(["waystation", "serve", "-h"]).unwrap_err();
        assert!(error.to_string().contains("RELAY_CLUSTER_SECRET_FILE"), "{error}");
    }
}
