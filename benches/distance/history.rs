//! Measures how long a blob waits after a link has returned, between regions with many old purges and idle clients.

use std::time::Duration;

use anyhow::Context;
use serde_json::json;
use tokio::time::{sleep, timeout};
use waystation_history::{History, Store};

use super::line::{Line, Reading, Shape};
use super::regions::{Relays, await_links};
use super::work::{complete, pass};
use crate::brokers::messages::random_name;
use crate::brokers::options::number;
use crate::brokers::relay::blobs;
use crate::servers::{Server, free_port};

const MBIT: f64 = 100.0;
const ROUNDS: usize = 3;

/// The timeout for a blob to arrive.
const PATIENCE: Duration = Duration::from_secs(90);

/// The time that the regions get to finish their comparisons.
const SETTLING: Duration = Duration::from_secs(10);

pub async fn measure() -> anyhow::Result<()> {
    let purges: u64 = number("REGION_BENCH_PURGES", 100_000, 0..=10_000_000)?;
    let clients: usize = number("REGION_BENCH_CLIENTS", 5_000, 0..=9_000)?;
    let (shape, directories) = (Shape::read(MBIT)?, [tempfile::tempdir()?, tempfile::tempdir()?]);
    println!("A link returns after {purges} purges, beside {clients} idle clients without a proof, with {shape}:");
    let stores = directories.iter().map(|directory| Ok(vec![Store::in_directory("", directory.path())?]));
    History { purges, ..History::default() }.write(&stores.collect::<anyhow::Result<Vec<_>>>()?).await?;
    let line = Line::open(shape, [free_port(), free_port()]).await?;
    let relays = Relays::on(&line);
    let first = relays.start(0, Some(directories[0].path()))?;
    let second = relays.start(1, Some(directories[1].path()))?;
    await_links([&first, &second]).await?;
    sleep(SETTLING).await;
    let mut idle = Vec::new();
    for number in 0..clients {
        let handshake = json!({"type": "Handshake", "client_id": format!("{number:064}")});
        idle.push(blobs::connect(&second, "/", &handshake, "HandshakeAck").await?);
    }
    let mut pair = blobs::pair(&first, &second, &random_name(), 256).await?;
    timeout(PATIENCE, pass(&mut pair, 0)).await.context("no blob has crossed the first link in time")??;

    for round in 1..=ROUNDS {
        line.reset();
        link_is(&second, false).await?;
        pair.requester.1.request(round, &mut pair.requester.0.outbox);
        complete(&mut pair.requester, 1).await?;
        link_is(&second, true).await?;
        let meter = line.meter();
        let received = complete(pair.responder.as_mut().context("nobody receives")?, 1);
        timeout(PATIENCE, received).await.context("the blob has not arrived in time")??;
        let trips = meter.read().time.div_duration_f64(shape.round_trip);
        sleep(SETTLING).await;
        let (Reading { forth, back, .. }, sessions) = (meter.read(), second.metric("waystation_mailbox_sessions")?);
        println!("  a blob after {trips:.1} round trips; {} bytes in all, for {sessions} sessions", forth + back);
    }
    Ok(())
}

async fn link_is(relay: &Server, is_up: bool) -> anyhow::Result<()> {
    while relay.is_federated()? != is_up {
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
