//! Measures how a new region copies the key bindings of an established region, while clients use both regions and the
//! line between them.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use aws_lc_rs::signature::Ed25519KeyPair;
use tokio::time::{sleep, timeout};

use super::line::{Line, Reading, Shape};
use super::regions::{Relays, await_links};
use super::work::pass;
use crate::bindings::{describe, fill};
use crate::brokers::client::Pair;
use crate::brokers::messages::random_name;
use crate::brokers::options::number;
use crate::brokers::relay::blobs::{self, handshake_with_proof};
use crate::servers::{Server, free_port};

const MBIT: f64 = 10.0;

/// The timeout for the copy to make progress, and for a client to get its answer.
const PATIENCE: Duration = Duration::from_secs(60);

/// Pause between two turns of the clients. The progress of the copy is read once in each turn.
const PAUSE: Duration = Duration::from_millis(200);

/// The number of turns that the clients take after the copy, as a baseline.
const QUIET_TURNS: usize = 20;

/// Idle traffic is measured for one interval of the capacity reports. `SETTLING` first lets the frames about the last
/// client cross the line.
const AT_REST: Duration = Duration::from_secs(60);
const SETTLING: Duration = Duration::from_secs(5);

/// The sender and one visitor bind their keys in the established region, so their two bindings are copied too.
const BINDINGS_OF_CLIENTS: usize = 2;

/// A turn of the clients has these steps.
const STEPS: [&str; 3] = ["handshakes in the established region", "handshakes in the new one", "blobs over the line"];

type Turn = [Duration; STEPS.len()];

pub async fn measure() -> anyhow::Result<()> {
    let count: usize = number("REGION_BENCH_BINDINGS", 100_000, 1..=100_000_000)?;
    let (shape, directory) = (Shape::read(MBIT)?, tempfile::tempdir()?);
    println!("A new region copies {count} bindings, with {shape}:");
    fill(directory.path(), count).await?;
    let line = Line::open(shape, [free_port(), free_port()]).await?;
    let relays = Relays::on(&line);
    let established = relays.start(0, Some(directory.path()))?;

    let meter = line.meter();
    let new = relays.start(1, None)?;
    await_links([&established, &new]).await?;
    let linked = meter.read().time;
    let connecting = timeout(PATIENCE, Clients::connect([&established, &new]));
    let mut clients = connecting.await.context("the clients could not connect in time")??;
    let busy = serve_until_copied(&mut clients, &new, count + BINDINGS_OF_CLIENTS).await?;
    let Reading { time, forth, back } = meter.read();
    let share = 100.0 * shape.time_for(forth).div_duration_f64(time);
    println!("  it has all after {time:.1?} from its start, and was linked after {linked:.1?}");
    println!("  {forth} bytes and {back} back, including those for clients");
    println!("  {} bytes for each binding, and {share:.0}% of the line", (forth + back) / count);

    let mut quiet = Vec::new();
    for _ in 0..QUIET_TURNS {
        quiet.push(clients.turn().await?);
    }
    for (index, step) in STEPS.iter().enumerate() {
        let times = |turns: &[Turn]| describe(turns.iter().map(|turn| turn[index]).collect());
        println!("  {step} meanwhile: {}; afterwards: {}", times(&busy), times(&quiet));
    }

    drop(clients);
    sleep(SETTLING).await;
    let meter = line.meter();
    sleep(AT_REST).await;
    let Reading { time, forth, back } = meter.read();
    let rate = (forth + back) as f64 / time.as_secs_f64();
    println!("  at rest afterwards: {rate:.0} bytes a second in both directions together, over {AT_REST:?}");
    Ok(())
}

async fn serve_until_copied(clients: &mut Clients<'_>, new: &Server, count: usize) -> anyhow::Result<Vec<Turn>> {
    let (mut turns, mut copied, mut progressed) = (Vec::new(), 0, Instant::now());
    while copied < count {
        ensure!(progressed.elapsed() < PATIENCE, "the copy has stood at {copied} of {count} bindings for {PATIENCE:?}");
        turns.push(clients.turn().await?);
        let received = new.metric("waystation_bindings_received_total")? as usize;
        if received > copied {
            (copied, progressed) = (received, Instant::now());
        }
    }
    Ok(turns)
}

/// A visitor in each region, which only performs handshakes, and a sender whose blobs cross the line in the same
/// direction as the bindings. The clients reuse their keys, so that the number of bindings is known.
struct Clients<'a> {
    visitors: [(&'a Server, Ed25519KeyPair); 2],
    pair: Pair,
    sent: usize,
}

impl<'a> Clients<'a> {
    async fn connect([established, new]: [&'a Server; 2]) -> anyhow::Result<Self> {
        let visitors = [(established, Ed25519KeyPair::generate()?), (new, Ed25519KeyPair::generate()?)];
        Ok(Self { visitors, pair: blobs::pair(established, new, &random_name(), 256).await?, sent: 0 })
    }

    async fn turn(&mut self) -> anyhow::Result<Turn> {
        sleep(PAUSE).await;
        let [here, there] = &self.visitors;
        let handshakes = [timed(visit(here)).await?, timed(visit(there)).await?];
        let blob = timed(pass(&mut self.pair, self.sent)).await?;
        self.sent += 1;
        Ok([handshakes[0], handshakes[1], blob])
    }
}

async fn visit((node, key): &(&Server, Ed25519KeyPair)) -> anyhow::Result<()> {
    blobs::connect(node, "/", &handshake_with_proof(key), "HandshakeAck").await.map(drop)
}

async fn timed(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    timeout(PATIENCE, work).await.with_context(|| format!("a client was not served in {PATIENCE:?}"))??;
    Ok(begun.elapsed())
}
