//! Sends receipts, as `clients/js/FORMATS.md` specifies them. One receipt lists all that a sender has sent in a burst.

use std::collections::HashMap;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::outbox::{Outbox, Outgoing};
use waystation_crypto::identity::ClientId;
use waystation_wire::blob::MessageId;

/// The beginning of a stream that asks for receipts.
const MARK: &[u8] = b"rcpt\0\0\0\0";

/// The time for which ids are collected, and the most of them in one receipt.
const DELAY: Duration = Duration::from_millis(400);
const MAX_IDS: usize = 256;

/// The most ids that are being collected, and the most receipts on their way. Further ones are not sent.
const MAX_COLLECTED: usize = 65_536;
const MAX_SENDS: usize = 4096;

/// The time that the last receipts get when the inbox closes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn is_asked_for(id: MessageId) -> bool {
    id.stream.starts_with(MARK)
}

pub(super) struct Receipts {
    handled: mpsc::Sender<(ClientId, MessageId)>,
    task: JoinHandle<()>,
}

impl Receipts {
    pub(super) fn new(outbox: Outbox) -> Self {
        let (handled, received) = mpsc::channel(MAX_COLLECTED);
        Self { handled, task: tokio::spawn(run(outbox, received)) }
    }

    pub(super) fn add(&self, from: ClientId, id: MessageId) {
        if self.handled.try_send((from, id)).is_err() {
            tracing::debug!(%from, %id, "dropping a receipt, because too many wait");
        }
    }

    pub(super) async fn close(self) {
        drop(self.handled);
        // A receipt is a courtesy, whose failure the caller could do nothing about.
        drop(self.task.await);
    }
}

async fn run(outbox: Outbox, mut handled: mpsc::Receiver<(ClientId, MessageId)>) {
    let mut sends = JoinSet::new();
    while let Some(first) = handled.recv().await {
        sleep(DELAY).await;
        let mut by_sender = HashMap::<_, Vec<_>>::new();
        let later = std::iter::from_fn(|| handled.try_recv().ok()).take(MAX_COLLECTED);
        for (from, id) in std::iter::once(first).chain(later) {
            by_sender.entry(from).or_default().push(id.to_string());
        }
        while sends.try_join_next().is_some() {}
        for (to, ids) in by_sender {
            for ids in ids.chunks(MAX_IDS) {
                if sends.len() < MAX_SENDS {
                    sends.spawn(outbox.send(&[to], Outgoing::receipt(ids.join(" "))));
                } else {
                    tracing::debug!(%to, "dropping a receipt, because too many are on their way");
                }
            }
        }
    }
    drop(timeout(CLOSE_TIMEOUT, async { while sends.join_next().await.is_some() {} }).await);
}
