//! The side of NATS: its servers, and the part of its client protocol that the loads need.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use memchr::memmem;
use tokio_tungstenite::tungstenite::Message;
use waystation::bench::frames::{self, Head};

use super::{Broker, Client, Kind, Requester, Responder, Socket, Work, blob, mailbox, payload, request_id};
use crate::servers::{Server, free_port, local};

/// With `no_responders`, a request that nobody can answer fails at once.
const CONNECT: &str = r#"CONNECT {"verbose":false,"headers":true,"no_responders":true}"#;

const STREAM: &str = r#"{"name":"blobs","subjects":["mailbox.*"],"storage":"file"}"#;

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
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/tools/nats.sh");
        let program = PathBuf::from(output_of(&mut Command::new(script))?);
        let version = output_of(Command::new(&program).arg("--version"))?.replace(':', "");
        let (files, own) = (tempfile::tempdir()?, rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?);
        fs::write(files.path().join("certificate.pem"), own.cert.pem())?;
        fs::write(files.path().join("key.pem"), own.signing_key.serialize_pem())?;
        Ok(Self { program, version, files })
    }

    /// Starts the servers that this work needs.
    pub fn start(&self, work: Work) -> anyhow::Result<Broker> {
        let nodes = match work {
            Work::Stores => vec![self.serve("jetstream { store_dir: streams, sync_interval: always }")?],
            Work::Requests { nodes: 1 } => vec![self.serve("")?],
            Work::Requests { nodes } => {
                let (certificate, key) = (self.files.path().join("certificate.pem"), self.files.path().join("key.pem"));
                let tls = format!("tls {{ cert_file: {certificate:?}, ca_file: {certificate:?}, key_file: {key:?} }}");
                let seed = local(free_port()?);
                let cluster = |listen: &str| {
                    format!("cluster {{ name: bench, listen: {listen:?}, routes: [\"nats://{seed}\"], {tls} }}")
                };
                let mut servers = vec![self.serve(&cluster(&seed))?];
                for _ in 1..nodes {
                    servers.push(self.serve(&cluster(&local(free_port()?)))?);
                }
                servers
            }
        };
        Ok(Broker { kind: Kind::Nats, nodes })
    }

    fn serve(&self, further: &str) -> anyhow::Result<Server> {
        let (port, plain) = (free_port()?, local(free_port()?));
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

/// Splits what a server sends into operations, which need not end where WebSocket frames end.
#[derive(Default)]
struct Reader {
    unread: Vec<u8>,
    has_pong: bool,
}

impl Reader {
    /// Calls `each` with the last word before the length, which is the reply subject if there is one, and the payload
    /// of every complete message.
    fn read(
        &mut self,
        bytes: &[u8],
        replies: &mut Vec<Message>,
        mut each: impl FnMut(&str, &[u8], &mut Vec<Message>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.unread.extend_from_slice(bytes);
        let mut rest = &self.unread[..];
        while let Some(end) = memchr::memchr(b'\n', rest) {
            let (line, mut after) = (str::from_utf8(&rest[..end])?.trim_end(), &rest[end + 1..]);
            match line.split(' ').next() {
                Some("MSG") => {
                    let mut words = line.rsplit(' ');
                    let length: usize = words.next().unwrap_or_default().parse()?;
                    let Some((payload, next)) = after.split_at_checked(length + 2) else { break };
                    each(words.next().unwrap_or_default(), &payload[..length], replies)?;
                    after = next;
                }
                Some("PING") => replies.push(Message::binary("PONG\r\n")),
                Some("PONG") => self.has_pong = true,
                Some("INFO") => {}
                // Only refusals have headers.
                _ => bail!("nats-server has sent {}", String::from_utf8_lossy(rest)),
            }
            rest = after;
        }
        self.unread.drain(..self.unread.len() - rest.len());
        Ok(())
    }
}

/// Connects, and subscribes to a subject.
async fn subscribe(node: &Server, subject: &str) -> anyhow::Result<(Socket, Reader)> {
    let (mut socket, mut reader, mut replies) = (Socket::open(node, "/").await?, Reader::default(), Vec::new());
    socket.send(Message::binary(format!("{CONNECT}\r\nSUB {subject} 1\r\nPING\r\n"))).await?;
    while !reader.has_pong {
        reader.read(&socket.next().await?, &mut replies, |_, _, _| Ok(()))?;
        socket.send_all(&mut replies).await?;
    }
    Ok((socket, reader))
}

/// `subjects` is the subject, and the reply subject if there is one.
fn publish(subjects: &str, payload: &str) -> Message {
    Message::binary(format!("PUB {subjects} {}\r\n{payload}\r\n", payload.len()))
}

/// A client of request-reply. As in the official libraries, it has one subscription, and a reply subject for each
/// request.
struct Peer {
    name: String,
    payload: String,
    reader: Reader,
}

pub(super) async fn requester(node: &Server, name: &str) -> anyhow::Result<Client<dyn Requester>> {
    let (socket, reader) = subscribe(node, &format!("_INBOX.{name}.*")).await?;
    Ok((socket, Box::new(Peer { name: name.to_owned(), payload: payload(), reader })))
}

pub(super) async fn responder(node: &Server, name: &str) -> anyhow::Result<Client<dyn Responder>> {
    let (socket, reader) = subscribe(node, &format!("vault.{name}")).await?;
    Ok((socket, Box::new(Peer { name: name.to_owned(), payload: payload(), reader })))
}

impl Requester for Peer {
    fn request(&mut self, number: usize) -> Message {
        let name = &self.name;
        let request = frames::request(name, &request_id(name, number), &self.payload);
        publish(&format!("vault.{name} _INBOX.{name}.{number}"), &request)
    }

    fn read(&mut self, message: &[u8], replies: &mut Vec<Message>) -> anyhow::Result<usize> {
        let mut answers = 0;
        self.reader.read(message, replies, |_, response, _| request_of(response).map(|_| answers += 1))?;
        Ok(answers)
    }
}

impl Responder for Peer {
    fn read(&mut self, message: &[u8], replies: &mut Vec<Message>) -> anyhow::Result<()> {
        self.reader.read(message, replies, |reply_to, request, replies| {
            replies.push(publish(reply_to, &frames::response(request_of(request)?, &self.payload)));
            Ok(())
        })
    }
}

/// Parses a frame, as the relay's clients do.
fn request_of(frame: &[u8]) -> anyhow::Result<&str> {
    Head::read(str::from_utf8(frame)?).and_then(|head| head.payload.request_id).context("a message has changed")
}

/// A client that stores messages in JetStream.
struct Publisher {
    name: String,
    reader: Reader,
}

/// Creates the stream too, which changes nothing if it exists.
pub(super) async fn publisher(node: &Server, name: &str) -> anyhow::Result<Client<dyn Requester>> {
    let (mut socket, reader) = subscribe(node, &format!("_INBOX.{name}.*")).await?;
    let (mut publisher, mut replies) = (Publisher { name: name.to_owned(), reader }, Vec::new());
    socket.send(publish(&format!("$JS.API.STREAM.CREATE.blobs _INBOX.{name}.stream"), STREAM)).await?;
    while publisher.read(&socket.next().await?, &mut replies)? == 0 {}
    socket.send_all(&mut replies).await?;
    Ok((socket, Box::new(publisher)))
}

impl Requester for Publisher {
    fn request(&mut self, number: usize) -> Message {
        let (name, blob) = (&self.name, blob());
        let headers = format!("NATS/1.0\r\nNats-Msg-Id: {}\r\n\r\n", request_id(name, number));
        let (mailbox, header_bytes, bytes) = (mailbox(name, number), headers.len(), headers.len() + blob.len());
        let head = format!("HPUB mailbox.{mailbox} _INBOX.{name}.{number} {header_bytes} {bytes}\r\n{headers}");
        Message::binary([head.as_bytes(), &blob, b"\r\n"].concat())
    }

    fn read(&mut self, message: &[u8], replies: &mut Vec<Message>) -> anyhow::Result<usize> {
        let mut answers = 0;
        self.reader.read(message, replies, |_, answer, _| {
            let is_refusal =
                [&b"\"error\""[..], b"\"duplicate\""].iter().any(|word| memmem::find(answer, word).is_some());
            ensure!(!is_refusal, "JetStream has answered {}", String::from_utf8_lossy(answer));
            answers += 1;
            Ok(())
        })?;
        Ok(answers)
    }
}
