//! TURN servers on loopback, each a process of its own.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use anyhow::Context;
use tempfile::{NamedTempFile, TempDir};
use waystation_bench::process::{Usage, usage};

use super::client::Client;
use crate::servers::{Running, await_ready, free_port};

/// The secret that signs credentials for both servers.
pub const SECRET: &str = "0123456789abcdef";

/// A TURN server. It is killed when this is dropped.
pub struct TurnServer {
    pub name: &'static str,
    /// Where clients reach it, over UDP.
    pub address: SocketAddr,
    child: Running,
}

impl TurnServer {
    /// Starts coturn with this many threads.
    pub fn coturn(workers: usize) -> anyhow::Result<Self> {
        let (port, mut program) = (free_port(), Command::new("turnserver"));
        program.args([
            "-n",
            "--lt-cred-mech",
            "--use-auth-secret",
            &format!("--static-auth-secret={SECRET}"),
            "--realm=bench",
            "--listening-ip=127.0.0.1",
            &format!("--listening-port={port}"),
            "--relay-ip=127.0.0.1",
            "--min-port=20000",
            "--max-port=29999",
            "--allow-loopback-peers",
            &format!("--relay-threads={workers}"),
            "--no-tls",
            "--no-dtls",
            "--no-cli",
            "--log-file=stdout",
            "--userdb=users",
            "--pidfile=pid",
        ]);
        Self::start("coturn", program, port, Running::program)
    }

    /// Starts this relay, which has a worker for each core, with limits that the load does not reach.
    pub fn waystation(name: &'static str, binary: &Path) -> anyhow::Result<Self> {
        let port = free_port();
        let settings = [
            ("RELAY_STORAGE_BACKEND", "memory"),
            ("RELAY_P2P_ENABLED", "false"),
            // Connections need open files, as allocations do.
            ("RELAY_MAX_CONNECTIONS", "100"),
            ("RELAY_TURN_SECRET", SECRET),
            ("RELAY_TURN_LISTEN_IPS", "127.0.0.1"),
            ("RELAY_TURN_PUBLIC_IP", "127.0.0.1"),
            ("RELAY_TURN_ALLOWED_PEERS", "127.0.0.0/8"),
            ("RELAY_TURN_UDP_PORT", &port.to_string()),
            ("RELAY_TURN_TCP_PORT", &port.to_string()),
            ("RELAY_TURN_PORT_RANGE_START", "10000"),
            ("RELAY_TURN_PORT_RANGE_END", "19999"),
            ("RELAY_TURN_USER_MAX_ALLOCATIONS", "100000"),
            ("RELAY_TURN_ADDRESS_MAX_ALLOCATIONS", "1000000"),
            ("RELAY_TURN_ADDRESS_RATE_LIMIT", "100000000"),
        ];
        Self::start(name, Command::new(binary), port, |program, folder| {
            Running::node(program.arg("serve"), &settings, folder)
        })
    }

    /// CPU time and resident memory until now.
    pub fn usage(&self) -> anyhow::Result<Usage> {
        Ok(usage(self.child.id())?)
    }

    /// Waits for the first allocation. The log is shown only if that fails.
    fn start(
        name: &'static str,
        mut program: Command,
        port: u16,
        launch: impl FnOnce(&mut Command, Option<TempDir>) -> io::Result<Running>,
    ) -> anyhow::Result<Self> {
        let (folder, log, address) = (TempDir::new()?, NamedTempFile::new()?, (Ipv4Addr::LOCALHOST, port).into());
        program.current_dir(&folder).stderr(log.as_file().try_clone()?).stdout(log.as_file().try_clone()?);
        let child = await_ready(name, launch(&mut program, Some(folder)), || Client::allocate(address)?.end())
            .with_context(|| format!("the log of {name}:\n{}", fs::read_to_string(&log).unwrap_or_default()))?;
        Ok(Self { name, address, child })
    }
}
