//! Web Push for mailboxes. `tests/client/` has Firefox decrypt a push.

mod durability; // restarts, backups, evacuations and regions
mod inspection; // what an operator sees of a subscription
mod regions; // subscriptions that are made and ended in other regions
mod rules; // collapsing, throttling and reasons, as real services have them
mod services; // push services that fail, and addresses that are refused
mod upgrade; // beside a released version
mod waking; // which blobs cause a push

use serde_json::{Value, json};
use waystation::domain::mailbox::MailboxKey;
use waystation::security::web_push::VapidKey;

use crate::support::application::Application;
use crate::support::https_server::HttpsServer;
use crate::support::mailbox::{proof, proven_id};
use crate::support::metrics::{count, counter_is};
use crate::support::tls::Authority;
use crate::support::{TestNode, http, until};

/// A push service, and the settings of nodes that may call it.
struct Setup {
    authority: Authority,
    roots: String,
    service: HttpsServer,
}

impl Setup {
    async fn new() -> Self {
        let authority = Authority::new();
        Self { service: HttpsServer::start(&authority, "127.0.0.3").await, roots: authority.file(), authority }
    }

    /// Returns the settings of a node that pushes without delay, unless `more` overrides that. 127.0.0.1 is left out of
    /// the allowed networks, so that tests can use it as a forbidden private address.
    fn with<'a>(&'a self, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let own = [
            ("RELAY_WEB_PUSH_CONTACT", "operator@relay.example"),
            ("RELAY_WEB_PUSH_ALLOWED_NETWORKS", "127.0.0.3,127.0.0.4"),
            ("RELAY_WEB_PUSH_DELAY_MS", "0"),
            ("RELAY_WEB_PUSH_RATE_LIMIT", "60000"),
            ("RELAY_OUTBOUND_CA_FILE", &self.roots),
        ];
        [&own, more].concat()
    }

    /// Subscribes the mailbox of the key with this seed to the endpoint `/SEED`, and disconnects. Returns the VAPID
    /// key.
    async fn subscribe(&self, node: &TestNode, seed: u8) -> String {
        subscribe_at(node, seed, &self.service.url(&format!("/{seed}"))).await
    }

    /// Accepts the next push, which must be for this seed. Returns the VAPID key in its `Authorization` header.
    async fn expect_push(&mut self, seed: u8) -> String {
        let call = self.service.next().await;
        assert_eq!(call.head.uri.path(), format!("/{seed}"));
        let key = call.head.headers["authorization"].to_str().unwrap().split_once(", k=").unwrap().1.to_owned();
        call.answer(201, &[], "");
        key
    }

    /// Stores a blob, and expects its push.
    async fn wake(&mut self, node: &TestNode, seed: u8) -> String {
        store(node, seed).await;
        let key = self.expect_push(seed).await;
        self.expect_no_push(node).await;
        key
    }

    /// Waits until the node has no pending pushes, and checks that the push service has received no further request.
    async fn expect_no_push(&self, node: &TestNode) {
        counter_is(|| node.node().metrics.mailbox.pushes_waiting.get(), 0).await;
        assert!(self.service.is_idle());
    }
}

fn subscription(endpoint: &str) -> Value {
    let device = VapidKey::from_private(&[9; 32]).unwrap();
    json!({"type": "PushSubscribe", "endpoint": endpoint, "p256dh": device.public(), "auth": "A".repeat(22)})
}

/// Connects, and reads the backlog. Also returns the VAPID key that the node offers.
async fn connect(node: &TestNode, handshake: Value) -> (Application, String) {
    let mut client = Application::attempt(node.public, handshake).await;
    let offer = client.expect("HandshakeAck").await.payload;
    assert!(offer["features"].as_array().unwrap().contains(&json!("push")));
    client.backlog().await;
    (client, offer["push_key"].as_str().unwrap().to_owned())
}

async fn request(client: &mut Application, payload: &Value) {
    client.send("s", payload, b"").await;
    client.expect_stored("s").await;
}

async fn subscribe_at(node: &TestNode, seed: u8, endpoint: &str) -> String {
    let (mut client, key) = connect(node, proof(seed)).await;
    request(&mut client, &subscription(endpoint)).await;
    key
}

/// Stores a blob for the key with this seed. A post is answered after its push has been scheduled.
async fn store(node: &TestNode, seed: u8) {
    http(node.public, "POST", &format!("/v1/mailboxes/{}", proven_id(seed))).body("x").send().await.expect(201);
}

/// Waits until the node's filter of subscribed mailboxes is complete, which needs the lists of all other nodes.
async fn has_filter(node: &TestNode) {
    until("the filter is complete", || !node.node().cluster.records.may_be_subscribed(MailboxKey([255; 32]))).await;
}

async fn pushes_are(node: &TestNode, outcome: &'static str, number: u64) {
    counter_is(|| count(&node.node().metrics.mailbox.pushes, outcome), number).await;
}
