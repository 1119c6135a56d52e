//! The crate `waystation-client`, used as an application uses it. The tests in `shell/` reach most of it too.

mod broken_relay; // bounds on what a relay makes a client keep
mod files; // attachments
mod handlers; // the inbox as a stream
mod receiving; // acknowledgments, gaps, receipts and the end of the backlog
mod released; // the programs in the manual of the last release
mod resuming; // transfers that are cancelled or continued
mod sending; // order, failures and failover
mod tokens; // sources of tokens, and renewal
mod vectors; // the test vectors, which the JavaScript library shares

use std::net::SocketAddr;

use waystation::client::{Client, Identity, Message, Options};

use crate::support::{LONG_TIMEOUT, within};

const ANY_RATE: (&str, &str) = ("RELAY_RATE_LIMIT", "100000");

fn options(nodes: &[SocketAddr]) -> Options {
    Options::new(nodes.iter().map(|node| format!("ws://{node}"))).unwrap()
}

fn client(options: Options) -> Client {
    Client::new(Identity::generate().unwrap(), options)
}

fn clients<const N: usize>(node: SocketAddr) -> [Client; N] {
    [(); N].map(|()| client(options(&[node])))
}

async fn ended<T>(work: impl Future<Output = T>) -> T {
    within(2 * LONG_TIMEOUT, "the client's call ends", work).await
}

fn text(message: &Message) -> String {
    String::from_utf8_lossy(&message.data).into_owned()
}

/// Takes and acknowledges all messages that are waiting.
async fn mail(client: &Client) -> Vec<String> {
    let (mut inbox, mut texts) = (client.inbox(), Vec::new());
    while let Some(message) = ended(inbox.next_waiting()).await.unwrap() {
        texts.push(text(&message));
        inbox.acknowledge(&message);
    }
    ended(inbox.close()).await.unwrap();
    texts
}
