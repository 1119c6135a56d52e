//! An inbox is a stream whose handlers may be slow, and may run side by side or on other tasks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use tokio::sync::Barrier;
use waystation::client::{Message, Observer};

use super::{ANY_RATE, client, clients, ended, options, text};
use crate::support::tcp_proxy::TcpProxy;
use crate::support::{TestNode, until};

#[tokio::test(flavor = "multi_thread")]
async fn eight_handlers_work_at_once_and_acknowledge_after_the_stream_is_dropped() {
    let node = TestNode::start(&[ANY_RATE]).await;
    let [alice, bob] = clients(node.public);
    ended(try_join_all((0..16).map(|number| alice.send(bob.id(), number.to_string())))).await.unwrap();
    let all_eight = Barrier::new(8);
    let handle = async |message: Message| {
        all_eight.wait().await;
        tokio::spawn(async move { message.acknowledge() }).await.unwrap();
        Ok(())
    };
    ended(bob.inbox().take(16).try_for_each_concurrent(8, handle)).await.unwrap();
    until("the messages are deleted", || node.count_blobs() == 0).await;
}

#[derive(Default)]
struct Losses(AtomicUsize);

impl Observer for Losses {
    fn disconnected(&self, _: &str) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn warn(&self, _: &str) {}
}

#[tokio::test]
async fn an_inbox_reconnects_while_its_handler_is_busy_and_does_not_repeat_the_message() {
    let node = TestNode::start(&[]).await;
    let proxy = TcpProxy::start(&[node.public]).await;
    let losses = Arc::<Losses>::default();
    let [alice] = clients(node.public);
    let bob = client(options(&[proxy.address]).observer(losses.clone()));
    let mut inbox = bob.inbox();
    assert!(ended(inbox.next_waiting()).await.unwrap().is_none());
    ended(alice.send(bob.id(), "slow")).await.unwrap();
    let slow = ended(inbox.try_next()).await.unwrap().unwrap();

    proxy.disconnect();
    until("the loss is reported", || losses.0.load(Ordering::Relaxed) == 1 && !inbox.is_connected()).await;
    proxy.forward_to(&[node.public]);
    until("the inbox is back", || inbox.is_connected()).await;
    ended(alice.send(bob.id(), "next")).await.unwrap();
    assert_eq!(text(&ended(inbox.try_next()).await.unwrap().unwrap()), "next");
    slow.acknowledge();
    until("the acknowledgment has left although nobody polls", || node.count_blobs() == 1).await;
}

#[tokio::test]
async fn a_client_reports_through_tracing() {
    let node = TestNode::start(&[]).await;
    let log = tempfile::NamedTempFile::new().unwrap();
    // With a single subscriber, `tracing` would let a thread without one decide whether an event is wanted.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(Arc::new(log.reopen().unwrap())).finish();
    let _default = tracing::subscriber::set_default(subscriber);
    let [alice] = clients(node.public);
    ended(alice.send(alice.id(), "hello")).await.unwrap();
    let logged = std::fs::read_to_string(&log).unwrap();
    assert!(logged.contains("waystation::client::observer: connected to the relay"), "{logged}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_handler_may_outlast_the_timeouts_of_the_relay_although_a_backlog_waits() {
    let node = TestNode::start(&[("RELAY_IDLE_TIMEOUT_MS", "9000")]).await;
    let [alice, bob] = clients(node.public);
    ended(try_join_all((0..40).map(|_| alice.send(bob.id(), vec![0; 400_000])))).await.unwrap();
    let mut inbox = bob.inbox();
    ended(inbox.next()).await.unwrap().acknowledge();
    // This is the handler. The write timeout is 30 s.
    tokio::time::sleep(std::time::Duration::from_secs(40)).await;
    for _ in 1..40 {
        ended(inbox.next()).await.unwrap().acknowledge();
    }
    ended(inbox.close()).await.unwrap();
    assert_eq!((node.count_blobs(), node.node().metrics.mailbox.sessions_opened.get()), (0, 2));
}
