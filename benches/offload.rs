//! Blobs that move from one node to another, compared with a plain gRPC stream of the same frames that stores nothing.
//!
//! Both nodes run in this process, each with a RocksDB of its own on one disk. The plain stream answers each frame, as
//! an offer does. Both use loopback without TLS.
//!
//! `cargo bench --bench offload`

use std::pin::Pin;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http::uri::PathAndQuery;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use waystation::cluster::proto::{CircuitPart, MailMoved, MailMoving, MailPlace, PullPage};
use waystation::config::Config;
use waystation::domain::clock::Millis;
use waystation::domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey};
use waystation::domain::offload::StorageCapacity;
use waystation::federation::proto::federation_server::{Federation, FederationServer};
use waystation::federation::proto::{Batch, CircuitCall, OffloadPart, PullRequest};
use waystation::mailbox::Goal;
use waystation::node::Node;
use waystation::runtime::time::now;
use waystation::store::{Mailboxes, Moment, NewBlob, RocksStore};

/// Blobs, and the bytes of each.
const LOADS: [(usize, usize); 2] = [(32_000, 2 << 10), (1_600, 64 << 10)];

/// Runs of each side in turn. The median of each is reported.
const ROUNDS: usize = 3;

const QUOTA: Quota = Quota::UNLIMITED;

/// The header of a blob whose sender states no id: the length of an empty text.
const HEADER: Bytes = Bytes::from_static(&[0, 0]);

/// Time-out for the nodes to connect, and to report their free storage.
const LINK_TIMEOUT: Duration = Duration::from_secs(30);

/// Answers every frame, and stores nothing.
struct Plain;

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Federation for Plain {
    type LinkStream = Answers<Batch>;
    type OffloadStream = Answers<MailMoved>;
    type CircuitStream = Answers<CircuitPart>;

    async fn link(&self, _: Request<Streaming<Batch>>) -> Result<Response<Self::LinkStream>, Status> {
        Err(Status::unimplemented("this is a bench"))
    }

    async fn pull(&self, _: Request<PullRequest>) -> Result<Response<PullPage>, Status> {
        Err(Status::unimplemented("this is a bench"))
    }

    async fn offload(&self, request: Request<Streaming<OffloadPart>>) -> Result<Response<Self::OffloadStream>, Status> {
        let answers = request.into_inner().map(|part| {
            let id = part?.blob.and_then(|blob| blob.place).unwrap_or_default().id;
            Ok(MailMoved { id, ..MailMoved::default() })
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn circuit(&self, _: Request<Streaming<CircuitCall>>) -> Result<Response<Self::CircuitStream>, Status> {
        Err(Status::unimplemented("this is a bench"))
    }
}

async fn plain_channel() -> anyhow::Result<Channel> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let serving = tonic::transport::Server::builder()
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20)
        .add_service(FederationServer::new(Plain))
        .serve_with_incoming(TcpListenerStream::new(listener));
    tokio::spawn(serving);
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.initial_stream_window_size(1 << 20);
    Ok(endpoint.initial_connection_window_size(4 << 20).connect().await?)
}

/// Returns the time for one frame. Repeats the load for about `length`, because short runs depend on whether both ends
/// share a thread.
async fn run_plain(channel: Channel, (blobs, bytes): (usize, usize), length: Duration) -> anyhow::Result<Duration> {
    let frame = MailMoving {
        mailbox: vec![1; 32].into(),
        place: Some(MailPlace { rank: 0, id: vec![1; 16].into() }),
        sender: vec![1; 16].into(),
        header: HEADER,
        body: vec![1; bytes].into(),
        sha256: vec![1; 32].into(),
        ..MailMoving::default()
    };
    let (begun, mut frames) = (Instant::now(), 0);
    while begun.elapsed() < length {
        let frame = frame.clone();
        let parts = stream::iter((0..blobs).map(move |_| OffloadPart { hello: None, blob: Some(frame.clone()) }));
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await?;
        let path = PathAndQuery::from_static("/waystation.federation.v1.Federation/Offload");
        let codec = ProstCodec::<OffloadPart, MailMoved>::default();
        let answers = grpc.streaming(Request::new(parts), path, codec).await?.into_inner();
        let answered = answers.filter(|answer| std::future::ready(answer.is_ok())).count().await;
        ensure!(answered == blobs, "{answered} of {blobs} frames were answered");
        frames += u32::try_from(blobs)?;
    }
    Ok(begun.elapsed() / frames)
}

/// Makes a data folder with this many blobs of this many bytes.
async fn filled(blobs: usize, bytes: usize) -> anyhow::Result<TempDir> {
    let folder = TempDir::new()?;
    let store = RocksStore::open(&folder.path().join("store"))?;
    let puts = (0..blobs).map(|number| {
        let blob = NewBlob {
            mailbox: MailboxKey::blobs(&(number % 100).to_string()),
            message: MessageKey::of("sender", "recipient", &number.to_string()),
            rank: 0,
            from: SenderKey([0; 16]),
            header: HEADER,
            receipt: Bytes::new(),
            body: vec![number as u8; bytes].into(),
            lifetime: None,
        };
        store.put(blob, QUOTA, Moment { now: now(), horizon: Millis(0) })
    });
    let put: Vec<_> = stream::iter(puts).buffered(256).collect().await;
    put.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(folder)
}

async fn node(folder: &TempDir, region: &str, clusters: &str) -> anyhow::Result<Node> {
    let folder = folder.path().display().to_string();
    let pairs = [
        ("RELAY_DATA_DIR", folder.as_str()),
        ("RELAY_LISTEN_ADDR", "127.0.0.1:0"),
        ("RELAY_GRPC_ADDR", "127.0.0.1:0"),
        ("RELAY_GOSSIP_ADDR", "127.0.0.1:0"),
        ("RELAY_ADMIN_ADDR", "127.0.0.1:0"),
        ("RELAY_P2P_ENABLED", "false"),
        ("RELAY_REGION", region),
        ("RELAY_FEDERATION_ENABLED", "true"),
        ("RELAY_FEDERATION_ADDR", "127.0.0.1:0"),
        ("RELAY_FEDERATION_PEERS", clusters),
        ("RELAY_MAX_BLOBS_PER_USER", "0"),
        ("RELAY_MAX_STORAGE_PER_USER", "0"),
        ("RELAY_DISK_RESERVE_BYTES", "0"),
    ];
    Ok(Node::start(&Config::from_pairs(pairs)?).await?)
}

/// Returns the time for one blob.
async fn run_offload(blobs: usize, bytes: usize) -> anyhow::Result<Duration> {
    let (full, empty) = (filled(blobs, bytes).await?, TempDir::new()?);
    let there = node(&empty, "there", "").await?;
    let other = format!("http://{}", there.federated.context("the node has no federation port")?);
    let here = node(&full, "here", &other).await?;
    let begun = Instant::now();
    let has_room = |(_, room): &(_, StorageCapacity)| room.max > 0;
    while here.cluster.federation.client.get().is_none_or(|out| !out.storage_capacities().iter().any(has_room)) {
        ensure!(begun.elapsed() < LINK_TIMEOUT, "the other node has not reported its free storage");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let begun = Instant::now();
    let moved = here.mailbox.offload(Goal::Fast(0.0), |_| {}).await?;
    let took = begun.elapsed();
    ensure!(moved.blobs == blobs as u64, "{} of {blobs} blobs have moved", moved.blobs);
    here.stop().await;
    there.stop().await;
    Ok(took / u32::try_from(blobs)?)
}

fn main() -> anyhow::Result<()> {
    // This fails if a provider is installed already, which does as well.
    rustls::crypto::aws_lc_rs::default_provider().install_default().ok();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let channel = plain_channel().await?;
        for (blobs, bytes) in LOADS {
            let (mut plain, mut offload) = (Vec::new(), Vec::new());
            for _ in 0..ROUNDS {
                let took = run_offload(blobs, bytes).await?;
                plain.push(run_plain(channel.clone(), (blobs, bytes), took * u32::try_from(blobs)?).await?);
                offload.push(took);
            }
            let ratio = |(plain, offload): (&Duration, &Duration)| plain.as_secs_f64() / offload.as_secs_f64();
            let each: Vec<_> = plain.iter().zip(&offload).map(|pair| format!("{:.2}", ratio(pair))).collect();
            let [plain, offload] = [plain, offload].map(|mut all| {
                all.sort();
                all[ROUNDS / 2]
            });
            let rate = |each: Duration| 1.0 / each.as_secs_f64();
            let volume = |each: Duration| rate(each) * bytes as f64 / f64::from(1 << 20);
            println!(
                "{blobs} blobs of {bytes} bytes: plain stream {:.0} blobs/s, {:.0} MiB/s; offload {:.0} blobs/s, \
                 {:.0} MiB/s; ratio {:.2} (in each round: {})",
                rate(plain),
                volume(plain),
                rate(offload),
                volume(offload),
                ratio((&plain, &offload)),
                each.join(", "),
            );
        }
        Ok(())
    })
}
