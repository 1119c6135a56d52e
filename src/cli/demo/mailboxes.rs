//! A client of the demo stores blobs, and their recipient acknowledges them whenever it is online.

use std::convert::Infallible;
use std::time::Duration;

use super::session::{Entrance, Session, payload};
use waystation_client::connection::{MailboxClient, uuid};
use waystation_client::socket::ConnectOptions;
use waystation_wire::vauchi::incoming::Incoming;
use waystation_wire::vauchi::payload::{Acknowledgment, ClientPayload, EncryptedUpdate, Status};

/// How long the recipient is offline, and then online.
const OFFLINE: Duration = Duration::from_secs(4);
const ONLINE: Duration = Duration::from_secs(15);

/// The share of blobs for a recipient who never comes, so that nodes have something stored. The quota of that mailbox
/// bounds them.
const UNCLAIMED: f64 = 0.15;

pub async fn exchange(session: Session) -> anyhow::Result<()> {
    let recipient = client_id('b', &session);
    tokio::select! {
        sent = send(&session, &recipient) => sent,
        Err(error) = receive(&session.to, &recipient) => Err(error),
    }
}

fn client_id(role: char, session: &Session) -> String {
    format!("{role}{:063x}", session.number)
}

async fn connect(node: &Entrance, client_id: &str) -> anyhow::Result<MailboxClient> {
    Ok(MailboxClient::connect(&node.url()?.to_string().parse()?, client_id, ConnectOptions::BUSY).await?)
}

async fn send(session: &Session, recipient: &str) -> anyhow::Result<()> {
    let sender = client_id('a', session);
    let absent = client_id('c', session);
    let mut client = connect(&session.from, &sender).await?;
    loop {
        let mut due = std::pin::pin!(session.goes_on());
        // The node's answers and receipts must be read, or its queue would fill.
        let goes_on = loop {
            tokio::select! {
                goes_on = &mut due => break goes_on,
                frame = client.next() => drop(frame?),
            }
        };
        if !goes_on {
            return Ok(());
        }
        let update = EncryptedUpdate {
            recipient_id: if rand::random_bool(UNCLAIMED) { absent.as_str() } else { recipient }.into(),
            sender_id: Some(sender.as_str().into()),
            ciphertext: payload().into(),
            ..Default::default()
        };
        client.send(&uuid(), ClientPayload::EncryptedUpdate(update)).await?;
    }
}

async fn receive(node: &Entrance, recipient: &str) -> anyhow::Result<Infallible> {
    loop {
        tokio::time::sleep(OFFLINE).await;
        let mut client = connect(node, recipient).await?;
        if let Ok(Err(error)) = tokio::time::timeout(ONLINE, acknowledge(&mut client)).await {
            return Err(error);
        }
    }
}

async fn acknowledge(client: &mut MailboxClient) -> anyhow::Result<Infallible> {
    loop {
        let frame = client.next().await?;
        if let Ok(Incoming { message_id, payload: ClientPayload::EncryptedUpdate(_), .. }) = Incoming::decode(&frame) {
            let ack = Acknowledgment { message_id, status: Status::ReceivedByRecipient };
            client.send(&uuid(), ClientPayload::Acknowledgment(ack)).await?;
        }
    }
}
