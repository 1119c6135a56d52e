//! The command line of `waystation bench`. Clap prints the doc comments of its arguments as help texts.

use std::io::Write;
use std::net::IpAddr;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures::future::BoxFuture;

use super::error::BenchError;
use super::idle::{Idle, MAX_CONNECTIONS};
use super::load::{Load, MAX_IN_FLIGHT, MAX_VAULTS};
use super::mailbox::{ANSWER_TIMEOUT, MAX_CLIENTS, MAX_MAILBOXES, MAX_PAYLOAD_BYTES, MailboxLoad};
use waystation_client::mailbox_url::MailboxUrl;
use waystation_client::url::RelayUrl;

/// The arguments of `waystation bench`.
#[derive(Debug, Clone, Args)]
pub struct BenchArgs {
    /// The benchmark to run.
    #[command(subcommand)]
    pub command: BenchCommand,
}

/// The benchmarks.
#[derive(Debug, Clone, Subcommand)]
pub enum BenchCommand {
    /// Measure round trips between agents and vaults, with a fixed number in flight.
    ///
    /// Errors are counted by their code and the run goes on. The relay must be started with raised rate limits (see
    /// `waystation bench --help`), or most requests end as RELAY_RATE_LIMITED. An overloaded relay gives that code too.
    Vault(VaultArgs),
    /// Measure memory per connection, with many vaults that only send heartbeats.
    ///
    /// Each has a key and a name of its own. The relay must allow that many connections in all and per address
    /// (RELAY_MAX_CONNECTIONS, RELAY_ADDRESS_MAX_CONNECTIONS).
    Idle(IdleArgs),
    /// Measure how fast blobs are stored, with a fixed number in flight.
    ///
    /// Works with any Vauchi relay. The default limits silently drop most of the load, which shows as TIMED_OUT, so set
    /// RELAY_RATE_LIMIT to its maximum, and on Waystation also RELAY_CONNECTION_RATE_LIMIT and
    /// RELAY_ADDRESS_RATE_LIMIT. The blobs are not deleted afterwards: use a separate data directory, and raise
    /// RELAY_MAX_STORAGE_BYTES for long runs.
    Mailbox(MailboxArgs),
}

/// The arguments of `waystation bench vault`.
#[derive(Debug, Clone, Args)]
pub struct VaultArgs {
    /// Relay that agents connect to, as ws:// or http://, with or without the path.
    #[arg(long, value_name = "URL", default_value = "ws://127.0.0.1:8080")]
    pub agent_url: RelayUrl,
    /// Relay that vaults connect to, if it is another node [default: same as --agent-url].
    #[arg(long, value_name = "URL")]
    pub vault_url: Option<RelayUrl>,
    /// Number of vaults, each with one agent.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = within(1, MAX_VAULTS))]
    pub vaults: u64,
    /// Requests that each agent keeps in flight.
    #[arg(long, value_name = "K", default_value_t = 32, value_parser = within(1, MAX_IN_FLIGHT))]
    pub in_flight: u64,
    /// Bytes of each payload before base64, in requests and responses.
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = within(1, 16 << 20))]
    pub payload: u64,
    /// Seconds to measure, after a warm-up of one second.
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = within(1, 86_400))]
    pub seconds: u64,
    /// Processes on this machine whose CPU time and memory to report.
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub cpu_of: Vec<u32>,
    /// Print one JSON object.
    #[arg(long)]
    pub json: bool,
}

/// The arguments of `waystation bench idle`.
#[derive(Debug, Clone, Args)]
pub struct IdleArgs {
    /// Relay to connect to, as ws:// or http://, with or without the path.
    #[arg(long, value_name = "URL", default_value = "ws://127.0.0.1:8080")]
    pub url: RelayUrl,
    /// Connections to open, 64 at a time.
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = within(1, MAX_CONNECTIONS))]
    pub connections: u64,
    /// Seconds to hold them once all are open; heartbeats begin after 30.
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = within(0, 604_800))]
    pub hold_seconds: u64,
    /// Local addresses to connect from, in turn [default: for a relay on loopback, one per 800 connections, starting at
    /// 127.0.0.1].
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub source_addresses: Vec<IpAddr>,
    /// Processes on this machine whose memory to report.
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub cpu_of: Vec<u32>,
    /// Print one JSON object.
    #[arg(long)]
    pub json: bool,
}

/// The arguments of `waystation bench mailbox`.
#[derive(Debug, Clone, Args)]
pub struct MailboxArgs {
    /// Relay to connect to, as ws:// or http://. To use Noise, append # and the relay's key.
    #[arg(long, value_name = "URL", default_value = "ws://127.0.0.1:8080")]
    pub url: MailboxUrl,
    /// Number of senders.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = within(1, MAX_CLIENTS))]
    pub clients: u64,
    /// Blobs that each client has in flight.
    #[arg(long, value_name = "K", default_value_t = 1, value_parser = within(1, MAX_IN_FLIGHT))]
    pub in_flight: u64,
    /// Bytes of each blob.
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = within(0, MAX_PAYLOAD_BYTES))]
    pub payload: u64,
    /// Mailboxes that each client writes to, in turn; nobody opens them.
    #[arg(long, value_name = "M", default_value_t = 100, value_parser = within(1, MAX_MAILBOXES))]
    pub mailboxes: u64,
    /// Give each sender one connected recipient that acknowledges its blobs, and count deliveries too.
    #[arg(long, conflicts_with = "mailboxes")]
    pub deliver: bool,
    /// Relay that recipients connect to, if it is another node [default: same as --url].
    #[arg(long, value_name = "URL", requires = "deliver")]
    pub recipient_url: Option<MailboxUrl>,
    /// Seconds to measure, after a warm-up of one second.
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = within(1, 86_400))]
    pub seconds: u64,
    /// Processes on this machine whose CPU time and memory to report.
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub cpu_of: Vec<u32>,
    /// Print one JSON object.
    #[arg(long)]
    pub json: bool,
}

impl BenchArgs {
    /// Runs the benchmark and prints its report.
    ///
    /// # Errors
    /// See [`BenchError`]; errors of single requests are in the report instead.
    pub fn run(self) -> BoxFuture<'static, Result<(), BenchError>> {
        Box::pin(async move {
            match self.command {
                BenchCommand::Vault(args) => {
                    let report = args.load().run().await?;
                    print(args.json, &report, || report.to_json())?;
                    require(report.round_trips > 0, "no request was answered")
                }
                BenchCommand::Idle(args) => {
                    let report = args.idle().run().await?;
                    print(args.json, &report, || report.to_json())?;
                    require(report.open == report.asked && report.lost == 0, "some connections were refused or lost")
                }
                BenchCommand::Mailbox(args) => {
                    let report = args.load().run().await?;
                    print(args.json, &report, || report.to_json())?;
                    require(report.stored > 0, "no blob was stored")?;
                    require(report.delivered > 0 || !args.deliver, "no blob was delivered")
                }
            }
        })
    }
}

impl VaultArgs {
    /// The run that these arguments ask for.
    #[must_use]
    pub fn load(&self) -> Load {
        Load {
            agent_url: self.agent_url.clone(),
            vault_url: self.vault_url.clone().unwrap_or_else(|| self.agent_url.clone()),
            vaults: size(self.vaults),
            in_flight: size(self.in_flight),
            payload_bytes: size(self.payload),
            duration: Duration::from_secs(self.seconds),
            processes: self.cpu_of.clone(),
        }
    }
}

impl IdleArgs {
    /// The run that these arguments ask for.
    #[must_use]
    pub fn idle(&self) -> Idle {
        Idle {
            url: self.url.clone(),
            connections: size(self.connections),
            hold: Duration::from_secs(self.hold_seconds),
            sources: self.source_addresses.clone(),
            processes: self.cpu_of.clone(),
        }
    }
}

impl MailboxArgs {
    /// The run that these arguments ask for.
    #[must_use]
    pub fn load(&self) -> MailboxLoad {
        MailboxLoad {
            url: self.url.clone(),
            recipient_url: self.recipient_url.clone().unwrap_or_else(|| self.url.clone()),
            clients: size(self.clients),
            in_flight: size(self.in_flight),
            payload_bytes: size(self.payload),
            mailboxes: size(self.mailboxes),
            deliver: self.deliver,
            duration: Duration::from_secs(self.seconds),
            timeout: ANSWER_TIMEOUT,
            processes: self.cpu_of.clone(),
        }
    }
}

fn within(least: u64, most: usize) -> clap::builder::RangedU64ValueParser {
    clap::value_parser!(u64).range(least..=most as u64)
}

/// Converts a size argument; the largest that any range allows is far below the largest `usize`.
fn size(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

fn require(is_met: bool, otherwise: &'static str) -> Result<(), BenchError> {
    is_met.then_some(()).ok_or(BenchError::Unmeasured(otherwise))
}

fn print(
    as_json: bool,
    report: &impl std::fmt::Display,
    json: impl FnOnce() -> serde_json::Value,
) -> Result<(), BenchError> {
    let text = if as_json { serde_json::to_string_pretty(&json())? } else { report.to_string() };
    Ok(writeln!(std::io::stdout(), "{text}")?)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(flatten)]
        bench: BenchArgs,
    }

    fn parsed(line: &str) -> Result<BenchCommand, clap::Error> {
        Cli::try_parse_from(line.split(' ')).map(|cli| cli.bench.command)
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn vaults_connect_where_agents_do_unless_they_have_a_url() {
        let Ok(BenchCommand::Vault(args)) = parsed("bench vault --agent-url http://a:1/ws-client --cpu-of 1,2") else {
            panic!("not parsed");
        };
        let load = args.load();
        assert_eq!((load.vault_url, load.processes), ("ws://a:1".parse().unwrap(), vec![1, 2]));
    }

    #[test]
    fn recipients_connect_where_clients_do_unless_they_have_a_url() {
        let load = |line: &str| match parsed(line) {
            Ok(BenchCommand::Mailbox(args)) => args.load(),
            other => panic!("{other:?}"),
        };
        let alone = load("bench mailbox --url ws://a:1 --clients 256 --seconds 3");
        assert_eq!((alone.recipient_url, alone.clients, alone.in_flight), ("ws://a:1".parse().unwrap(), 256, 1));
        assert!(!alone.deliver && alone.duration == Duration::from_secs(3));
        let two = load("bench mailbox --url ws://a:1 --deliver --recipient-url ws://b:1");
        assert!(two.deliver && two.recipient_url == "ws://b:1".parse().unwrap());
    }

    #[test]
    fn sizes_out_of_range_and_bad_addresses_are_refused() {
        for line in [
            "bench vault --in-flight 0",
            "bench vault --in-flight 1025",
            "bench vault --agent-url ftp://a",
            "bench idle --connections 0",
            "bench idle --source-addresses 127.0.0.x",
            "bench mailbox --payload 262145",
            "bench mailbox --url ws://a#key",
            "bench mailbox --deliver --mailboxes 3",
            "bench mailbox --recipient-url ws://b:1",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
