//! `admin inspect` tells why a message has not arrived, and says so where it cannot tell.

use std::net::SocketAddr;

use serde_json::{Value, json};
use waystation::crypto::ed25519::SigningKey;
use waystation::domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey};
use waystation::domain::principal::Principal;
use waystation::platform::time;
use waystation::security::limiter::DigestKey;
use waystation::store::{Mailboxes, Moment, NewBlob, RocksStore, data_dir};
use waystation_history::{History, Store};

use crate::admission::{SECRET, token};
use crate::postgres::database::Database;
use crate::support::admin::{printed, run};
use crate::support::application::{Application, update};
use crate::support::backends::{apply, is_store_shared, on_both_backends};
use crate::support::cluster::kill;
use crate::support::federation::{federation_settings, is_federated};
use crate::support::mailbox::{device_message, proof, proof_by, proven_id, with};
use crate::support::metrics::{metric, metric_is};
use crate::support::p2p::{P2P, relay};
use crate::support::peer::TestPeer;
use crate::support::regions::{Regions, is_bound};
use crate::support::vault::key;
use crate::support::{Socket, TestMailbox, TestNode, TestVault, VAULT, id, on_disk, until_async};

const ALICE: u8 = 1;
const BOB: u8 = 2;

/// What the command has printed.
#[derive(Debug)]
struct Shown {
    text: String,
    /// What it says of those that have not answered.
    missing: String,
}

impl Shown {
    async fn at(admin: SocketAddr, arguments: &[&str]) -> Self {
        let output = run(admin, &[&["inspect"], arguments].concat()).await;
        assert_eq!(output.status.code(), Some(i32::from(!output.stderr.is_empty())), "{output:?}");
        let [text, missing] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        Self { text, missing }
    }

    /// Asks until all have answered, which a starved machine may not manage at once.
    async fn complete(node: &TestNode, arguments: &[&str]) -> Self {
        let mut last = None;
        let is_complete = async || last.insert(Self::at(node.node().admin, arguments).await).missing.is_empty();
        until_async("all have answered", is_complete).await;
        last.unwrap()
    }

    /// Checks that the lines under a label have this text.
    #[track_caller]
    fn says(&self, label: &str, text: &str) -> &Self {
        let mut lines = self.text.lines().skip_while(|line| !line.starts_with(label));
        let mut own = lines.next().into_iter().chain(lines.take_while(|line| line.starts_with(' ')));
        assert!(own.any(|line| line.contains(text)), "no {text:?} under {label}:\n{}{}", self.text, self.missing);
        self
    }

    #[track_caller]
    fn lacks(&self, place: &str) {
        self.says("waiting", "unknown");
        assert!(self.missing.contains(place) && !self.text.contains("nothing"), "{self:?}");
    }
}

/// Has Alice send a message to the key with this seed.
async fn write(node: &TestNode, to: u8) {
    let mut alice = Application::idle(node.public, with(proof(ALICE), json!({"send_only": true}))).await;
    alice.store(&rand::random::<u64>().to_string(), &proven_id(to), b"x").await;
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn five_causes_of_a_missing_message_are_told_apart_in_two_regions() {
    let (waits, refuses, is_blocked, has_nothing) = (2, 3, 4, 5);
    let regions = Regions::start(&[1, 2], &[]).await;
    let (here, there, alice) = (&regions[0][0], &regions[1][1], proven_id(ALICE));
    let inspect = async |seed| Shown::complete(here, &[&proven_id(seed), "--from", &alice]).await;

    write(there, waits).await;
    let store = there.node().cluster.store.to_string();
    for _ in 0..2 {
        let shown = inspect(waits).await;
        shown.says("waiting", &format!("1 blob (513 B) at {store} in ")).says("sender", "1 blob of this sender waits");
        shown.says("blocks", "none").says("refusals", "none");
    }
    Shown::complete(here, &[&alice]).await.says("sent", &format!("1 blob (513 B) at {store} in "));

    write(there, refuses).await;
    let mut owner = Application::open(there.public, with(proof(refuses), json!({"suppress_presence": true}))).await;
    let blob = owner.expect_blob(b"x").await.id;
    owner.backlog().await;
    owner.send("r", &json!({"type": "RefuseSender", "blob_id": blob}), b"").await;
    owner.expect_stored("r").await;
    write(there, refuses).await;
    let shown = inspect(refuses).await;
    shown.says("waiting", "nothing waits").says("sender", "is refused").says("deleted", "1 message ");
    // The other region keeps the addresses of its clients to itself.
    assert!(!shown.says("sessions", "proven").text.contains("127.0.0.1"), "{shown:?}");
    Shown::complete(here, &[&proven_id(refuses), "--from", &proven_id(9)]).await.says("sender", "is not refused");

    printed(here.node().admin, &["block", &proven_id(is_blocked), "--reason", "ticket 42"]).await;
    inspect(is_blocked).await.says("blocks", "ticket 42").says("sender", "is not refused or blocked");
    Shown::complete(here, &[&alice, "--from", &proven_id(is_blocked)]).await.says("sender", "is blocked");

    let stores = if is_store_shared() { 2 } else { 3 };
    let shown = inspect(has_nothing).await;
    shown.says("waiting", &format!("nothing waits in {stores} stores")).says("deleted", "0 messages");
    shown.says("blocks", "none").says("sender", "is not refused or blocked").says("keys", "none is bound");

    // A database outlasts its nodes, so `a_database_that_is_away_is_named` takes one down.
    if !is_store_shared() {
        let entrance = &regions[1][0];
        entrance.block(there);
        there.block(entrance);
        entrance.view_is(1).await;
        let node = there.node().cluster.me.node.to_string();
        let is_named = async || Shown::at(here.node().admin, &[&alice]).await.missing.contains(&node);
        until_async("the node is missed", is_named).await;
        Shown::at(here.node().admin, &[&proven_id(waits)]).await.lacks(&node);
    }
    regions.split().await;
    Shown::at(here.node().admin, &[&proven_id(waits)]).await.lacks("no answer");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_died_with_its_store_is_named() {
    let mut nodes = TestNode::cluster(2, &[]).await;
    write(&nodes[1], BOB).await;
    let node = nodes[1].node().cluster.me.node.to_string();
    Shown::complete(&nodes[0], &[&proven_id(BOB)]).await.says("waiting", "1 blob ");
    kill(&mut nodes, 1).await;
    Shown::at(nodes[0].node().admin, &[&proven_id(BOB)]).await.lacks(&node);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_database_that_is_away_is_named() {
    let database = Database::new().await;
    let there = database.cluster(1, &federation_settings("us", "127.0.0.1:0", "")).await.remove(0);
    write(&there, BOB).await;
    let url = format!("http://{}", there.node().federated.unwrap());
    let here = TestNode::start(&federation_settings("eu", "127.0.0.1:0", &url)).await;
    is_federated(&here, 1).await;
    // A cluster tells nothing of its users to one that it does not list itself.
    Shown::at(here.node().admin, &[&proven_id(BOB)]).await.lacks("does not list");
    printed(there.node().admin, &["peers", "add", &format!("http://{}", here.node().federated.unwrap())]).await;
    Shown::complete(&here, &[&proven_id(BOB)]).await.says("waiting", "1 blob ");
    database.goes_away();
    metric_is(there.public, "waystation_postgres_up", |up| up == 0.0).await;
    Shown::at(here.node().admin, &[&proven_id(BOB)]).await.lacks(&url);
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_key_leads_to_its_tokens_its_devices_and_its_vault() {
    let (nodes, bob, routing) = (TestNode::cluster(2, &[]).await, proven_id(BOB), id('7'));
    let _vault = TestVault::registered(nodes[1].public, VAULT, BOB).await;
    let handshake = with(proof(BOB), json!({"routing_token": routing, "device_id": id('1')}));
    let mut phone = TestMailbox::with(nodes[1].public, &handshake).await;
    phone.send_message("d", &device_message(&bob, &id('1'), &id('2'), 1)).await;
    phone.expect_status("d", "Stored").await;
    TestMailbox::plain(nodes[1].public, &id('a')).await.store("m", &routing, b"x").await;
    phone.expect_blob(b"x").await;
    for name in [Principal::vault(VAULT), Principal::mailbox_token(&routing), Principal::mailbox_client(&bob)] {
        is_bound(&nodes, &name, BOB).await;
    }
    let is_marked = async || Shown::complete(&nodes[0], &[&routing]).await.text.contains("1 delivered and not");
    until_async("the blob is marked as delivered", is_marked).await;

    for spelling in [bob.clone(), bob.to_uppercase(), format!("\"{bob}\"\n")] {
        let shown = Shown::complete(&nodes[0], &[&spelling]).await;
        shown.says("keys", &format!("token {routing}")).says("keys", &format!("vault {VAULT}"));
        shown.says("sessions", "vault-").says("sessions", "from 127.0.0.1");
        shown.says("waiting", &format!("to {routing}")).says("waiting", &format!("to a device of {bob}"));
    }
    Shown::complete(&nodes[0], &[VAULT]).await.says("keys", &bob).says("sessions", VAULT);
    Shown::complete(&nodes[0], &[&hex::encode(MailboxKey::blobs(&routing).0)]).await.says("waiting", "1 blob ");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_id_shows_its_connection_and_its_block() {
    let (node, peer) = (TestNode::start(P2P).await, TestPeer::start());
    peer.reserve(&relay(&node)).await.unwrap();
    let peer_id = peer.id.to_base58();
    Shown::complete(&node, &[&peer_id]).await.says("sessions", "p2p-");
    printed(node.node().admin, &["block", &peer_id]).await;
    Shown::complete(&node, &[&peer_id]).await.says("blocks", &peer_id);
}

#[tokio::test]
async fn a_subject_leads_to_its_connected_devices_and_a_key_to_its_subject() {
    let node = TestNode::start(&[SECRET]).await;
    let connect = async |subject, seed| {
        let socket = Socket::open(node.public, &format!("/?access_token={}", token(subject)), None).await.unwrap();
        let mut client = Application::attempt_on(socket, with(proof(seed), json!({"send_only": true}))).await;
        client.expect("HandshakeAck").await;
        client.backlog().await;
        client
    };
    let (mut alice, _bob) = (connect("alice", ALICE).await, connect("bob", BOB).await);
    alice.store("m", &proven_id(BOB), b"x").await;
    for sender in ["alice", "subject:alice", &proven_id(ALICE)] {
        let shown = Shown::complete(&node, &["bob", "--from", sender]).await;
        shown.says("sessions", &proven_id(BOB)).says("sender", "1 blob of this sender waits");
        assert!(!shown.text.contains(&proven_id(ALICE)), "{shown:?}");
        Shown::complete(&node, &[sender]).await.says("sent", "1 blob ");
    }
    let json: Value = serde_json::from_str(&printed(node.node().admin, &["inspect", "bob", "--json"]).await).unwrap();
    assert_eq!((&json["stores"][0]["mailboxes"][0]["blobs"], &json["failures"]), (&json!(1), &json!([])));
}

#[tokio::test]
async fn a_shortened_hash_is_refused_unless_it_is_a_name() {
    let node = TestNode::start(&[]).await;
    let (admin, short) = (node.node().admin, &hex::encode(DigestKey::of_subject("mallory").0)[..16]);
    for command in [&["block"][..], &["unblock"], &["purge", "--dry-run", "--sender"], &["inspect"]] {
        let output = run(admin, &[command, &[short]].concat()).await;
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("shortened"),
            "{output:?}"
        );
    }
    printed(admin, &["block", "--subject", short]).await;
    Shown::complete(&node, &[short]).await.says("blocks", short);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_large_store_counts_what_a_user_has_sent_only_on_request_or_in_its_census() {
    let (folder, from) = (tempfile::tempdir().unwrap(), SenderKey(DigestKey::of_key(&key(ALICE).public_key().0).0));
    let store = RocksStore::open(&folder.path().join(data_dir::STORE)).unwrap();
    let at = Moment { now: time::now(), horizon: Default::default() };
    for thousand in 0..51 {
        let put = |number: u32| {
            let (mailbox, message) =
                (MailboxKey::blobs(&number.to_string()), MessageKey::of("", "", &thousand.to_string()));
            let (header, receipt, body) = Default::default();
            store.put(
                NewBlob { mailbox, message, rank: 0, from, header, receipt, body, lifetime: None },
                Quota::UNLIMITED,
                at,
            )
        };
        assert!(futures::future::try_join_all((0..1000).map(put)).await.is_ok());
    }
    drop(store);
    let (node, alice) = (TestNode::start(&on_disk(folder.path())).await, proven_id(ALICE));
    Shown::complete(&node, &[&alice]).await.says("sent", "unknown");
    Shown::complete(&node, &[&alice, "--count-sent"]).await.says("sent", "51000 blobs");
    until_async("there is a census", async || run(node.node().admin, &["senders"]).await.status.success()).await;
    Shown::complete(&node, &[&alice]).await.says("sent", "about 51000 blobs");
}

#[tokio::test]
async fn a_metric_shows_the_bytes_that_nobody_collects() {
    let folder = tempfile::tempdir().unwrap();
    let stores = vec![Store::in_directory("node", folder.path()).unwrap()];
    // These blobs are one to six days old.
    History { users: 6, blobs: 1, ..Default::default() }.write(&[stores]).await.unwrap();
    let node = TestNode::start(&[&on_disk(folder.path())[..], &[("RELAY_CLEANUP_INTERVAL", "1")]].concat()).await;
    write(&node, BOB).await;
    // A blob with a lifetime neither makes a new mailbox look old, nor an old one new.
    let old = proof_by(&SigningKey::from_seed(&[0; 32]).unwrap())["client_id"].as_str().unwrap().to_owned();
    let mut sender = Application::idle(node.public, with(proof(ALICE), json!({"send_only": true}))).await;
    for recipient in [id('c'), old] {
        sender.send("m", &with(update(&recipient), json!({"ttl_secs": 3600})), b"x").await;
        sender.expect_stored("m").await;
    }
    let name = |age| format!("waystation_mailbox_uncollected_bytes{{age=\"{age}\"}}");
    for age in ["1h", "1d"] {
        metric_is(node.public, &name(age), |bytes| bytes == 6.0 * (256.0 + 512.0) + 513.0).await;
    }
    assert_eq!(metric(node.public, &name("7d")).await, 0.0);
}
