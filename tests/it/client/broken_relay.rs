//! A relay that breaks the protocol makes a client give the connection up before it has taken much memory.

use std::time::Duration;

use futures::{SinkExt, StreamExt};
use serde_json::json;
use tokio::net::TcpListener;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

use super::{client, ended, options};

fn frame(payload: &serde_json::Value) -> Message {
    let json = json!({"version": 1, "message_id": "m", "timestamp": 1, "payload": payload}).to_string();
    Message::binary([&(json.len() as u32).to_be_bytes(), json.as_bytes()].concat())
}

/// Returns the error of an inbox whose relay sends these messages after the handshake, and never reads again.
async fn error_after(messages: impl IntoIterator<Item = Message>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut inbox = client(options(&[listener.local_addr().unwrap()]).retry_for(Duration::ZERO)).inbox();
    let relay = async {
        let mut socket = tokio_tungstenite::accept_async(listener.accept().await.unwrap().0).await.unwrap();
        socket.next().await;
        let welcome = frame(&json!({"type": "HandshakeAck", "features": ["to_keys"]}));
        for message in [welcome].into_iter().chain(messages) {
            if socket.send(message).await.is_err() {
                break;
            }
        }
        socket
    };
    ended(async { tokio::join!(inbox.next(), relay) }).await.0.unwrap_err().to_string()
}

#[tokio::test]
async fn long_json_is_refused() {
    let error = error_after([frame(&json!({"type": "News", "items": vec![0; 300_000]}))]).await;
    assert!(error.contains("does not follow the mailbox protocol"), "{error}");
}

#[tokio::test]
async fn endless_fragments_are_refused() {
    let fragment = |data| Message::Frame(Frame::message(vec![0; 1 << 20], OpCode::Data(data), false));
    let error = error_after([Data::Binary].into_iter().chain([Data::Continue; 18]).map(fragment)).await;
    assert!(error.contains("Message too long"), "{error}");
}
