//! The mailbox benchmark: Vauchi clients store blobs and wait for `Stored`, for a fixed time.
//!
//! Every connection is an ordinary client with its own name and no proof of a key, and with Noise if the URL has the
//! relay's key. With [`MailboxLoad::deliver`] each client writes to one connected recipient, which acknowledges.
//! Otherwise it writes in turn to mailboxes that nobody opens, so that the quota of one mailbox is not soon reached.

mod recipient;
mod report;
mod sender;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::counters::{Counters, Event};
use super::error::BenchError;
use super::load::finish;
use super::process::{OTHER_FILES, require_open_files};
use super::report::Latency;
use recipient::Recipient;
use sender::Sender;
use waystation_client::mailbox_url::MailboxUrl;

pub use report::MailboxReport;

/// Limit of clients of one run.
pub const MAX_CLIENTS: usize = 10_000;

/// Largest blob. As JSON it takes about 900 KiB; shipped clients send frames of at most 1 MiB, and with Noise of at
/// most 65,519 bytes.
pub const MAX_PAYLOAD_BYTES: usize = 256 << 10;

/// Limit of mailboxes that one client writes to.
pub const MAX_MAILBOXES: usize = 1_000_000;

/// Time-out of a blob's answer. A blob over a rate limit is answered late or never, and an overloaded node may
/// answer seven seconds late.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct MailboxLoad {
    /// The relay that senders connect to.
    pub url: MailboxUrl,
    /// The relay that recipients connect to, with [`MailboxLoad::deliver`]: the same, or another node of its cluster.
    pub recipient_url: MailboxUrl,
    /// Clients that store blobs, each with its own connection and name.
    pub clients: usize,
    /// Blobs that each client keeps in flight, at most [`MAX_IN_FLIGHT`](super::load::MAX_IN_FLIGHT).
    pub in_flight: usize,
    /// Bytes of each blob, at most [`MAX_PAYLOAD_BYTES`].
    pub payload_bytes: usize,
    /// Mailboxes that each client writes to, in turn.
    pub mailboxes: usize,
    /// Whether each client writes instead to one connected recipient, which acknowledges.
    pub deliver: bool,
    /// How long to measure, after [`WARM_UP`](super::load::WARM_UP).
    pub duration: Duration,
    /// Time-out after which a blob without an answer counts as lost: see [`ANSWER_TIMEOUT`].
    pub timeout: Duration,
    /// Processes whose CPU time and memory to report.
    pub processes: Vec<u32>,
}

impl MailboxLoad {
    /// Runs the benchmark. Errors of single blobs are counted in the report and do not end the run.
    ///
    /// # Errors
    /// Fails if a connection cannot be opened at the start, or a process to watch cannot be read.
    pub async fn run(&self) -> Result<MailboxReport, BenchError> {
        let connections = if self.deliver { 2 * self.clients } else { self.clients };
        require_open_files(connections as u64 + OTHER_FILES)?;
        let counters = Arc::new(Counters::default());
        let senders_stop = CancellationToken::new();
        let recipients_stop = CancellationToken::new();
        let mut senders = JoinSet::new();
        let mut recipients = JoinSet::new();
        let mut connected = Vec::with_capacity(self.clients);
        for index in 0..self.clients {
            let failed = |role| move |cause| BenchError::Start { role, index, cause };
            let mailboxes = if self.deliver {
                let url = self.recipient_url.clone();
                let client_id = random_id();
                let recipient = Recipient { url, client_id: client_id.clone(), counters: Arc::clone(&counters) };
                let client = recipient.connect().await.map_err(failed("recipient"))?;
                recipients.spawn(recipient.run(client, recipients_stop.clone()));
                vec![client_id]
            } else {
                (0..self.mailboxes).map(|_| random_id()).collect()
            };
            let sender = Sender::new(self, random_id(), mailboxes, Arc::clone(&counters));
            let client = sender.connect().await.map_err(failed("client"))?;
            connected.push((sender, client));
        }
        for (sender, client) in connected {
            senders.spawn(sender.run(client, senders_stop.clone()));
        }

        let (seconds, processes) = counters.measure(self.duration, &self.processes).await?;

        senders_stop.cancel();
        finish(senders).await?;
        recipients_stop.cancel();
        finish(recipients).await?;
        Ok(MailboxReport {
            clients: self.clients,
            in_flight: self.in_flight,
            payload_bytes: self.payload_bytes,
            seconds,
            stored: counters.round_trips().count(),
            latency: Latency::of(counters.round_trips()),
            failed: counters.count_of(Event::BlobRefused),
            delivered: counters.count_of(Event::BlobDelivered),
            reconnects: counters.count_of(Event::Reconnect),
            errors: counters.error_counts(),
            processes,
        })
    }
}

/// A random client id, 64 hexadecimal digits.
fn random_id() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}
