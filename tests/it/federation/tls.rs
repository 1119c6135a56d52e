//! Federated clusters with certificates: authentication, the relay ids that each certificate allows, and reloaded
//! files.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::support::admin::printed;
use crate::support::federation::{federation_settings, is_federated, other_cluster};
use crate::support::metrics::{metric, metric_is};
use crate::support::tls::{Authority, TlsFiles};
use crate::support::tls_client::trusting;
use crate::support::{Process, TestMailbox, TestNode, as_settings, free_port, id, in_time, on_disk, until};

const PREFIX: &str = "RELAY_FEDERATION_TLS";

/// The name in a certificate of the relay that calls.
const CALLER: &str = "urn:waystation:relay:caller";

/// The node that is called.
struct Called {
    node: TestNode,
    url: String,
    address: String,
}

/// A node with these files and settings.
async fn node(region: &str, address: &str, clusters: &str, files: &TlsFiles, more: &[(&str, &str)]) -> TestNode {
    let files = files.settings(PREFIX);
    TestNode::start(&[&federation_settings(region, address, clusters)[..], &as_settings(&files), more].concat()).await
}

async fn called(files: &TlsFiles, more: &[(&str, &str)]) -> Called {
    let port = free_port();
    let (address, url) = (format!("127.0.0.1:{port}"), format!("https://127.0.0.1:{port}"));
    let more = [&[("RELAY_FEDERATION_RELAY_ID", "called")], more].concat();
    Called { node: node("us", &address, "", files, &more).await, url, address }
}

async fn caller(called: &Called, files: &TlsFiles) -> TestNode {
    node("eu", "127.0.0.1:0", &called.url, files, &[("RELAY_FEDERATION_RELAY_ID", "caller")]).await
}

fn refused(reason: &str) -> String {
    format!(r#"waystation_federation_refused_total{{reason="{reason}"}}"#)
}

/// Waits until a node has refused the other for this reason, and there is no link.
async fn is_refused(by: &TestNode, reason: &str, caller: &TestNode) {
    metric_is(by.public, &refused(reason), |count| count > 0.0).await;
    until("the caller knows that there is no link", || other_cluster(caller).last_error.is_some()).await;
    assert!(!other_cluster(caller).up);
}

#[tokio::test]
async fn relays_named_by_their_certificates_are_linked_and_exchange_blobs() {
    let authority = Authority::new();
    let called = called(&TlsFiles::new(&authority, &["called"]), &[]).await;
    let caller = caller(&called, &TlsFiles::new(&authority, &["relay.example", CALLER])).await;
    is_federated(&caller, 1).await;
    assert_eq!(other_cluster(&caller).relay_id, "called");
    let mut recipient = TestMailbox::plain(caller.public, &id('b')).await;
    recipient.settle().await;
    let mut sender = TestMailbox::plain(called.node.public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    recipient.expect_blob(b"x").await;
}

/// One certificate for all pods of a region, which names the host of its service: all of them speak for that relay.
#[tokio::test]
async fn nodes_without_a_configured_relay_id_use_that_of_their_certificate() {
    let authority = Authority::new();
    let called = called(&TlsFiles::new(&authority, &["called"]), &[]).await;
    let shared = TlsFiles::new(&authority, &["eu.example"]);
    let first = node("eu", "127.0.0.1:0", &called.url, &shared, &[]).await;
    let files = shared.settings(PREFIX);
    let settings = federation_settings("eu", "127.0.0.1:0", &called.url);
    let second = first.join(&[settings, as_settings(&files)].concat()).await;
    for caller in [&first, &second] {
        is_federated(caller, 1).await;
        let expiry = r#"waystation_certificate_expiry_timestamp_seconds{certificate="federation"}"#;
        metric_is(caller.public, expiry, |at| at > 0.0).await;
    }
    assert_eq!(metric(called.node.public, &refused("other_relay")).await, 0.0);
}

#[tokio::test]
async fn nodes_of_a_cluster_that_had_a_shared_secret_give_up_their_ids_for_that_of_their_certificate() {
    let (authority, folder) = (Authority::new(), tempfile::tempdir().unwrap());
    let called = called(&TlsFiles::new(&authority, &["called"]), &[]).await;
    let shared = TlsFiles::new(&authority, &["eu.example"]);
    let first = node("eu", "127.0.0.1:0", &called.url, &shared, &[]).await;
    is_federated(&first, 1).await;
    std::fs::write(folder.path().join("relay_id"), "from-the-time-of-the-secret").unwrap();
    let (files, settings) = (shared.settings(PREFIX), federation_settings("eu", "127.0.0.1:0", &called.url));
    let on_disk = crate::support::on_disk(folder.path());
    let second = first.join(&[&settings[..], &as_settings(&files), &on_disk].concat()).await;
    is_federated(&second, 1).await;
}

#[tokio::test]
async fn a_certificate_of_another_authority_is_refused_by_both_sides_even_if_the_machine_trusts_it() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let file = theirs.file();
    let machine = [("SSL_CERT_FILE", file.as_str())];
    let stranger = TlsFiles::with(&theirs.certify_until(&[CALLER], 2199), &ours.pem());
    let good = called(&TlsFiles::new(&ours, &["called"]), &machine).await;
    is_refused(&good.node, "unknown_authority", &caller(&good, &stranger).await).await;

    let strange = called(&TlsFiles::with(&theirs.certify_until(&["called"], 2199), &ours.pem()), &[]).await;
    let caller = node("eu", "127.0.0.1:0", &strange.url, &TlsFiles::new(&ours, &[CALLER]), &machine).await;
    is_refused(&caller, "unknown_authority", &caller).await;
}

#[tokio::test]
async fn an_expired_certificate_is_refused_by_both_sides() {
    let authority = Authority::new();
    let past = |name: &str| TlsFiles::with(&authority.certify_until(&[name], 2001), &authority.pem());
    let good = called(&TlsFiles::new(&authority, &["called"]), &[]).await;
    is_refused(&good.node, "expired", &caller(&good, &past(CALLER)).await).await;

    let expired = called(&past("called"), &[]).await;
    let caller = caller(&expired, &TlsFiles::new(&authority, &[CALLER])).await;
    is_refused(&caller, "expired", &caller).await;
}

#[tokio::test]
async fn a_caller_without_a_certificate_is_refused() {
    let authority = Authority::new();
    let called = called(&TlsFiles::new(&authority, &["called"]), &[]).await;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap()).unwrap();
    let config = trusting(roots);
    let tcp = TcpStream::connect(&called.address).await.unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let mut stream = connector.connect(ServerName::try_from("called").unwrap(), tcp).await.unwrap();
    // With TLS 1.3 a client learns of it when it reads.
    stream.write_all(b"PRI * HTTP/2.0").await.ok();
    let mut all = Vec::new();
    in_time("the connection ends", stream.read_to_end(&mut all)).await.unwrap_err();
    metric_is(called.node.public, &refused("no_certificate"), |count| count == 1.0).await;
    // Calls without TLS are refused, too.
    let mut plain = TcpStream::connect(&called.address).await.unwrap();
    plain.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    metric_is(called.node.public, &refused("tls"), |count| count == 1.0).await;
}

#[tokio::test]
async fn a_relay_id_that_the_certificate_does_not_name_is_refused_by_either_side() {
    let authority = Authority::new();
    let other = TlsFiles::new(&authority, &["caller", "urn:waystation:relay:another"]);
    let good = called(&TlsFiles::new(&authority, &["called"]), &[]).await;
    is_refused(&good.node, "not_named", &caller(&good, &other).await).await;

    let posing = called(&other, &[]).await;
    let caller = caller(&posing, &TlsFiles::new(&authority, &[CALLER])).await;
    is_refused(&caller, "not_named", &caller).await;
}

#[tokio::test]
async fn a_relay_without_a_name_in_its_certificate_is_bound_to_its_first_key() {
    let (authority, data) = (Authority::new(), tempfile::tempdir().unwrap());
    let files = TlsFiles::new(&authority, &["called"]);
    let durable = on_disk(data.path());
    let first = called(&files, &durable).await;
    let known = TlsFiles::new(&authority, &["relay.example"]);
    let honest = caller(&first, &known).await;
    is_federated(&honest, 1).await;
    honest.stop().await;

    let other = authority.certify_until(&["relay.example"], 2199);
    let impostor = caller(&first, &TlsFiles::with(&other, &authority.pem())).await;
    is_refused(&first.node, "other_key", &impostor).await;
    let error = other_cluster(&impostor).last_error.unwrap();
    assert!(error.contains("RELAY_FEDERATION_PINS"), "{error}");
    first.node.stop().await;

    // The node knows it after a restart, and an operator may pin another key.
    let again = called(&files, &durable).await;
    is_refused(&again.node, "other_key", &caller(&again, &TlsFiles::with(&other, &authority.pem())).await).await;
    is_federated(&caller(&again, &known).await, 1).await;
    again.node.stop().await;
    let key = rcgen::KeyPair::from_pem(&other.1).unwrap();
    let pin = format!("caller={}", hex::encode(Sha256::digest(rcgen::PublicKeyData::subject_public_key_info(&key))));
    let listing = called(&files, &[&durable[..], &[("RELAY_FEDERATION_PINS", &pin)]].concat()).await;
    is_refused(&listing.node, "other_key", &caller(&listing, &known).await).await;
    is_federated(&caller(&listing, &TlsFiles::with(&other, &authority.pem())).await, 1).await;
    let text = printed(listing.node.node().admin, &["config", "--changed"]).await;
    assert!(text.contains(&pin) && !text.contains("PRIVATE KEY"), "{text}");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_first_key_of_a_relay_is_shared_by_all_nodes_of_the_cluster() {
    let authority = Authority::new();
    let files = TlsFiles::new(&authority, &["called"]);
    let tls = files.settings(PREFIX);
    let mut nodes: Vec<Called> = Vec::new();
    for _ in 0..3 {
        let address = format!("127.0.0.1:{}", free_port());
        let own = [federation_settings("us", &address, ""), vec![("RELAY_FEDERATION_RELAY_ID", "called")]].concat();
        let settings = [own, as_settings(&tls)].concat();
        let node = match nodes.first() {
            None => TestNode::start(&settings).await,
            Some(first) => first.node.join(&settings).await,
        };
        nodes.push(Called { node, url: format!("https://{address}"), address });
    }
    for called in &nodes {
        called.node.view_is(3).await;
        called.node.links_are(2).await;
    }
    let known = TlsFiles::new(&authority, &["relay.example"]);
    let honest = caller(&nodes[0], &known).await;
    metric_is(nodes[0].node.public, "waystation_federation_callers", |callers| callers == 1.0).await;
    honest.stop().await;

    // No node accepts another key for that relay, or that key for another relay.
    let impostor = TlsFiles::new(&authority, &["relay.example"]);
    let renamed = [("RELAY_FEDERATION_RELAY_ID", "another")];
    for called in &nodes {
        is_refused(&called.node, "other_key", &caller(called, &impostor).await).await;
        is_refused(&called.node, "other_relay", &node("eu", "127.0.0.1:0", &called.url, &known, &renamed).await).await;
    }
    // The key is still known after the first node, which met the relay, has died.
    let last = nodes.pop().unwrap();
    nodes.remove(0).node.kill();
    last.node.view_is(2).await;
    is_refused(&last.node, "other_key", &caller(&last, &impostor).await).await;
    let again = caller(&last, &known).await;
    metric_is(last.node.public, "waystation_federation_callers", |callers| callers == 1.0).await;
    drop(again);
}

#[tokio::test]
async fn a_key_is_accepted_for_a_second_relay_only_if_that_is_configured() {
    let authority = Authority::new();
    let (certificate, key) = authority.certify_until(&["relay.example"], 2199);
    let files = TlsFiles::with(&(certificate, key.clone()), &authority.pem());
    let digest = {
        let key = rcgen::KeyPair::from_pem(&key).unwrap();
        hex::encode(Sha256::digest(rcgen::PublicKeyData::subject_public_key_info(&key)))
    };
    let pins = format!("second={digest}");
    let called = called(&TlsFiles::new(&authority, &["called"]), &[("RELAY_FEDERATION_PINS", &pins)]).await;
    is_federated(&node_as("first", &called, &files).await, 1).await;
    let third = node_as("third", &called, &files).await;
    is_refused(&called.node, "other_relay", &third).await;
    let error = other_cluster(&third).last_error.unwrap();
    assert!(error.contains("RELAY_FEDERATION_PINS"), "{error}");
    is_federated(&node_as("second", &called, &files).await, 1).await;
}

async fn node_as(relay: &str, called: &Called, files: &TlsFiles) -> TestNode {
    node("eu", "127.0.0.1:0", &called.url, files, &[("RELAY_FEDERATION_RELAY_ID", relay)]).await
}

#[tokio::test]
async fn changed_files_apply_to_new_links_and_faulty_ones_are_ignored() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let files = TlsFiles::new(&ours, &["called"]);
    let called = called(&files, &[]).await;
    let theirs_files = TlsFiles::with(&theirs.certify_until(&[CALLER], 2199), &ours.pem());
    let caller = caller(&called, &theirs_files).await;
    is_refused(&called.node, "unknown_authority", &caller).await;

    files.write("ca.pem", &(ours.pem() + &theirs.pem()));
    is_federated(&caller, 1).await;
    let reloads = |outcome: &str| {
        format!(r#"waystation_reloads_total{{files="certificates of the federation",outcome="{outcome}"}}"#)
    };
    metric_is(called.node.public, &reloads("taken"), |value| value == 1.0).await;
    files.write("key.pem", &theirs.certify_until(&["called"], 2199).1);
    metric_is(called.node.public, &reloads("broken"), |count| count == 1.0).await;
    assert!(other_cluster(&caller).up, "what was before stays in force");
    let tasks = printed(called.node.node().admin, &["tasks"]).await;
    assert!(tasks.contains("cert.pem"), "{tasks}");
}

#[tokio::test]
async fn a_link_ends_when_its_certificate_is_no_longer_trusted_and_returns_with_a_new_one() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let both = ours.pem() + &theirs.pem();
    let files = TlsFiles::with(&ours.certify_until(&["called"], 2199), &both);
    let called = called(&files, &[]).await;
    let of_theirs = TlsFiles::with(&theirs.certify_until(&[CALLER], 2199), &both);
    let caller = caller(&called, &of_theirs).await;
    is_federated(&caller, 1).await;
    files.write("ca.pem", &ours.pem());
    is_refused(&called.node, "lapsed", &caller).await;
    of_theirs.write_certified(&ours.certify_until(&[CALLER], 2199));
    is_federated(&caller, 1).await;
}

#[tokio::test]
async fn federation_without_authentication_logs_a_warning() {
    let settings = [
        ("RELAY_FEDERATION_ENABLED", "true"),
        ("RELAY_FEDERATION_ADDR", "127.0.0.1:0"),
        ("RELAY_FEDERATION_INSECURE", "true"),
        ("RELAY_LOG_LEVEL", "warn"),
    ];
    let mut process = Process::start_with_log(&settings).await;
    while !process.log_line().await.expect("there is a warning").contains("RELAY_FEDERATION_INSECURE=true") {}
}

#[tokio::test]
async fn the_federation_secret_is_not_shown() {
    let secret = "a secret that nobody is to see";
    let settings = [("RELAY_FEDERATION_ENABLED", "true"), ("RELAY_FEDERATION_SECRET", secret)];
    let node = TestNode::start(&[&settings[..], &[("RELAY_FEDERATION_ADDR", "127.0.0.1:0")]].concat()).await;
    for arguments in [&["config"][..], &["config", "--json"]] {
        let text = printed(node.node().admin, arguments).await;
        assert!(text.contains("RELAY_FEDERATION_SECRET") && !text.contains(secret), "{text}");
    }
}
