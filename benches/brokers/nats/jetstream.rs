//! Mailboxes in JetStream: one stream on disk, with a subject for each mailbox and a consumer for each recipient.

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, ensure};
use memchr::memmem::Finder;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::protocol::{Reader, body, subscribe};
use super::server_name;
use crate::brokers::client::{Client, Outbox, Pair, Protocol, Requester, unexpected};
use crate::brokers::messages::{self, NUMBER, Template, blob, digits};
use crate::brokers::websocket::BINARY;
use crate::servers::Server;

/// Calls need a timeout, because a cluster never answers a call that arrives before it has elected a leader.
const API_TIMEOUT: Duration = Duration::from_secs(4);

static REFUSALS: LazyLock<[Finder; 2]> = LazyLock::new(|| [r#""error""#, r#""duplicate""#].map(Finder::new));

/// Creates a stream that retains its messages. Does nothing if the stream already exists.
pub async fn prepare_stream(node: &Server) -> anyhow::Result<()> {
    let config = json!({"name": "blobs", "subjects": ["mailbox.*"], "storage": "file"});
    call(node, "STREAM.CREATE.blobs", Some(config)).await.map(drop)
}

/// Creates a work-queue stream on the first node if necessary. Also deletes the consumers of earlier rounds, which
/// would slow the stream down.
pub async fn prepare_work_queue(node: &Server) -> anyhow::Result<()> {
    let config = json!({
        "name": "blobs",
        "subjects": ["mailbox.*"],
        "storage": "file",
        "retention": "workqueue",
        "num_replicas": 1,
        "placement": {"tags": [server_name(0)]},
    });
    let stream = call(node, "STREAM.CREATE.blobs", Some(config)).await?;
    ensure!(stream["cluster"]["leader"] == server_name(0), "the stream is not on the senders' node: {stream}");
    let names = call(node, "CONSUMER.NAMES.blobs", None).await?;
    for name in names["consumers"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        call(node, &format!("CONSUMER.DELETE.blobs.{name}"), None).await?;
    }
    Ok(())
}

pub async fn messages_left(node: &Server) -> anyhow::Result<u64> {
    let stream = call(node, "STREAM.INFO.blobs", None).await?;
    stream["state"]["messages"].as_u64().with_context(|| format!("the number of messages is missing in {stream}"))
}

/// Calls the API of JetStream on a connection of its own.
pub async fn call(node: &Server, operation: &str, request: Option<Value>) -> anyhow::Result<Value> {
    let inbox = format!("_INBOX.{}", messages::random_name());
    let (mut socket, mut reader) = subscribe(node, &inbox).await?;
    let request = body(&request.as_ref().map(Value::to_string).unwrap_or_default());
    socket.outbox.push(BINARY, &[format!("PUB $JS.API.{operation} {inbox}{request}").as_bytes()]);
    let mut answer = Value::Null;
    let exchange = socket.exchange(|bytes, outbox| {
        reader.read(bytes, outbox, |message, _| {
            answer = serde_json::from_slice(message.payload)?;
            Ok(())
        })
    });
    timeout(API_TIMEOUT, exchange).await.with_context(|| format!("JetStream does not answer {operation}"))??;
    ensure!(answer["error"].is_null(), "JetStream has refused {operation}: {answer}");
    Ok(answer)
}

/// Connects a publisher whose messages nobody consumes.
pub async fn publisher_alone(node: &Server, name: &str, bytes: usize) -> anyhow::Result<Pair> {
    Ok(Pair { requester: publisher(node, name, messages::mailboxes(name), bytes).await?, responder: None })
}

/// Connects a publisher and its consumer. Messages are pushed, and acknowledgments are not confirmed, because that
/// takes the fewest messages.
pub async fn pair(first: &Server, last: &Server, name: &str, bytes: usize) -> anyhow::Result<Pair> {
    let (mailbox, deliveries) = (name.repeat(4), format!("recipient.{name}"));
    let (socket, reader) = subscribe(last, &deliveries).await?;
    let config = json!({
        "durable_name": name,
        "filter_subject": format!("mailbox.{mailbox}"),
        "deliver_subject": deliveries,
        "ack_policy": "explicit",
    });
    let request = json!({"stream_name": "blobs", "config": config});
    call(first, &format!("CONSUMER.CREATE.blobs.{name}"), Some(request)).await?;
    Ok(Pair {
        requester: publisher(first, name, [mailbox], bytes).await?,
        responder: Some((socket, Box::new(Consumer { reader, bytes }))),
    })
}

/// Connects a publisher that writes to these mailboxes in turn.
pub async fn publisher(
    node: &Server,
    name: &str,
    mailboxes: impl IntoIterator<Item = String>,
    bytes: usize,
) -> anyhow::Result<Client<dyn Requester>> {
    let (socket, reader) = subscribe(node, &format!("_INBOX.{name}.*")).await?;
    let headers = format!("NATS/1.0\r\nNats-Msg-Id: {}\r\n\r\n", messages::id(name));
    let lengths = format!("{} {}", headers.len(), headers.len() + bytes);
    let head = |mailbox| Template::new(format!("HPUB mailbox.{mailbox} _INBOX.{name}.{NUMBER} {lengths}\r\n{headers}"));
    Ok((socket, Box::new(Publisher { reader, heads: mailboxes.into_iter().map(head).collect(), bytes })))
}

struct Publisher {
    reader: Reader,
    /// For each mailbox, the part of a message that precedes the payload.
    heads: Vec<Template>,
    bytes: usize,
}

impl Requester for Publisher {
    fn request(&mut self, number: usize, outbox: &mut Outbox) {
        let mailbox = number % self.heads.len();
        outbox.push(BINARY, &[self.heads[mailbox].fill(digits(number)), blob(self.bytes), b"\r\n"]);
    }
}

impl Protocol for Publisher {
    fn read(&mut self, bytes: &[u8], outbox: &mut Outbox) -> anyhow::Result<usize> {
        self.reader.read(bytes, outbox, |answer, _| {
            ensure!(REFUSALS.iter().all(|word| word.find(answer.payload).is_none()), unexpected(answer.payload));
            Ok(())
        })
    }
}

/// A consumer that checks that each message is `bytes` long, and acknowledges it.
pub struct Consumer {
    pub reader: Reader,
    pub bytes: usize,
}

impl Protocol for Consumer {
    fn read(&mut self, bytes: &[u8], outbox: &mut Outbox) -> anyhow::Result<usize> {
        self.reader.read(bytes, outbox, |message, outbox| {
            ensure!(message.payload.len() == self.bytes, unexpected(message.payload));
            outbox.push(BINARY, &[b"PUB ", message.reply_to, b" 4\r\n+ACK\r\n"]);
            Ok(())
        })
    }
}
