//! The CPU time of the Rust client, beside async-nats with JetStream and the same encryption.
//!
//! Both clients run in this process, one after the other, and the servers are not counted. Each side sends messages
//! and fetches them as a backlog, and then does the same with a file. Every step includes its connection.
//!
//! `make bench BENCH=client`

#[allow(dead_code, reason = "this benchmark uses only the NATS server")]
mod brokers;
mod servers;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::stream::{Config, RetentionPolicy};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use rustix::time::{ClockId, clock_gettime};
use serde_json::json;
use waystation_client::{Client, Identity, Options, OutgoingFile};
use waystation_crypto::identity::{NONCE_BYTES, TAG_BYTES};
use waystation_wire::attachment::USUAL_CHUNK_BYTES;

use brokers::Nats;
use brokers::nats::JETSTREAM;
use servers::{Server, UNLIMITED_MAILBOXES, binary, free_port, local, record};

const ROUNDS: usize = 5;
const MESSAGES: usize = 10_000;
const TEXT: &[u8] = &[7; 256];
const CHUNK_BYTES: usize = USUAL_CHUNK_BYTES as usize;
const CHUNKS: usize = 400;

/// JetStream syncs each message by itself, so the last of many in flight waits long for its answer.
const NATS_TIMEOUT: Duration = Duration::from_secs(60);

/// The CPU seconds of one side, by the name of the work.
type Figures = BTreeMap<&'static str, f64>;

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

async fn cpu_of(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<f64> {
    let before = cpu_seconds();
    work.await?;
    Ok(cpu_seconds() - before)
}

async fn ours(url: String) -> anyhow::Result<Figures> {
    let new_client = || anyhow::Ok(Client::new(Identity::generate()?, Options::new([&url])?));
    let (sender, recipient) = (new_client()?, new_client()?);
    let receive = async |expected: usize| {
        let (mut inbox, mut bytes) = (recipient.inbox(), 0);
        while let Some(message) = inbox.next_waiting().await? {
            bytes += message.data.len();
            if let Some(mut download) = recipient.download(&message) {
                while let Some(chunk) = download.next().await? {
                    bytes += chunk.len();
                }
            }
            inbox.acknowledge(&message);
        }
        ensure!(bytes == expected, "{bytes} of {expected} bytes have come");
        Ok(inbox.close().await?)
    };
    let sends = async { Ok(try_join_all((0..MESSAGES).map(|_| sender.send(recipient.id(), TEXT))).await.map(drop)?) };
    let file = OutgoingFile::new("file", vec![7; CHUNKS * CHUNK_BYTES]);
    let figures = Figures::from([
        ("sends", cpu_of(sends).await?),
        ("backlog", cpu_of(receive(MESSAGES * TEXT.len())).await?),
        ("upload", cpu_of(async { Ok(sender.send_file(recipient.id(), file).await.map(drop)?) }).await?),
        ("download", cpu_of(receive(CHUNKS * CHUNK_BYTES)).await?),
    ]);
    tokio::join!(sender.close(), recipient.close());
    Ok(figures)
}

async fn theirs(address: String) -> anyhow::Result<Figures> {
    let (sends, backlog) = through_a_stream(&address, &TEXT.repeat(MESSAGES), TEXT.len(), 128).await?;
    let (upload, download) = through_a_stream(&address, &vec![7; CHUNKS * CHUNK_BYTES], CHUNK_BYTES, 8).await?;
    Ok(Figures::from([("sends", sends), ("backlog", backlog), ("upload", upload), ("download", download)]))
}

/// Returns the CPU time for publishing `data` in boxes of `size` bytes, and that for consuming them.
async fn through_a_stream(address: &str, data: &[u8], size: usize, in_flight: usize) -> anyhow::Result<(f64, f64)> {
    let (key, name) =
        (Identity::generate()?.shared_key(Identity::generate()?.id())?, rand::random::<u64>().to_string());
    let connect = async || {
        let mut jetstream = async_nats::jetstream::new(async_nats::connect(address).await?);
        jetstream.set_timeout(NATS_TIMEOUT);
        anyhow::Ok(jetstream)
    };
    let queue = Config { name: name.clone(), retention: RetentionPolicy::WorkQueue, ..Default::default() };
    let reader = pull::Config { durable_name: Some(name.clone()), ..Default::default() };
    connect().await?.create_stream(queue).await?.create_consumer(reader).await?;

    let publishing = cpu_of(async {
        let jetstream = connect().await?;
        let publish = async |part: &[u8]| {
            let nonce: [u8; NONCE_BYTES] = rand::random();
            let mut sealed = Vec::with_capacity(NONCE_BYTES + TAG_BYTES + part.len());
            sealed.extend(nonce);
            key.seal_into(&mut sealed, &nonce, &[part]);
            anyhow::Ok(jetstream.publish(name.clone(), sealed.into()).await?.await.map(drop)?)
        };
        stream::iter(data.chunks(size)).map(publish).buffer_unordered(in_flight).try_collect().await
    });
    let consuming = cpu_of(async {
        let jetstream = connect().await?;
        let consumer: PullConsumer = jetstream.get_consumer_from_stream(&name, &name).await?;
        let mut messages = consumer.messages().await?.take(data.len() / size);
        while let Some(message) = messages.try_next().await? {
            let (nonce, sealed) = message.payload.split_first_chunk().context("a message has no nonce")?;
            key.open(nonce, sealed).context("a box cannot be opened")?;
            message.ack().await.map_err(anyhow::Error::from_boxed)?;
        }
        Ok(jetstream.client().flush().await?)
    });
    Ok((publishing.await?, consuming.await?))
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let relay = Server::serve_with(&binary()?, "relay", free_port(), &UNLIMITED_MAILBOXES)?;
    let (nats, nats_port) = (Nats::find()?, free_port());
    let _server = nats.serve_at(nats_port, JETSTREAM)?;
    let mut ratios = BTreeMap::<_, Vec<_>>::new();
    for _ in 0..ROUNDS {
        let (theirs, ours) = (theirs(local(nats_port)).await?, ours(relay.address.clone()).await?);
        for ((work, theirs), ours) in theirs.into_iter().zip(ours.into_values()) {
            record(&json!({ "row": work, "side": "async-nats", "cpu": theirs }))?;
            record(&json!({ "row": work, "side": "waystation", "cpu": ours }))?;
            println!("{work:<9} {:>6.0} ms beside {:>6.0} ms", ours * 1e3, theirs * 1e3);
            ratios.entry(work).or_default().push(ours / theirs);
        }
    }
    for (work, ratios) in ratios {
        println!("{work:<9} {:.2} of the CPU time of async-nats", median(ratios));
    }
    Ok(())
}
