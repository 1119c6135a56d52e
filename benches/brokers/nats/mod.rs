//! The NATS side of the benchmark: its servers, and its clients for request-reply and JetStream.

pub mod jetstream;
pub mod protocol;
pub mod requests;

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use super::{Broker, Kind, Work};
use crate::servers::{Server, free_port, local};

/// The settings for streams that sync each message to disk, as the relay does.
pub const JETSTREAM: &str = "jetstream { store_dir: streams, sync_interval: always }";

/// The program `nats-server`.
pub struct Nats {
    program: PathBuf,
    pub version: String,
    /// Holds the certificate for routes, and the configuration files.
    files: tempfile::TempDir,
}

impl Nats {
    /// Finds the program, or fetches it.
    pub fn find() -> anyhow::Result<Self> {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/tools/nats.sh");
        let program = PathBuf::from(output_of(&mut Command::new(script))?);
        let version = output_of(Command::new(&program).arg("--version"))?.replace(':', "");
        let (files, own) = (tempfile::tempdir()?, rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?);
        fs::write(files.path().join("certificate.pem"), own.cert.pem())?;
        fs::write(files.path().join("key.pem"), own.signing_key.serialize_pem())?;
        Ok(Self { program, version, files })
    }

    /// Starts the servers that this work needs.
    pub fn start(&self, work: Work) -> anyhow::Result<Broker> {
        let route_ports = (0..work.nodes()).map(|_| free_port()).collect::<Vec<_>>();
        let mut nodes = Vec::new();
        for (index, port) in route_ports.iter().enumerate() {
            let name = server_name(index);
            let mut settings = vec![format!("server_name: {name}"), format!("server_tags: [{name}]")];
            if route_ports.len() > 1 {
                settings.push(self.cluster("bench", *port, &route_ports));
            }
            if matches!(work, Work::Stores | Work::Deliveries) {
                settings.push(JETSTREAM.to_owned());
            }
            nodes.push(self.serve(&settings.join("\n"))?);
        }
        Ok(Broker { name: "NATS".to_owned(), kind: Kind::Nats, nodes })
    }

    /// The settings for routes with TLS between the servers at these ports.
    pub fn cluster(&self, name: &str, own_port: u16, ports: &[u16]) -> String {
        let routes: Vec<_> = ports.iter().map(|port| format!("nats://{}", local(*port))).collect();
        format!("cluster {{ name: {name}, listen: {:?}, routes: {routes:?}, {} }}", local(own_port), self.tls())
    }

    /// The settings for TLS between servers.
    pub fn tls(&self) -> String {
        let (certificate, key) = (self.files.path().join("certificate.pem"), self.files.path().join("key.pem"));
        format!("tls {{ cert_file: {certificate:?}, ca_file: {certificate:?}, key_file: {key:?} }}")
    }

    /// Starts a server, with `further` appended to its configuration file.
    pub fn serve(&self, further: &str) -> anyhow::Result<Server> {
        self.serve_at(free_port(), further)
    }

    /// The same, with this port for clients that do not use WebSocket.
    pub fn serve_at(&self, plain_port: u16, further: &str) -> anyhow::Result<Server> {
        let (port, plain) = (free_port(), local(plain_port));
        let (path, websocket) = (self.files.path().join(format!("{port}.conf")), local(port));
        fs::write(
            &path,
            format!("listen: {plain:?}\nwebsocket {{ listen: {websocket:?}, no_tls: true }}\n{further}\n"),
        )?;
        let mut program = Command::new(&self.program);
        program.arg("--config").arg(path).args(["--log", "nats.log"]);
        Server::run("nats-server", program, port)
    }
}

fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} has failed; its last words are above");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// The name of a server is also the tag by which a stream is placed on it.
pub fn server_name(index: usize) -> String {
    format!("node{index}")
}
