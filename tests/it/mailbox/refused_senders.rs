//! The owner of a mailbox refuses a sender, who goes on being told `Stored`.

use serde_json::{Value, json};
use waystation::domain::mailbox::MailboxKey;
use waystation::domain::principal::Principal;

use crate::admission::{SECRET, token};
use crate::support::admin::printed;
use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::{all_meet, all_settle};
use crate::support::mailbox::{proof, proven_id, with};
use crate::support::regions::{Regions, is_bound};
use crate::support::{Socket, TestNode, http, id, on_disk, until, until_async};

const OWNER: u8 = 1;
const PEST: u8 = 2;
const FRIEND: u8 = 3;

/// Connects without deliveries, so that every frame is an answer.
async fn user(node: &TestNode, seed: u8) -> Application {
    Application::idle(node.public, with(proof(seed), json!({"send_only": true}))).await
}

/// Sends the owner a new message, whose contents are the sender's seed.
async fn write(node: &TestNode, seed: u8) {
    user(node, seed).await.store(&rand::random::<u64>().to_string(), &proven_id(OWNER), &[seed]).await;
}

/// Returns the ids of the waiting blobs, and the seeds of their senders.
async fn waiting(node: &TestNode) -> (Vec<String>, Vec<u8>) {
    let mut owner = Application::open(node.public, with(proof(OWNER), json!({"suppress_presence": true}))).await;
    let mut blobs = (Vec::new(), Vec::new());
    loop {
        let frame = owner.next().await;
        if frame.payload["type"] == "CaughtUp" {
            return blobs;
        }
        blobs.extend([(frame.id, frame.contents[0])]);
    }
}

fn refusal_of(blob: &str) -> Value {
    json!({"type": "RefuseSender", "blob_id": blob, "sender_id": proven_id(PEST)})
}

async fn ask(owner: &mut Application, request: &Value) {
    owner.send("r", request, b"").await;
    owner.expect_stored("r").await;
}

async fn listed(owner: &mut Application) -> Vec<Value> {
    owner.send("list", &json!({"type": "ListRefusedSenders"}), b"").await;
    let list = owner.expect("RefusedSenders").await;
    assert_eq!(list.id, "list");
    list.payload["senders"].as_array().unwrap().clone()
}

/// Refuses the sender of the first waiting blob.
async fn refuse_first(node: &TestNode) {
    let blob = waiting(node).await.0.remove(0);
    ask(&mut user(node, OWNER).await, &refusal_of(&blob)).await;
}

/// Whether the node drops the pest's next blob.
async fn drops(node: &TestNode) -> bool {
    let before = node.node().metrics.mailbox.unwanted.get();
    write(node, PEST).await;
    node.node().metrics.mailbox.unwanted.get() > before
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_deletes_and_drops_the_senders_blobs_at_every_node_until_it_is_undone() {
    let nodes = TestNode::cluster(3, &[]).await;
    all_settle(&nodes).await;
    for (node, seed) in [(0, PEST), (1, PEST), (1, FRIEND)] {
        write(&nodes[node], seed).await;
    }
    user(&nodes[0], PEST).await.store("m", &id('c'), b"for somebody else").await;
    refuse_first(&nodes[2]).await;
    for node in &nodes {
        assert!(drops(node).await);
    }
    write(&nodes[0], FRIEND).await;
    assert_eq!(waiting(&nodes[0]).await.1, [FRIEND, FRIEND]);
    assert_eq!(Application::open(nodes[1].public, handshake(&id('c'))).await.backlog().await.0.len(), 1);

    let mut owner = user(&nodes[1], OWNER).await;
    let [entry] = &listed(&mut owner).await[..] else { panic!("the list must have one entry") };
    assert!(entry["sender_id"] == proven_id(PEST) && entry["muted"] == false && entry["since_ms"].is_u64(), "{entry}");
    let allow = json!({"type": "AllowSender", "id": entry["id"]});
    ask(&mut owner, &allow).await;
    owner.is_refused(&allow, b"", "not_found").await;
    for node in &nodes {
        assert!(!drops(node).await);
    }
}

#[tokio::test]
async fn only_the_owner_refuses_and_only_for_a_blob_in_its_mailbox() {
    let node = TestNode::start(&[]).await;
    write(&node, PEST).await;
    let refusal = refusal_of(&waiting(&node).await.0[0]);
    let mut stranger = Application::idle(node.public, handshake(&id('a'))).await;
    for request in [&refusal, &json!({"type": "ListRefusedSenders"})] {
        stranger.is_refused(request, b"", "not_owner").await;
    }
    let mut neighbour = user(&node, FRIEND).await;
    neighbour.is_refused(&refusal, b"", "not_found").await;
    for wrong in
        [refusal_of("no blob"), with(refusal, json!({"sender_id": "me"})), json!({"type": "AllowSender", "id": ""})]
    {
        neighbour.is_refused(&wrong, b"", "malformed").await;
    }
    assert_eq!(waiting(&node).await.1, [PEST]);
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_spares_the_neighbours_of_a_sender_without_a_key() {
    const NAMELESS: u8 = 4;
    let nodes = TestNode::cluster(2, &[]).await;
    all_settle(&nodes).await;
    let post = async |node: usize, name: &str, seed: u8| {
        let path = format!("/v1/mailboxes/{}?sender_id={name}", proven_id(OWNER));
        http(nodes[node].public, "POST", &path).body(vec![seed]).send().await.expect(201);
    };
    let write_all = async |node| {
        for (name, seed) in [("advertiser", PEST), ("bank", FRIEND), ("", NAMELESS)] {
            post(node, name, seed).await;
        }
    };
    write_all(0).await;
    post(1, "advertiser", PEST).await;
    let ((blobs, seeds), mut owner) = (waiting(&nodes[1]).await, user(&nodes[1], OWNER).await);
    let refusal = |seed| refusal_of(&blobs[seeds.iter().position(|of| *of == seed).unwrap()]);
    owner.is_refused(&refusal(NAMELESS), b"", "anonymous").await;
    ask(&mut owner, &refusal(PEST)).await;
    write_all(1).await;
    let mut seeds = waiting(&nodes[0]).await.1;
    seeds.sort_unstable();
    assert_eq!(seeds, [FRIEND, FRIEND, NAMELESS, NAMELESS]);
}

#[tokio::test]
async fn a_key_does_not_get_around_a_refusal_by_the_names_that_it_gives() {
    for routing_token in [None, Some(id('7'))] {
        let node = TestNode::start(&[]).await;
        let mut pest = Application::idle(node.public, with(proof(PEST), json!({"routing_token": routing_token}))).await;
        for name in ["", "another"] {
            pest.send(name, &with(update(&proven_id(OWNER)), json!({"sender_id": name})), &[PEST]).await;
            pest.expect_stored(name).await;
        }
        refuse_first(&node).await;
        assert!(drops(&node).await && node.count_blobs() == 0);
    }
}

/// Connects with a token of this subject, and without deliveries.
async fn admitted(node: &TestNode, subject: &str, handshake: Value) -> Application {
    let socket = Socket::open(node.public, &format!("/?access_token={}", token(subject)), None).await.unwrap();
    let mut client = Application::attempt_on(socket, with(handshake, json!({"send_only": true}))).await;
    client.expect("HandshakeAck").await;
    client.backlog().await;
    client
}

/// Sends the owner a new message with a token. All keys give the same `sender_id`.
async fn write_as(node: &TestNode, subject: &str, handshake: Value, contents: u8) {
    let message_id = rand::random::<u64>().to_string();
    let mut sender = admitted(node, subject, handshake).await;
    sender.send(&message_id, &with(update(&proven_id(OWNER)), json!({"sender_id": "alice"})), &[contents]).await;
    sender.expect_stored(&message_id).await;
}

/// Returns the ids of the waiting blobs by their contents, at a relay that requires tokens.
async fn waiting_with_token(node: &TestNode) -> Vec<(u8, String)> {
    let socket = Socket::open(node.public, &format!("/?access_token={}", token("owner")), None).await.unwrap();
    let mut owner = Application::attempt_on(socket, proof(OWNER)).await;
    owner.expect("HandshakeAck").await;
    let mut blobs = Vec::new();
    loop {
        let frame = owner.next().await;
        if frame.payload["type"] == "CaughtUp" {
            blobs.sort_unstable();
            return blobs;
        }
        blobs.push((frame.contents[0], frame.id));
    }
}

async fn contents_with_token(node: &TestNode) -> Vec<u8> {
    waiting_with_token(node).await.into_iter().map(|(contents, _)| contents).collect()
}

/// Refuses the sender of the blob with the lowest contents.
async fn refuse_with_token(node: &TestNode, more: Value) {
    let (_, blob) = waiting_with_token(node).await.remove(0);
    ask(&mut admitted(node, "owner", proof(OWNER)).await, &with(refusal_of(&blob), more)).await;
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn with_admission_a_refusal_spares_the_other_keys_of_the_user() {
    let nodes = TestNode::cluster(2, &[SECRET]).await;
    all_settle(&nodes).await;
    let write_both = async || {
        for node in &nodes {
            write_as(node, "alice", proof(PEST), PEST).await;
            write_as(node, "alice", proof(FRIEND), FRIEND).await;
        }
    };
    write_both().await;
    refuse_with_token(&nodes[0], json!({})).await;
    write_both().await;
    write_as(&nodes[1], "alice", with(proof(PEST), json!({"routing_token": id('7')})), PEST).await;
    assert_eq!(contents_with_token(&nodes[0]).await, [FRIEND; 4]);
}

#[tokio::test]
async fn with_admission_nobody_gets_a_key_refused_by_giving_its_name() {
    let node = TestNode::start(&[SECRET]).await;
    let post = async |subject: &str, name: &str| {
        let path = format!("/v1/mailboxes/{}?sender_id={name}", proven_id(OWNER));
        let bearer = format!("Bearer {}", token(subject));
        http(node.public, "POST", &path).header("Authorization", &bearer).body(vec![PEST]).send().await.expect(201);
    };
    let write_junk = async || {
        write_as(&node, "mallory", handshake(&proven_id(FRIEND)), PEST).await;
        post("alice", &proven_id(FRIEND)).await;
        post("alice", "").await;
    };
    write_junk().await;
    write_as(&node, "alice", proof(FRIEND), FRIEND).await;
    for _ in 0..3 {
        refuse_with_token(&node, json!({})).await;
    }
    write_junk().await;
    write_as(&node, "alice", proof(FRIEND), FRIEND).await;
    assert_eq!(contents_with_token(&node).await, [FRIEND; 2]);
}

#[tokio::test]
async fn a_new_key_does_not_get_around_the_refusal_of_a_whole_user() {
    let node = TestNode::start(&[SECRET]).await;
    write_as(&node, "pest", proof(PEST), PEST).await;
    write_as(&node, "pest", proof(8), 8).await;
    refuse_with_token(&node, json!({"whole_user": true})).await;
    write_as(&node, "pest", proof(9), 9).await;
    write_as(&node, "friend", proof(FRIEND), FRIEND).await;
    assert_eq!(contents_with_token(&node).await, [FRIEND]);
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_survives_a_restart_reaches_a_new_node_and_goes_with_an_erasure() {
    let folder = tempfile::tempdir().unwrap();
    let start = async || TestNode::named("first", "refusing", "", &on_disk(folder.path())).await;
    let node = start().await;
    write(&node, PEST).await;
    refuse_first(&node).await;
    node.stop().await;
    let node = start().await;
    assert!(drops(&node).await);

    let new = TestNode::named("second", "refusing", &node.gossip().to_string(), &[]).await;
    let nodes = [node, new];
    all_meet(&nodes).await;
    until_async("the new node knows the refusal", async || drops(&nodes[1]).await).await;
    is_bound(&nodes, &Principal::mailbox_client(&proven_id(OWNER)), OWNER).await;
    printed(nodes[1].node().admin, &["erase", &proven_id(OWNER)]).await;
    assert!(listed(&mut user(&nodes[0], OWNER).await).await.is_empty());
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_holds_in_every_region_also_in_one_that_was_cut_off() {
    let regions = Regions::start(&[1, 2], &[("RELAY_RATE_LIMIT", "100000")]).await;
    let (home, far) = (&regions[0][0], &regions[1]);
    all_settle(far).await;
    for (node, seed) in [(&far[1], PEST), (&far[0], PEST), (&far[1], FRIEND)] {
        write(node, seed).await;
    }
    until_async("all blobs are found", async || waiting(home).await.1.len() == 3).await;
    refuse_first(home).await;
    assert_eq!(waiting(home).await.1, [FRIEND]);
    for node in far {
        until_async("the region has the refusal", async || drops(node).await).await;
    }

    let mut owner = user(home, OWNER).await;
    regions.split().await;
    ask(&mut owner, &json!({"type": "AllowSender", "id": proven_id(PEST)})).await;
    assert!(drops(&far[0]).await);
    regions.heal().await;
    until_async("the region has the change", async || !drops(&far[0]).await).await;
}

#[tokio::test]
async fn other_senders_need_no_look_up() {
    let node = TestNode::start(&[]).await;
    write(&node, PEST).await;
    refuse_first(&node).await;
    let may_refuse = |number: u128| {
        node.node().cluster.records.may_refuse(MailboxKey::blobs(&proven_id(OWNER)), &number.to_be_bytes())
    };
    until("the node has read its store", || !may_refuse(0)).await;
    assert!(!(0..1000).any(may_refuse));
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_of_one_list_in_two_regions_that_are_cut_apart_both_stay() {
    let regions = Regions::start(&[1, 1], &[("RELAY_RATE_LIMIT", "100000")]).await;
    regions.split().await;
    for (node, seed) in regions.nodes().zip([PEST, FRIEND]) {
        write(node, seed).await;
        let refusal = with(refusal_of(&waiting(node).await.0[0]), json!({"sender_id": proven_id(seed)}));
        ask(&mut user(node, OWNER).await, &refusal).await;
    }
    regions.heal().await;
    for node in regions.nodes() {
        let mut owner = user(node, OWNER).await;
        until_async("the region lists both senders", async || listed(&mut owner).await.len() == 2).await;
    }
}
