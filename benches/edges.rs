//! The CPU time of a blob's life over libp2p, compared with a WebSocket on the TLS port of the same node.
//!
//! A life is: stored in RocksDB, delivered, acknowledged, deleted, and both receipts sent. The transports take turns with
//! the same frames, and only the node's CPU time counts. Afterwards a small node has to bear a crowd of slow peers.
//!
//! `[EDGES_BENCH_SECONDS=2] [EDGES_BENCH_BINARY=FILE] cargo bench --bench edges`

mod peers;
mod servers;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, Result, bail};
use futures::future::{join_all, try_join_all};
use futures::{AsyncReadExt, AsyncWriteExt, SinkExt, StreamExt};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config};
use waystation::bench::process::usage;
use waystation::p2p::mailbox::MAILBOX;

use peers::Peer;
use servers::{CURRENT, Server, UNLIMITED_MAILBOXES, free_port, local};

/// The bytes of a blob, the pairs of clients, and the blobs that each pair has in flight.
const LOADS: [(usize, usize, usize); 5] = [(1000, 1, 1), (1000, 32, 1), (1000, 8, 16), (32_000, 8, 1), (500_000, 4, 1)];
const ROUNDS: usize = 5;

/// So many peers stop reading a photo, and as many stop in the middle of sending one.
const SLOW_PEERS: usize = 600;

enum Client {
    Socket(Box<WebSocketStream<TlsStream<TcpStream>>>),
    Peer { stream: Box<libp2p::Stream>, _peer: Box<Peer> },
}

impl Client {
    async fn socket(tls: &TlsConnector, port: u16) -> Result<Self> {
        let tcp = TcpStream::connect(local(port)).await?;
        tcp.set_nodelay(true)?;
        let stream = tls.connect("relay.test".try_into()?, tcp).await?;
        let config = Some(WebSocketConfig::default().read_buffer_size(16 << 10));
        Ok(Self::Socket(Box::new(client_async_with_config("wss://relay.test/", stream, config).await?.0)))
    }

    async fn peer(port: u16) -> Result<Self> {
        let peer = Peer::start()?;
        let relay = peer.dial(format!("/ip4/127.0.0.1/tcp/{port}").parse()?, None).await?;
        Ok(Self::Peer { stream: Box::new(peer.open(relay, MAILBOX).await?), _peer: Box::new(peer) })
    }

    async fn open(&mut self, id: &str) -> Result<()> {
        self.send(json!({"type": "Handshake", "client_id": id, "features": ["answers", "raw"]}), &[]).await
    }

    /// Opens a new mailbox, and returns its id.
    async fn greet(&mut self) -> Result<String> {
        let id = hex::encode(rand::random::<[u8; 32]>());
        self.open(&id).await?;
        while self.next().await?["payload"]["type"] != "CaughtUp" {}
        Ok(id)
    }

    async fn send(&mut self, payload: Value, contents: &[u8]) -> Result<()> {
        let id = rand::random::<u64>();
        let json = format!(r#"{{"version":1,"message_id":"{id}","timestamp":0,"payload":{payload}}}"#);
        let frame = [&u32::try_from(json.len())?.to_be_bytes(), json.as_bytes(), contents].concat();
        match self {
            Self::Socket(socket) => socket.send(frame.into()).await?,
            Self::Peer { stream, .. } => {
                let mut length = Vec::new();
                prost::encode_length_delimiter(frame.len(), &mut length)?;
                stream.write_all(&[length, frame].concat()).await?;
            }
        }
        Ok(())
    }

    async fn next(&mut self) -> Result<Value> {
        let frame = match self {
            Self::Socket(socket) => loop {
                if let Message::Binary(frame) = socket.next().await.context("the relay has closed")?? {
                    break frame;
                }
            },
            Self::Peer { stream, .. } => {
                let (mut length, mut byte) = (Vec::new(), [0x80]);
                while byte[0] >= 0x80 {
                    stream.read_exact(&mut byte).await?;
                    length.extend(byte);
                }
                let mut frame = vec![0; prost::decode_length_delimiter(&length[..])?];
                stream.read_exact(&mut frame).await?;
                frame.into()
            }
        };
        Ok(serde_json::Deserializer::from_slice(&frame[4..]).into_iter().next().context("the frame is empty")??)
    }
}

/// A sender, a recipient and the recipient's id.
struct Pair(Client, Client, String);

impl Pair {
    async fn new(mut sender: Client, mut recipient: Client) -> Result<Self> {
        let (_, id) = (sender.greet().await?, recipient.greet().await?);
        Ok(Self(sender, recipient, id))
    }

    /// Sends batches of blobs until `end`, and returns how many have been received and confirmed.
    async fn run(&mut self, blob: &[u8], batch: usize, end: Instant) -> Result<usize> {
        let (Self(sender, recipient, id), mut lives) = (self, 0);
        while Instant::now() < end {
            for _ in 0..batch {
                sender.send(json!({"type": "EncryptedUpdate", "recipient_id": id}), blob).await?;
            }
            let receiving = async {
                for _ in 0..batch {
                    let blob = recipient.next().await?["message_id"].take();
                    let ack = json!({"type": "Acknowledgment", "message_id": blob, "status": "ReceivedByRecipient"});
                    recipient.send(ack, &[]).await?;
                }
                Ok(())
            };
            let goal = lives + batch;
            let confirming = async {
                while lives < goal {
                    let answer = sender.next().await?;
                    match answer["payload"]["status"].as_str() {
                        Some("ReceivedByRecipient") => lives += 1,
                        Some("Stored" | "Delivered") => {}
                        _ => bail!("the relay answers {answer}"),
                    }
                }
                Ok(())
            };
            tokio::try_join!(receiving, confirming)?;
        }
        Ok(lives)
    }
}

/// Returns the microseconds of CPU time that the node takes for one life.
async fn measure(node: &Server, pairs: &mut [Pair], blob: &[u8], batch: usize) -> Result<f64> {
    let seconds = env::var("EDGES_BENCH_SECONDS").map_or(Ok(2), |seconds| seconds.parse())?;
    let (before, end) = (usage(node.child.id())?.cpu, Instant::now() + Duration::from_secs(seconds));
    let lives: usize = try_join_all(pairs.iter_mut().map(|pair| pair.run(blob, batch, end))).await?.iter().sum();
    Ok((usage(node.child.id())?.cpu - before).as_secs_f64() * 1e6 / lives as f64)
}

/// Prints the node's peak memory under slow peers, and the longest life of a small blob beside them.
async fn stall(node: &Server, port: u16) -> Result<()> {
    static PHOTO: [u8; 1_000_000] = [0; _];
    let mut pair = Pair::new(Client::peer(port).await?, Client::peer(port).await?).await?;
    let (mut sender, mailbox, mut crowd) = (Client::peer(port).await?, "a".repeat(64), Vec::new());
    sender.greet().await?;
    sender.send(json!({"type": "EncryptedUpdate", "recipient_id": mailbox}), &PHOTO).await?;
    sender.next().await?;
    for _ in 0..SLOW_PEERS {
        let (mut reader, mut writer) = (Client::peer(port).await?, Client::peer(port).await?);
        reader.open(&mailbox).await?;
        writer.greet().await?;
        crowd.push((reader, writer));
    }
    let mut length = Vec::new();
    prost::encode_length_delimiter(PHOTO.len() + 1, &mut length)?;
    let uploads = join_all(crowd.iter_mut().map(async |(_, writer)| {
        let Client::Peer { stream, .. } = writer else { return };
        // The node resets the streams for which it has no memory.
        let _ = (stream.write_all(&length).await, stream.write_all(&PHOTO).await);
    }));
    let (time, mut peak, mut slowest) = (Duration::from_secs(20), 0, Duration::ZERO);
    let watching = async {
        let end = Instant::now() + time;
        while Instant::now() < end {
            let begun = Instant::now();
            pair.run(b"small", 1, begun + Duration::from_millis(1)).await?;
            (peak, slowest) = (peak.max(usage(node.child.id())?.resident_bytes), slowest.max(begun.elapsed()));
        }
        anyhow::Ok(())
    };
    tokio::join!(tokio::time::timeout(time, uploads), watching).1?;
    println!("{SLOW_PEERS} slow readers and writers each: {} of 256 MiB, slowest small blob {slowest:.1?}", peak >> 20);
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    // `cargo test --benches` asks only whether this builds.
    if env::args().any(|argument| argument == "--test") {
        return Ok(());
    }
    let (made, pem) = (rcgen::generate_simple_self_signed(["relay.test".to_owned()])?, tempfile::NamedTempFile::new()?);
    fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem())?;
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone())?;
    let tls = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let tls = Arc::new(tls.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth());
    let (tls, tls_port, p2p_port, pem) = (tls.into(), free_port(), free_port(), pem.path().to_string_lossy());
    let settings = [
        ("RELAY_TLS_LISTEN_ADDR", &*local(tls_port)),
        ("RELAY_TLS_CERT", &pem),
        ("RELAY_TLS_KEY", &pem),
        ("RELAY_P2P_ENABLED", "true"),
        ("RELAY_P2P_LISTEN", &format!("/ip4/127.0.0.1/tcp/{p2p_port}")),
        ("RELAY_P2P_ADDRESS_MAX_CONNECTIONS", "10000"),
        ("RELAY_P2P_ADDRESS_RATE_LIMIT", "10000"),
        ("RELAY_ADDRESS_MAX_CONNECTIONS", "10000"),
        ("RELAY_TURN_ENABLED", "false"),
        ("RELAY_LOG_LEVEL", "error"),
    ];
    let binary = env::var_os("EDGES_BENCH_BINARY").map_or(CURRENT.into(), PathBuf::from);
    let start = |further: &[(&str, &str)]| {
        let settings = [&settings[..], &UNLIMITED_MAILBOXES, further].concat();
        let node = Server::serve_with(&binary, "the relay", free_port(), &settings)?;
        // This is answered once the node has started.
        node.metric("waystation_p2p_connections").map(|_| node)
    };
    let node = start(&[])?;

    for (bytes, pairs, batch) in LOADS {
        let (mut sockets, mut peers, mut rounds, mut blob) = (Vec::new(), Vec::new(), Vec::new(), vec![0; bytes]);
        rand::fill(&mut blob[..]);
        for _ in 0..pairs {
            sockets
                .push(Pair::new(Client::socket(&tls, tls_port).await?, Client::socket(&tls, tls_port).await?).await?);
            peers.push(Pair::new(Client::peer(p2p_port).await?, Client::peer(p2p_port).await?).await?);
        }
        for _ in 0..ROUNDS {
            let socket = measure(&node, &mut sockets, &blob, batch).await?;
            let peer = measure(&node, &mut peers, &blob, batch).await?;
            rounds.push((peer / socket, socket, peer));
        }
        rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
        let ((ratio, socket, peer), least, most) = (rounds[ROUNDS / 2], rounds[0].0, rounds[ROUNDS - 1].0);
        println!(
            "{bytes} bytes, {pairs} pairs, {batch} in flight: WebSocket {socket:.0} µs, libp2p {peer:.0} µs, \
             ratio {ratio:.2} ({least:.2} to {most:.2})"
        );
    }
    drop(node);
    stall(&start(&[("RELAY_MEMORY_BYTES", "256MiB")])?, p2p_port).await
}
