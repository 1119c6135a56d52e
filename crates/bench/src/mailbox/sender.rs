//! One sender of the mailbox benchmark: keeps a fixed number of blobs in flight.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::MailboxLoad;
use crate::counters::{Counters, Event};
use crate::in_flight::{InFlight, REFILL_INTERVAL};
use crate::vault::reconnect_with_backoff;
use waystation_client::connection::MailboxClient;
use waystation_client::error::ClientError;
use waystation_client::mailbox_url::MailboxUrl;
use waystation_client::socket::ConnectOptions;
use waystation_wire::vauchi::incoming::Incoming;
use waystation_wire::vauchi::payload::{ClientPayload, EncryptedUpdate, Status};

/// A client that stores blobs.
#[derive(Debug)]
pub(super) struct Sender {
    url: MailboxUrl,
    client_id: String,
    mailboxes: Vec<String>,
    turn: usize,
    payload_bytes: usize,
    in_flight: InFlight,
    timeout: Duration,
    counters: Arc<Counters>,
}

impl Sender {
    /// Makes a client with this id that writes to `mailboxes` in turn, one blob each.
    pub(super) fn new(load: &MailboxLoad, client_id: String, mailboxes: Vec<String>, counters: Arc<Counters>) -> Self {
        // Blob ids must differ from those of other runs, which may use the same mailboxes.
        let prefix = format!("{:016x}", rand::random::<u64>());
        Self {
            url: load.url.clone(),
            client_id,
            mailboxes,
            turn: 0,
            payload_bytes: load.payload_bytes,
            in_flight: InFlight::new(prefix, load.in_flight),
            timeout: load.timeout,
            counters,
        }
    }

    /// Opens the client's connection.
    pub(super) async fn connect(&self) -> Result<MailboxClient, ClientError> {
        MailboxClient::connect(&self.url, &self.client_id, ConnectOptions::ANSWERED).await
    }

    /// Stores blobs until `stop`; reconnects when the connection is lost.
    pub(super) async fn run(mut self, mut client: MailboxClient, stop: CancellationToken) {
        while let Some(Err(error)) = stop.run_until_cancelled(self.exchange(&mut client)).await {
            self.counters.errors(error.code(), self.in_flight.remove_all().max(1));
            match reconnect_with_backoff(&stop, &self.counters, || self.connect()).await {
                Some(fresh) => client = fresh,
                None => return,
            }
        }
        client.close().await;
    }

    async fn exchange(&mut self, client: &mut MailboxClient) -> Result<Infallible, ClientError> {
        let mut pace = interval(REFILL_INTERVAL);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                frame = client.next() => {
                    if self.handle_frame(&frame?) {
                        self.send_one(client).await?;
                    }
                }
                _ = pace.tick() => {
                    let overdue = self.in_flight.remove_before(Instant::now().checked_sub(self.timeout));
                    self.counters.errors("TIMED_OUT", overdue);
                    while self.send_one(client).await? {}
                }
            }
        }
    }

    /// Sends the next blob; `false` if the limit of blobs in flight is reached.
    async fn send_one(&mut self, client: &mut MailboxClient) -> Result<bool, ClientError> {
        let mut blob = vec![0; self.payload_bytes];
        // Random bytes cannot be compressed on the way, like encrypted blobs.
        rand::fill(&mut blob[..]);
        let Some(id) = self.in_flight.add(Instant::now()) else { return Ok(false) };
        self.turn = self.turn.wrapping_add(1);
        let recipient = self.turn.checked_rem(self.mailboxes.len()).and_then(|turn| self.mailboxes.get(turn));
        let update = EncryptedUpdate {
            recipient_id: recipient.map_or("", String::as_str).into(),
            sender_id: Some(self.client_id.as_str().into()),
            ciphertext: blob.into(),
            ..Default::default()
        };
        client.send(&id, ClientPayload::EncryptedUpdate(update)).await?;
        Ok(true)
    }

    /// Counts an answer of the relay; `true` if a blob was stored, so that the next may follow at once.
    fn handle_frame(&mut self, frame: &[u8]) -> bool {
        let Ok(message) = Incoming::decode(frame) else {
            self.counters.errors("UNREADABLE_FRAME", 1);
            return false;
        };
        let ClientPayload::Acknowledgment(answer) = message.payload else { return false };
        let stored = match answer.status {
            Status::Stored => true,
            Status::Failed => false,
            Status::Delivered | Status::ReceivedByRecipient => return false,
        };
        match self.in_flight.remove(&answer.message_id) {
            Some(sent) if stored => self.counters.round_trip(sent.elapsed()),
            Some(_) => self.counters.count(Event::BlobRefused),
            None => {
                self.counters.errors("UNEXPECTED_ANSWER", 1);
                return false;
            }
        }
        stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::clock::Millis;
    use waystation_wire::vauchi::outgoing::{Outgoing, RelayPayload};

    fn answer(message_id: &str, status: Status) -> bytes::Bytes {
        let payload = RelayPayload::Acknowledgment { message_id, status };
        Outgoing { message_id: "a-1", now: Millis(0), payload }.encode()
    }

    #[test]
    fn only_a_stored_blob_is_followed_at_once() {
        let url: MailboxUrl = "ws://127.0.0.1:1".parse().unwrap();
        let load = MailboxLoad {
            url: url.clone(),
            recipient_url: url,
            clients: 1,
            in_flight: 2,
            payload_bytes: 1,
            mailboxes: 1,
            deliver: false,
            duration: Duration::ZERO,
            timeout: Duration::from_secs(5),
            processes: Vec::new(),
        };
        let counters = Arc::new(Counters::default());
        counters.start();
        let mut sender = Sender::new(&load, "c".into(), vec!["m".into()], Arc::clone(&counters));
        let first = sender.in_flight.add(Instant::now()).unwrap();
        let second = sender.in_flight.add(Instant::now()).unwrap();

        assert!(!sender.handle_frame(&answer(&first, Status::Delivered)), "not the answer that is waited for");
        assert!(sender.handle_frame(&answer(&first, Status::Stored)));
        assert!(!sender.handle_frame(&answer(&second, Status::Failed)), "a relay that refuses is not flooded");
        assert!(!sender.handle_frame(&answer(&first, Status::Stored)), "answered twice");
        assert!(!sender.handle_frame(b"no frame"));

        assert_eq!((counters.round_trips().count(), counters.count_of(Event::BlobRefused)), (1, 1));
        let errors = [("UNEXPECTED_ANSWER".to_owned(), 1), ("UNREADABLE_FRAME".to_owned(), 1)];
        assert_eq!(counters.error_counts(), errors.into());
        assert!(sender.in_flight.add(Instant::now()).is_some() && sender.in_flight.add(Instant::now()).is_some());
    }
}
