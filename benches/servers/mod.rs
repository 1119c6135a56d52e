//! Programs under test, each a process of its own.

#![allow(dead_code, reason = "each benchmark uses its part")]

#[allow(clippy::unwrap_used, clippy::expect_used, reason = "it is a helper of the tests")]
#[path = "../../tests/support/launch.rs"]
mod launch;

use std::fs::File;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{env, io};

use anyhow::{Context, bail, ensure};
use waystation_client::url::RelayUrl;

pub use launch::{Running, free_port};

/// Longest wait for a program to accept connections, and for two nodes to find each other.
pub const START_TIMEOUT: Duration = Duration::from_secs(15);

/// The secret that nodes with seeds need.
pub const CLUSTER_SECRET: (&str, &str) = ("RELAY_CLUSTER_SECRET", "a secret that only these nodes know");

/// The settings that lift the rate limits of vaults and connections, and switch libp2p off.
pub const UNLIMITED_VAULTS: [(&str, &str); 4] = [
    ("RELAY_P2P_ENABLED", "false"),
    ("RELAY_VAULT_RATE_LIMIT", "10000000"),
    ("RELAY_ADDRESS_RATE_LIMIT", "100000000"),
    ("RELAY_CONNECTION_RATE_LIMIT", "100000000"),
];

/// The settings that lift the limits of mailboxes.
pub const UNLIMITED_MAILBOXES: [(&str, &str); 4] = [
    ("RELAY_RATE_LIMIT", "10000000"),
    ("RELAY_MAX_BLOBS_PER_USER", "0"),
    ("RELAY_MAX_STORAGE_PER_USER", "0"),
    ("RELAY_MAX_STORAGE_BYTES", "1099511627776"),
];

/// Returns the relays to measure, which `BINARY` lists with colons between them. There is at least one.
pub fn binaries() -> anyhow::Result<Vec<PathBuf>> {
    let list = env::var_os("BINARY").context("BINARY must name the relay to measure; `make bench` sets it")?;
    // Cargo runs a benchmark in its package, and the user has named the files from the folder above.
    Ok(env::split_paths(&list).map(|path| Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).collect())
}

/// Returns the relay for a benchmark that measures only one.
pub fn binary() -> anyhow::Result<PathBuf> {
    Ok(binaries()?.remove(0))
}

/// Adds figures to the file from which `make performance` writes its tables, if there is one.
pub fn record(figures: &serde_json::Value) -> io::Result<()> {
    let Some(path) = env::var_os("BENCH_FIGURES") else { return Ok(()) };
    writeln!(File::options().append(true).open(path)?, "{figures}")
}

/// A program under test. It is killed when this is dropped.
pub struct Server {
    /// Its name in messages.
    pub name: &'static str,
    /// The process.
    pub child: Running,
    /// Where clients reach it.
    pub url: RelayUrl,
    /// The same, as text.
    pub address: String,
}

impl Server {
    /// Starts a relay with only these settings, and waits until it accepts clients on `port`.
    pub fn node(binary: &Path, name: &'static str, settings: &[(&str, &str)], port: u16) -> anyhow::Result<Self> {
        let (mut program, folder, listen) = (Command::new(binary), tempfile::tempdir()?, local(port));
        program.arg("serve").current_dir(&folder).stdout(Stdio::null());
        let settings = [&[("RELAY_LISTEN_ADDR", &*listen)], settings].concat();
        Self::listening(name, Running::node(&mut program, &settings, Some(folder)), port)
    }

    /// Starts this benchmark as a process of its own, which serves on the port after these arguments.
    pub fn own(name: &'static str, arguments: &[&str]) -> anyhow::Result<Self> {
        let (mut program, port) = (Command::new(env::current_exe()?), free_port());
        program.args(arguments).arg(port.to_string());
        Self::run(name, program, port)
    }

    /// Starts any program in a directory of its own, and waits until it accepts connections on `port`.
    pub fn run(name: &'static str, mut program: Command, port: u16) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        program.current_dir(&folder).stdout(Stdio::null());
        Self::listening(name, Running::program(&mut program, Some(folder)), port)
    }

    fn listening(name: &'static str, started: io::Result<Running>, port: u16) -> anyhow::Result<Self> {
        let child = await_ready(name, started, || Ok(TcpStream::connect(local(port))?))?;
        let address = format!("ws://127.0.0.1:{port}");
        Ok(Self { name, child, url: address.parse()?, address })
    }

    fn metrics(&self) -> io::Result<String> {
        let mut stream = TcpStream::connect(self.address.trim_start_matches("ws://"))?;
        stream.set_read_timeout(Some(START_TIMEOUT))?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        io::read_to_string(stream)
    }

    /// Whether a link to a federated cluster is up.
    pub fn is_federated(&self) -> io::Result<bool> {
        Ok(self.metrics()?.lines().any(|line| line.starts_with("waystation_federation_up{") && line.ends_with(" 1")))
    }

    /// Reads a metric without labels.
    pub fn metric(&self, name: &str) -> anyhow::Result<f64> {
        let text = self.metrics()?;
        let mut values = text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(values.next().with_context(|| format!("{} has no metric {name}", self.name))?.trim().parse()?)
    }

    /// A relay that serves libp2p peers on `port` without limits; `gossip` is its own port, `seed` that of another.
    pub fn relay_for_peers(
        binary: &Path,
        name: &'static str,
        (gossip, seed): (u16, Option<u16>),
        port: u16,
    ) -> anyhow::Result<Self> {
        let (seeds, listen) = (local(seed.unwrap_or(gossip)), format!("/ip4/127.0.0.1/tcp/{port}"));
        let settings = [
            ("RELAY_STORAGE_BACKEND", "memory"),
            ("RELAY_CLUSTER_SEEDS", &seeds),
            CLUSTER_SECRET,
            ("RELAY_P2P_ENABLED", "true"),
            ("RELAY_P2P_LISTEN", &listen),
            ("RELAY_P2P_ADDRESS_RATE_LIMIT", "100000000"),
            ("RELAY_P2P_ADDRESS_MAX_CONNECTIONS", "10000"),
            ("RELAY_P2P_ADDRESS_MAX_RESERVATIONS", "10000"),
            ("RELAY_P2P_ADDRESS_MAX_CIRCUITS", "10000"),
        ];
        Self::serve_with(binary, name, gossip, &settings)
    }

    /// A relay of this binary without rate limits, with further settings.
    pub fn serve_with(
        binary: &Path,
        name: &'static str,
        gossip: u16,
        further: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let settings = [("RELAY_GOSSIP_ADDR", &*local(gossip))];
        Self::node(binary, name, &[&settings[..], &UNLIMITED_VAULTS, further].concat(), free_port())
    }
}

/// Returns a program that has just been started, as soon as `probe` succeeds.
pub fn await_ready<T>(
    name: &str,
    started: io::Result<Running>,
    probe: impl Fn() -> anyhow::Result<T>,
) -> anyhow::Result<Running> {
    let mut running = started.with_context(|| format!("cannot start {name}"))?;
    let deadline = Instant::now() + START_TIMEOUT;
    while let Err(error) = probe() {
        if let Some(status) = running.child.try_wait()? {
            bail!("{name} ended before it served: {status}");
        }
        ensure!(Instant::now() < deadline, "{name} does not serve after {START_TIMEOUT:?}: {error:#}");
        sleep(Duration::from_millis(20));
    }
    Ok(running)
}

pub fn local(port: u16) -> String {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string()
}
