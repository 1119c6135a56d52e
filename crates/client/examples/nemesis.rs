//! One of the two programs of the checker's load `rust`, which `tests/nemesis/README.md` describes. It writes to its
//! partner and reads from it, and prints what happens until its input is closed.
//!
//! usage: nemesis PLAN

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Buf, Bytes};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};
use waystation_client::{Client, ClientId, Identity, Inbox, Message, Observer, Options, Outgoing, OutgoingFile};
use waystation_domain::digest;

type Ended = Result<(), Box<dyn Error + Send + Sync>>;

/// Prints the events of one role. The checks need to know the node of the writer and that of the reader.
#[derive(Clone, Copy)]
struct Role(&'static str);

const WRITER: Role = Role("writer");
const READER: Role = Role("reader");

impl Role {
    fn note(self, kind: &str, mut event: Value) {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        (event["is"], event["role"], event["wall"]) = (kind.into(), self.0.into(), wall.into());
        println!("{event}");
    }

    fn spawn(self, work: impl Future<Output = Ended> + Send + 'static) {
        tokio::spawn(
            async move { work.await.unwrap_or_else(|it| self.note("error", json!({"what": it.to_string()}))) },
        );
    }
}

impl Observer for Role {
    fn connected(&self, url: &str) {
        self.note("connected", json!({"url": url}));
    }

    fn warn(&self, text: &str) {
        self.note("warning", json!({"what": text}));
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Ended {
    let plan: Value = serde_json::from_str(&std::env::args().nth(1).ok_or("usage: nemesis PLAN")?)?;
    let devices = |name: &str| {
        let device = |which: &[u8]| Identity::from_seed(digest(&[plan[name].to_string().as_bytes(), which]));
        device(b"first").and_then(|first| Ok([first, device(b"second")?]))
    };
    let ([first, second], partner) = (devices("secret")?, devices("partnerSecret")?.map(|device| device.id()));
    let options = Options::new(plan["urls"].as_array().into_iter().flatten().filter_map(Value::as_str))?;
    let options = options.retry_at_start(true).wait_for_room(true);
    let [writer, reader] =
        [WRITER, READER].map(|role| Client::new(first.clone(), options.clone().observer(Arc::new(role))));
    let [first, second] = [first, second].map(|device| Client::new(device, options.clone()));

    READER.spawn(read(reader.inbox(), first.clone(), "first"));
    READER.spawn(read(second.inbox(), second, "second"));
    WRITER.spawn(write(plan, writer, first, partner));
    tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await?;
    Ok(())
}

/// Sends the messages at an even pace, and an attachment beside each large one.
async fn write(plan: Value, writer: Client, uploader: Client, group: [ClientId; 2]) -> Ended {
    let [messages, files, file_bytes] = ["messages", "files", "fileBytes"].map(|it| plan[it].as_u64().unwrap_or(0));
    let [seconds, phase] = ["seconds", "filePhase"].map(|name| plan[name].as_f64().unwrap_or(0.0));
    let (count, began) = (messages + files, Instant::now());
    let large =
        Vec::from_iter((0..files).map(|file| ((file as f64 + phase + 0.25) / files as f64 * count as f64) as u64));
    for number in 0..count {
        sleep_until(began + Duration::from_secs_f64(seconds * number as f64 / count as f64)).await;
        if number % 10 == 0 {
            let lifetime = Duration::from_secs(if number == 0 { 3600 } else { 10 });
            tokio::spawn(writer.send_to_many(&group, Outgoing::new("").quiet().lifetime(lifetime)));
        }
        let is_large = large.contains(&number);
        let data = contents(number, if is_large { file_bytes } else { rand::random_range(8..2000) });
        let (mut event, is_for_group) = (describe(writer.id(), &data), number % 3 == 0);
        event["isForGroup"] = is_for_group.into();
        WRITER.note("send", event);
        let sending = writer.send_to_many(&group[..=usize::from(is_for_group)], data.clone());
        tokio::spawn(async move {
            match sending.await.into_iter().try_for_each(|outcome| outcome.result) {
                Ok(()) => WRITER.note("stored", json!({"number": number})),
                Err(error) => WRITER.note("rejected", json!({"number": number, "what": error.to_string()})),
            }
        });
        if is_large {
            WRITER.spawn(attach(uploader.clone(), group, format!("file {number}"), data));
        }
    }
    Ok(())
}

async fn attach(uploader: Client, group: [ClientId; 2], name: String, data: Bytes) -> Ended {
    let mut event = describe(uploader.id(), &data);
    event["name"] = name.as_str().into();
    WRITER.note("attach", event);
    let (_, outcomes) = uploader.send_file_to_many(&group, OutgoingFile::new(name, data)).await?;
    Ok(outcomes.into_iter().try_for_each(|outcome| outcome.result)?)
}

/// Reads one device's messages. Its downloads go on beside that, and each is acknowledged when it has ended.
async fn read(mut inbox: Inbox, client: Client, device: &'static str) -> Ended {
    let (mut downloads, mut begun) = (tokio::task::JoinSet::new(), Vec::new());
    loop {
        let message: Message = tokio::select! {
            message = inbox.next() => message?,
            Some(fetched) = downloads.join_next() => {
                inbox.acknowledge_released(&fetched??);
                continue;
            }
        };
        if message.attachment.is_some() {
            // A new connection delivers it again while it is not acknowledged.
            if !begun.contains(&message.id) {
                begun.push(message.id);
                downloads.spawn(download(client.clone(), message, device));
            }
            continue;
        }
        let mut event = describe(message.from, &message.data);
        let kind = if device == "first" { "deliver" } else { "copy" };
        (event["sequence"], event["as"]) = (message.id.sequence.into(), kind.into());
        READER.note(if message.data.is_empty() { "notice" } else { kind }, event);
        inbox.acknowledge(&message);
    }
}

async fn download(client: Client, message: Message, device: &str) -> Result<Message, waystation_client::Error> {
    while let Some((download, file)) = client.download(&message).zip(message.attachment.as_ref()) {
        match download.bytes().await {
            Err(error) if error.is_outage() => sleep(Duration::from_secs(1)).await,
            fetched => {
                let mut event = describe(message.from, &fetched?);
                (event["device"], event["name"]) = (device.into(), file.name.as_str().into());
                READER.note("download", event);
                // The inbox would release it over a connection that the checks would take for the reader's.
                client.transfers().release(message.from, file.id, Duration::MAX).await?;
                break;
            }
        }
    }
    Ok(message)
}

/// Returns a message that begins with its number, and in which no two chunks are the same.
fn contents(number: u64, bytes: u64) -> Bytes {
    let mut data = rand::random::<[u8; 251]>().repeat(bytes as usize / 251 + 1);
    data[..8].copy_from_slice(&number.to_be_bytes());
    Bytes::from(data).slice(..bytes as usize)
}

fn describe(from: ClientId, mut data: &[u8]) -> Value {
    let (bytes, digest) = (data.len(), hex::encode(digest(&[data])));
    json!({"from": from.to_string(), "bytes": bytes, "digest": digest, "number": data.try_get_u64().ok()})
}
