//! Programs under test, each a process of its own.

#![allow(dead_code, reason = "each benchmark uses its part")]

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{env, io};

use anyhow::{Context, bail};
use waystation::client::url::RelayUrl;

/// Longest wait for a program to accept connections, and for two nodes to find each other.
pub const START_TIMEOUT: Duration = Duration::from_secs(15);

/// The settings that lift the limits of mailboxes.
pub const UNLIMITED_MAILBOXES: [(&str, &str); 4] = [
    ("RELAY_RATE_LIMIT", "10000000"),
    ("RELAY_MAX_BLOBS_PER_USER", "0"),
    ("RELAY_MAX_STORAGE_PER_USER", "0"),
    ("RELAY_MAX_STORAGE_BYTES", "1099511627776"),
];

/// A program under test. It is killed when this is dropped.
pub struct Server {
    /// Its name in messages.
    pub name: &'static str,
    /// The process.
    pub child: Child,
    /// Where clients reach it.
    pub url: RelayUrl,
    /// The same, as text.
    pub address: String,
    /// A relay's directory, which has to outlive it.
    _directory: tempfile::TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        let ended = self.child.kill().and_then(|()| self.child.wait());
        if let Err(error) = ended {
            eprintln!("cannot end {} (process {}): {error}", self.name, self.child.id());
        }
    }
}

impl Server {
    pub fn start(name: &'static str, arguments: &[&str], settings: &[(&str, &str)], port: u16) -> anyhow::Result<Self> {
        let mut program = Command::new(env!("CARGO_BIN_EXE_waystation"));
        program.args(arguments).envs(settings.iter().copied());
        Self::run(name, program, port)
    }

    /// Starts this benchmark as a process of its own, which serves on the port after these arguments.
    pub fn own(name: &'static str, arguments: &[&str]) -> anyhow::Result<Self> {
        let (mut program, port) = (Command::new(env::current_exe()?), free_port()?);
        program.args(arguments).arg(port.to_string());
        Self::run(name, program, port)
    }

    /// Starts any program in a directory of its own, and waits until it accepts connections on `port`.
    pub fn run(name: &'static str, mut program: Command, port: u16) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        if program.get_envs().all(|(name, _)| name != "RELAY_DATA_DIR") {
            program.env("RELAY_DATA_DIR", directory.path());
        }
        let child = program
            .current_dir(directory.path())
            .stdout(Stdio::null())
            .spawn()
            .with_context(|| format!("cannot start {name}"))?;
        let address = format!("ws://127.0.0.1:{port}");
        let mut server = Self { name, child, url: address.parse()?, address, _directory: directory };
        server.await_port(port)?;
        Ok(server)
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

    fn await_port(&mut self, port: u16) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() {
            let name = self.name;
            if let Some(status) = self.child.try_wait()? {
                bail!("{name} ended before it accepted connections: {}", described(status));
            }
            if Instant::now() > deadline {
                bail!("{name} does not accept connections on port {port} after {START_TIMEOUT:?}");
            }
            sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    pub fn floor() -> anyhow::Result<Self> {
        let port = free_port()?;
        Self::start("the floor", &["bench", "floor", "--listen", &local(port)], &[], port)
    }

    /// A relay that limits nothing and stores nothing on disk; `gossip` is its own port, `seed` that of another.
    pub fn relay(name: &'static str, gossip: u16, seed: Option<u16>) -> anyhow::Result<Self> {
        let seeds = seed.map(local).unwrap_or_default();
        Self::serve(name, gossip, &[("RELAY_STORAGE_BACKEND", "memory"), ("RELAY_CLUSTER_SEEDS", &seeds)])
    }

    /// The same in a region of its own, with the federation port `federation` and a link to that at `other`.
    pub fn relay_in(
        (name, region): (&'static str, &str),
        (gossip, seed): (u16, Option<u16>),
        (federation, other): (u16, u16),
    ) -> anyhow::Result<Self> {
        let (seeds, other) = (seed.map(local).unwrap_or_default(), format!("http://{}", local(other)));
        let settings = [
            ("RELAY_STORAGE_BACKEND", "memory"),
            ("RELAY_CLUSTER_SEEDS", &seeds),
            ("RELAY_REGION", region),
            ("RELAY_FEDERATION_ENABLED", "true"),
            ("RELAY_FEDERATION_ADDR", &local(federation)),
            ("RELAY_FEDERATION_PEERS", &other),
        ];
        Self::serve(name, gossip, &settings)
    }

    /// A relay that serves libp2p peers on `port` without limits; `gossip` is its own port, `seed` that of another.
    pub fn relay_for_peers(
        binary: &Path,
        name: &'static str,
        (gossip, seed): (u16, Option<u16>),
        port: u16,
    ) -> anyhow::Result<Self> {
        let (seeds, listen) = (seed.map(local).unwrap_or_default(), format!("/ip4/127.0.0.1/tcp/{port}"));
        let settings = [
            ("RELAY_STORAGE_BACKEND", "memory"),
            ("RELAY_CLUSTER_SEEDS", &seeds),
            ("RELAY_P2P_ENABLED", "true"),
            ("RELAY_P2P_LISTEN", &listen),
            ("RELAY_P2P_ADDRESS_RATE_LIMIT", "100000000"),
            ("RELAY_P2P_ADDRESS_MAX_CONNECTIONS", "10000"),
            ("RELAY_P2P_ADDRESS_MAX_RESERVATIONS", "10000"),
            ("RELAY_P2P_ADDRESS_MAX_CIRCUITS", "10000"),
        ];
        Self::serve_with(binary, name, gossip, &settings)
    }

    /// The same with its blobs in a schema of PostgreSQL.
    pub fn relay_on_postgres(name: &'static str, url: &str, schema: &str) -> anyhow::Result<Self> {
        let database = [
            ("RELAY_STORAGE_BACKEND", "postgres"),
            ("RELAY_POSTGRES_URL", url),
            ("RELAY_POSTGRES_SCHEMA", schema),
            ("RELAY_LOG_LEVEL", "error"),
        ];
        Self::serve(name, free_port()?, &[&UNLIMITED_MAILBOXES[..], &database].concat())
    }

    fn serve(name: &'static str, gossip: u16, further: &[(&str, &str)]) -> anyhow::Result<Self> {
        Self::serve_with(Path::new(env!("CARGO_BIN_EXE_waystation")), name, gossip, further)
    }

    /// A relay of this binary without rate limits, with further settings.
    pub fn serve_with(
        binary: &Path,
        name: &'static str,
        gossip: u16,
        further: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let port = free_port()?;
        let settings = [
            ("RELAY_LISTEN_ADDR", local(port)),
            ("RELAY_GRPC_ADDR", local(free_port()?)),
            ("RELAY_GOSSIP_ADDR", local(gossip)),
            ("RELAY_ADMIN_ADDR", local(0)),
            ("RELAY_P2P_ENABLED", "false".to_owned()),
            ("RELAY_VAULT_RATE_LIMIT", "10000000".into()),
            ("RELAY_ADDRESS_RATE_LIMIT", "100000000".into()),
            ("RELAY_CONNECTION_RATE_LIMIT", "100000000".into()),
        ];
        let mut program = Command::new(binary);
        program.arg("serve").envs(settings).envs(further.iter().copied());
        Self::run(name, program, port)
    }
}

fn described(status: ExitStatus) -> String {
    status.code().map_or_else(|| status.to_string(), |code| format!("exit code {code}; its last words are above"))
}

pub fn local(port: u16) -> String {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string()
}

pub fn free_port() -> io::Result<u16> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port())
}
