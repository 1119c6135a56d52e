//! Measures how long a blob waits after a link has returned, between regions with many old purges and idle clients.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use serde_json::json;
use tokio::time::{sleep, timeout};
use waystation::cluster::proto::MailPurge;
use waystation::domain::mailbox::MailboxKey;
use waystation::platform::time::now;
use waystation::store::data_dir::STORE;
use waystation::store::{Record, RecordKind, Records, RocksStore};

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
    let purges: u64 = number("REGION_BENCH_PURGES", 100_000, 0..=131_072)?;
    let clients: usize = number("REGION_BENCH_CLIENTS", 5_000, 0..=9_000)?;
    let (shape, directories) = (Shape::read(MBIT)?, [tempfile::tempdir()?, tempfile::tempdir()?]);
    println!("A link returns after {purges} purges, beside {clients} idle clients without a proof, with {shape}:");
    for directory in &directories {
        fill(directory.path(), purges).await?;
    }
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

/// Records the same purges as in every other store, with times by this store's clock.
async fn fill(directory: &Path, count: u64) -> anyhow::Result<()> {
    let store = RocksStore::open(&directory.join(STORE))?;
    let record = |epoch: u64| {
        let mailbox = MailboxKey::blobs(&epoch.to_string()).0;
        let purge = MailPurge { mailbox: mailbox.to_vec().into(), epoch, until_ms: now().0, ..MailPurge::default() };
        let key = format!("{}mailbox/{}", RecordKind::Purge.prefix(), hex::encode(mailbox));
        Records::put(&store, key.into(), Record::lasting(purge.encode_to_vec()), now())
    };
    Ok(stream::iter(1..=count).map(Ok).try_for_each_concurrent(1_000, record).await?)
}

async fn link_is(relay: &Server, is_up: bool) -> anyhow::Result<()> {
    while relay.is_federated()? != is_up {
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
