//! A load of blobs that outlasts restarts of the nodes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::mailbox_client::{Disconnected, MailboxClient, Received};
use super::{id, until};

/// A sender and a recipient that go to the next node whenever they are disconnected.
pub struct Load {
    counts: Arc<Mutex<Counts>>,
    stop: CancellationToken,
    sender: JoinSet<()>,
    _recipient: JoinSet<()>,
}

#[derive(Default)]
struct Counts {
    /// The blobs are numbered, and all below this were answered `Stored`.
    stored: u32,
    received: BTreeSet<u32>,
}

impl Load {
    /// Starts both at these nodes.
    pub fn start(addresses: &[SocketAddr]) -> Self {
        let (counts, stop) = (Arc::<Mutex<Counts>>::default(), CancellationToken::new());
        let (mut sender, mut recipient) = (JoinSet::new(), JoinSet::new());
        let (nodes, of, stopped) = (addresses.to_vec(), counts.clone(), stop.clone());
        sender.spawn(async move {
            for address in nodes.into_iter().cycle().take_while(|_| !stopped.is_cancelled()) {
                send(address, &of).await.unwrap_or_default();
            }
        });
        let (nodes, of) = (addresses.to_vec(), counts.clone());
        recipient.spawn(async move {
            for address in nodes.into_iter().cycle() {
                receive(address, &of).await.unwrap_or_default();
            }
        });
        Self { counts, stop, sender, _recipient: recipient }
    }

    /// Waits until more blobs have been stored.
    pub async fn goes_on(&self) {
        let before = self.counts.lock().stored;
        until("more blobs are stored", || self.counts.lock().stored > before + 30).await;
    }

    /// Stops the sender, and waits until all its blobs have arrived. Returns their number.
    pub async fn finish(mut self) -> u32 {
        self.stop.cancel();
        self.sender.join_next().await.unwrap().unwrap();
        let stored = self.counts.lock().stored;
        until("all stored blobs arrive", || self.counts.lock().received.range(..stored).count() == stored as usize)
            .await;
        stored
    }
}

/// Stores a few blobs at one node.
async fn send(address: SocketAddr, counts: &Mutex<Counts>) -> Result<(), Disconnected> {
    let mut client = MailboxClient::connect(address, &json!({"type": "Handshake", "client_id": id('e')})).await?;
    for _ in 0..10 {
        let number = counts.lock().stored;
        client.update(&number.to_string(), &id('f'), &number.to_be_bytes()).await?;
        if matches!(client.receive().await?, Received::Status { status, .. } if status == "Stored") {
            counts.lock().stored += 1;
        }
    }
    Ok(())
}

async fn receive(address: SocketAddr, counts: &Mutex<Counts>) -> Result<(), Disconnected> {
    let handshake = json!({"type": "Handshake", "client_id": id('f'), "suppress_presence": true});
    let mut client = MailboxClient::connect(address, &handshake).await?;
    loop {
        if let Received::Blob { id, body } = client.receive().await? {
            counts.lock().received.insert(u32::from_be_bytes(body.try_into().unwrap()));
            client.acknowledge(&id, "Delivered").await?;
        }
    }
}
