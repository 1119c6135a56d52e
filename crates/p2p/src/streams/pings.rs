//! Answers the pings of a peer. libp2p-ping only sends the relay's own, because it stops answering a peer that has
//! refused one of those, as js-libp2p does without its optional ping service.

use std::io;
use std::task::Context;

use futures::future::BoxFuture;
use futures::{AsyncReadExt, AsyncWriteExt, FutureExt};
use libp2p::Stream;

/// Maximum number of ping streams on a connection. A further one replaces the oldest, as some peers never close theirs.
const MAX_STREAMS: usize = 8;

const PING_BYTES: usize = 32;

/// The ping streams of one connection, oldest first.
#[derive(Default)]
pub struct Pings(Vec<BoxFuture<'static, io::Result<()>>>);

impl Pings {
    pub fn add(&mut self, mut stream: Stream) {
        stream.ignore_for_keep_alive();
        if self.0.len() == MAX_STREAMS {
            drop(self.0.remove(0));
        }
        self.0.push(Box::pin(async move {
            let mut ping = [0; PING_BYTES];
            while stream.read_exact(&mut ping).await.is_ok() {
                stream.write_all(&ping).await?;
                stream.flush().await?;
                tokio::task::coop::consume_budget().await;
            }
            stream.close().await
        }));
    }

    pub fn answer(&mut self, context: &mut Context<'_>) {
        self.0.retain_mut(|stream| stream.poll_unpin(context).is_pending());
    }
}
