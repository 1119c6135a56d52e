//! Adapts a WebSocket to a plain byte stream (`AsyncRead` and `AsyncWrite`), over which libp2p peers and federated
//! clusters run their own protocols.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures::{AsyncRead, AsyncWrite, SinkExt, StreamExt};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use super::listener::Socket;

/// Largest incoming message. A message is buffered whole, even before the peer has authenticated.
pub const MAX_MESSAGE_BYTES: usize = 256 << 10;

/// Largest outgoing message. It is large enough for a whole Noise frame.
const MAX_WRITE_BYTES: usize = 65 << 10;

/// Bytes that are read at once. An idle connection keeps a buffer of this size.
const READ_BYTES: usize = 8 << 10;

/// The client or server side of a WebSocket, as a byte stream. Message boundaries are ignored.
pub struct WebSocket<S = Socket> {
    messages: Box<WebSocketStream<S>>,
    /// The part of the last message that has not been read.
    unread: Bytes,
}

impl<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin> WebSocket<S> {
    /// The connection that carries the WebSocket.
    #[must_use]
    pub fn socket(&self) -> &S {
        WebSocketStream::get_ref(&self.messages)
    }

    /// Opens a WebSocket on `socket`, as a client.
    ///
    /// # Errors
    /// The server has refused, or the connection has failed.
    pub async fn connect(request: http::Request<()>, socket: S) -> Result<Self, Error> {
        let (messages, _) = client_async_with_config(request, socket, Some(config())).await?;
        Ok(Self { messages: Box::new(messages), unread: Bytes::new() })
    }

    /// Takes over a connection as the server, after its handshake has been answered. `read` holds any bytes that were
    /// already read beyond the handshake.
    pub async fn after_handshake(socket: S, read: Vec<u8>) -> Self {
        let messages = WebSocketStream::from_partially_read(socket, read, Role::Server, Some(config())).await;
        Self { messages: Box::new(messages), unread: Bytes::new() }
    }
}

fn config() -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        // No write buffer is needed, because Noise and TLS already coalesce small writes.
        .write_buffer_size(0)
        // This bounds the pongs for a peer that sends pings and reads nothing.
        .max_write_buffer_size(2 * MAX_WRITE_BYTES)
        .max_message_size(Some(MAX_MESSAGE_BYTES))
        .max_frame_size(Some(MAX_MESSAGE_BYTES))
        // libp2p-websocket accepts unmasked frames, so peers may rely on that.
        .accept_unmasked_frames(true)
}

impl<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin> AsyncRead for WebSocket<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, out: &mut [u8]) -> Poll<io::Result<usize>> {
        while self.unread.is_empty() {
            // Even an empty slice of the last message refers to tungstenite's read buffer, which could then not be
            // reused.
            self.unread = Bytes::new();
            match ready!(self.messages.poll_next_unpin(context)).transpose().map_err(io::Error::other)? {
                Some(message @ (Message::Binary(_) | Message::Text(_))) => self.unread = message.into_data(),
                Some(Message::Ping(_) | Message::Pong(_) | Message::Frame(_)) => {}
                Some(Message::Close(_)) | None => return Poll::Ready(Ok(0)),
            }
        }
        let length = self.unread.len().min(out.len());
        self.unread.copy_to_slice(&mut out[..length]);
        Poll::Ready(Ok(length))
    }
}

impl<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin> AsyncWrite for WebSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.messages.poll_ready_unpin(context)).map_err(io::Error::other)?;
        let bytes = &bytes[..bytes.len().min(MAX_WRITE_BYTES)];
        self.messages.start_send_unpin(Message::Binary(Bytes::copy_from_slice(bytes))).map_err(io::Error::other)?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.messages.poll_flush_unpin(context).map_err(io::Error::other)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.messages.poll_close_unpin(context).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use futures::AsyncReadExt;
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Reads a WebSocket to its end. The frames in `read` have arrived before it is taken over, those in `sent` after.
    async fn received(read: &[u8], sent: &[u8]) -> io::Result<Vec<u8>> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(sent).await.unwrap();
        let (tcp, _) = listener.accept().await.unwrap();
        let mut bytes = Vec::new();
        WebSocket::after_handshake(Socket::Left(tcp), read.to_vec()).await.read_to_end(&mut bytes).await?;
        Ok(bytes)
    }

    #[tokio::test]
    async fn messages_are_one_stream_wherever_the_connection_is_taken_over() {
        // These are a masked message, a ping, an empty message, one in two fragments, and a close.
        let frames = b"\x82\x82\x01\x01\x01\x01`c\x89\x80\0\0\0\0\x82\x80\0\0\0\0\x02\x81\0\0\0\0c\x80\x81\0\0\0\0d\x88\x80\0\0\0\0";
        for at in 0..=frames.len() {
            assert_eq!(received(&frames[..at], &frames[at..]).await.unwrap(), b"abcd", "{at}");
        }
    }

    #[tokio::test]
    async fn a_message_that_is_too_long_is_refused_by_its_header() {
        let header = [&b"\x82\xff"[..], &(MAX_MESSAGE_BYTES as u64 + 1).to_be_bytes(), &[0; 4]].concat();
        let error = received(&header, &[]).await.unwrap_err();
        assert!(error.to_string().contains("too long"), "{error}");
    }
}
