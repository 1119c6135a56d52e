//! Operations of mailbox clients.

use anyhow::ensure;
use serde_json::{Value, json};
use waystation_crypto::ed25519::SigningKey;
use waystation_platform::time::now;

use super::cluster::Node;
use super::socket::Socket;

const BLOB: [u8; 256] = [7; 256];

/// Looks into an empty mailbox: that of the key with a proof, or else a new one without.
pub async fn visit(node: &Node, key: Option<&SigningKey>) -> anyhow::Result<()> {
    leave(connect(node, key).await?).await
}

pub async fn sender(node: &Node) -> anyhow::Result<Socket> {
    connect(node, None).await
}

/// Stores a blob for the client with this key.
pub async fn store(sender: &mut Socket, recipient: &SigningKey) -> anyhow::Result<()> {
    let recipient = hex::encode(recipient.public_key().0);
    let update =
        json!({"type": "EncryptedUpdate", "recipient_id": recipient, "sender_id": "S", "ciphertext": &BLOB[..]});
    send(sender, &update).await?;
    let answer = expect(sender, "Acknowledgment").await?;
    ensure!(answer["payload"]["status"] == "Stored", "the blob was not stored: {answer}");
    Ok(())
}

/// Fetches and acknowledges the one blob of the client with this key.
pub async fn fetch(node: &Node, key: &SigningKey) -> anyhow::Result<()> {
    let mut socket = connect(node, Some(key)).await?;
    let id = expect(&mut socket, "EncryptedUpdate").await?["message_id"].take();
    send(&mut socket, &json!({"type": "Acknowledgment", "message_id": id, "status": "ReceivedByRecipient"})).await?;
    leave(socket).await
}

async fn connect(node: &Node, key: Option<&SigningKey>) -> anyhow::Result<Socket> {
    let nonce: [u8; 32] = rand::random();
    let handshake = match key {
        Some(key) => {
            let (name, timestamp) = (hex::encode(key.public_key().0), now().0 / 1000);
            let signature = hex::encode(key.sign(&[&nonce[..], &timestamp.to_be_bytes()].concat()));
            json!({
                "type": "Handshake", "client_id": name, "identity_public_key": name, "nonce": hex::encode(nonce),
                "signature": signature, "timestamp": timestamp,
            })
        }
        None => json!({"type": "Handshake", "client_id": hex::encode(nonce), "to_keys": true}),
    };
    let mut socket = Socket::open(node, "/").await?;
    send(&mut socket, &handshake).await?;
    expect(&mut socket, "HandshakeAck").await?;
    Ok(socket)
}

/// Closes once the node has handled everything so far. The protocol has no message for an empty mailbox, so the client
/// waits for the answer to a request that asks no other node.
async fn leave(mut socket: Socket) -> anyhow::Result<()> {
    send(&mut socket, &json!({"type": "RecoveryProofQuery", "key_hashes": []})).await?;
    expect(&mut socket, "RecoveryProofResponse").await?;
    socket.close().await
}

async fn send(socket: &mut Socket, payload: &Value) -> anyhow::Result<()> {
    let id = hex::encode(rand::random::<[u8; 16]>());
    let json = json!({"version": 1, "message_id": id, "timestamp": now().0 / 1000, "payload": payload}).to_string();
    socket.send([&u32::try_from(json.len())?.to_be_bytes(), json.as_bytes()].concat()).await
}

async fn expect(socket: &mut Socket, kind: &str) -> anyhow::Result<Value> {
    let message = socket.receive().await?;
    ensure!(message["payload"]["type"] == kind, "expected {kind}, got {message}");
    Ok(message)
}
