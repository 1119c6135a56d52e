//! One recipient of the mailbox benchmark: acknowledges every blob at once.

use std::convert::Infallible;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::counters::{Counters, Event};
use crate::vault::reconnect_with_backoff;
use waystation_client::connection::{MailboxClient, uuid};
use waystation_client::error::ClientError;
use waystation_client::mailbox_url::MailboxUrl;
use waystation_client::socket::ConnectOptions;
use waystation_wire::vauchi::incoming::Incoming;
use waystation_wire::vauchi::payload::{Acknowledgment, ClientPayload, Status};

/// A client that receives blobs.
#[derive(Debug)]
pub(super) struct Recipient {
    pub(super) url: MailboxUrl,
    /// The id of the client and of its mailbox.
    pub(super) client_id: String,
    pub(super) counters: Arc<Counters>,
}

impl Recipient {
    /// Opens the client's connection.
    pub(super) async fn connect(&self) -> Result<MailboxClient, ClientError> {
        MailboxClient::connect(&self.url, &self.client_id, ConnectOptions::BUSY).await
    }

    /// Receives until `stop`; reconnects when the connection is lost.
    pub(super) async fn run(self, mut client: MailboxClient, stop: CancellationToken) {
        while let Some(Err(error)) = stop.run_until_cancelled(self.exchange(&mut client)).await {
            self.counters.errors(error.code(), 1);
            match reconnect_with_backoff(&stop, &self.counters, || self.connect()).await {
                Some(fresh) => client = fresh,
                None => return,
            }
        }
        client.close().await;
    }

    async fn exchange(&self, client: &mut MailboxClient) -> Result<Infallible, ClientError> {
        loop {
            let frame = client.next().await?;
            let Ok(message) = Incoming::decode(&frame) else {
                self.counters.errors("UNREADABLE_FRAME", 1);
                continue;
            };
            if matches!(message.payload, ClientPayload::EncryptedUpdate(_)) {
                self.counters.count(Event::BlobDelivered);
                let ack = Acknowledgment { message_id: message.message_id, status: Status::ReceivedByRecipient };
                client.send(&uuid(), ClientPayload::Acknowledgment(ack)).await?;
            }
        }
    }
}
