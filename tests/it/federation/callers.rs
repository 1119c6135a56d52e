//! Only the nodes of listed regions are served, with certificates as with a secret.

use std::net::SocketAddr;

use futures::stream;
use tonic::Code;
use waystation::config::PeerUrl;
use waystation::federation::proto::{Batch, CircuitCall, Hello, OffloadPart, PullRequest};
use waystation::observe::problems::Kind;

use crate::support::cluster::SECRET;
use crate::support::fake_cluster::{FakeClient, hello_of};
use crate::support::federation::{
    FEDERATION_SECRET, NO_CATCH_UP, NO_PEERS, ONLY_LISTED, federation_link_is, federation_settings, is_federated,
    other_cluster,
};
use crate::support::problems::listed;
use crate::support::release::{CURRENT, released};
use crate::support::tls::{Authority, TlsFiles};
use crate::support::{Process, TcpProxy, TestMailbox, TestNode, as_settings, free_address, id, until};

const CALLERS: &str = "RELAY_FEDERATION_CALLERS";

/// The settings of a node with a certificate of its own.
struct Setup {
    settings: Vec<(String, String)>,
    files: TlsFiles,
}

impl Setup {
    /// The region is the part of `name` before the hyphen.
    fn new(authority: &Authority, name: &str, own: SocketAddr, peer: SocketAddr) -> Self {
        let files = TlsFiles::new(authority, &["called", &format!("urn:waystation:relay:{name}")]);
        let (own, peer) = (own.to_string(), url(peer));
        let mut settings = files.settings("RELAY_FEDERATION_TLS");
        let federation = federation_settings(name.split('-').next().unwrap(), &own, &peer);
        settings.extend(
            federation.into_iter().chain([ONLY_LISTED]).map(|(name, value)| (name.to_owned(), value.to_owned())),
        );
        Self { settings, files }
    }

    fn with<'a>(&'a self, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        [&as_settings(&self.settings)[..], more].concat()
    }

    async fn start(&self) -> TestNode {
        TestNode::start(&self.with(&[])).await
    }
}

fn url(address: SocketAddr) -> String {
    format!("https://{address}")
}

/// Starts eu and us at once, and waits until they are linked.
async fn production(authority: &Authority) -> (TestNode, TestNode) {
    let [a, b] = [free_address(), free_address()];
    let (eu, us) = (Setup::new(authority, "eu-1", a, b), Setup::new(authority, "us-1", b, a));
    let (eu, us) = tokio::join!(eu.start(), us.start());
    tokio::join!(is_federated(&eu, 1), is_federated(&us, 1));
    (eu, us)
}

fn calling(authority: &Authority, name: &str, called: &TestNode) -> Setup {
    Setup::new(authority, name, free_address(), called.node().federated.unwrap())
}

async fn is_refused(caller: &TestNode) {
    let has_advice = || other_cluster(caller).last_error.is_some_and(|error| error.contains(CALLERS));
    until("the caller is refused", || has_advice() && !other_cluster(caller).up).await;
}

async fn backlog_crosses(from: SocketAddr, to: SocketAddr) {
    TestMailbox::plain(from, &id('a')).await.store("m", &id('b'), b"x").await;
    TestMailbox::plain(to, &id('b')).await.expect_blob(b"x").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_unlisted_region_is_reported_and_only_served_while_it_is_listed() {
    let authority = Authority::new();
    let (eu, _us) = production(&authority).await;
    let staging = calling(&authority, "staging-1", &eu).start().await;
    is_refused(&staging).await;
    let detail = listed(&eu, Kind::FederationRefused).await.detail;
    assert!(detail.contains(&format!(r#""staging-1" to {CALLERS}"#)), "{detail}");
    let federation = eu.node().federation.as_ref().unwrap();
    let url = PeerUrl::parse(&url(staging.node().federated.unwrap())).unwrap();
    federation.add(&url).unwrap();
    is_federated(&staging, 1).await;
    assert!(federation.remove(&url).await);
    is_refused(&staging).await;
}

#[tokio::test]
async fn no_call_is_served_for_stating_the_names_and_members_of_a_listed_region() {
    let authority = Authority::new();
    let (eu, _us) = production(&authority).await;
    until("us has reported", || other_cluster(&eu).report.is_some()).await;
    let us = other_cluster(&eu);
    let members = us.report.unwrap().members.clone();
    let hello = Hello { cluster_id: us.cluster_id, region: us.region, members, ..hello_of(&us.relay_id) };
    let hello = || Some(hello.clone());

    let client =
        FakeClient::connect_with(&eu, &authority.certify_until(&["wiki.example"], 2199), &authority.pem()).await;
    let refusals = [
        client.link_with(Batch { hello: hello(), frames: Vec::new() }).await.err(),
        client.pull(PullRequest { hello: hello(), ..PullRequest::default() }).await.err(),
        client.stream::<_, ()>("Offload", stream::iter([OffloadPart { hello: hello(), blob: None }])).await.err(),
        client.stream::<_, ()>("Circuit", stream::iter([CircuitCall { hello: hello(), part: None }])).await.err(),
    ];
    for refusal in refusals.map(Option::unwrap) {
        assert!(refusal.code() == Code::PermissionDenied && refusal.message().contains(CALLERS), "{refusal}");
    }
}

#[tokio::test]
async fn a_node_that_never_answers_for_its_region_is_served_also_with_a_renewed_key() {
    let authority = Authority::new();
    let (eu, us) = production(&authority).await;
    let setup = calling(&authority, "us-2", &eu);
    let second = us.join(&setup.with(&[])).await;
    is_federated(&second, 1).await;
    let keys = || other_cluster(&eu).report.map(|report| report.keys.clone());
    let before = keys();
    setup.files.write_certified(&authority.certify_until(&["us-2"], 2199));
    until("us vouches for the new key", || keys() != before).await;
    backlog_crosses(eu.public, second.public).await;
}

#[tokio::test]
async fn the_setting_allows_callers_that_are_not_dialled() {
    let authority = Authority::new();
    for (allowed, allows_all) in [("other, partner-1", false), ("*", true)] {
        let setup = Setup::new(&authority, "eu-1", free_address(), free_address());
        let eu = TestNode::start(&setup.with(&[(CALLERS, allowed), NO_CATCH_UP])).await;
        let caller = async |name: &str| TestNode::start(&calling(&authority, name, &eu).with(&[NO_CATCH_UP])).await;
        is_federated(&caller("partner-1").await, 1).await;
        let staging = caller("staging-1").await;
        if allows_all { is_federated(&staging, 1).await } else { is_refused(&staging).await }
    }
}

#[tokio::test]
#[ignore = "needs the last release"]
async fn all_nodes_of_a_released_region_are_served_but_no_namesake() {
    let (authority, [a, b]) = (Authority::new(), [free_address(), free_address()]);
    let cluster = ("RELAY_CLUSTER_ID", "production");
    let first =
        Process::start_binary(&released(), &Setup::new(&authority, "us-1", b, a).with(&[cluster, SECRET])).await;
    let eu = Setup::new(&authority, "eu-1", a, b).start().await;
    let (setup, seed) = (calling(&authority, "us-2", &eu), first.gossip.to_string());
    let second = Process::start_binary(&released(), &setup.with(&[cluster, ("RELAY_CLUSTER_SEEDS", &seed)])).await;
    federation_link_is(second.public, &url(a), true).await;
    backlog_crosses(eu.public, second.public).await;
    is_refused(&TestNode::start(&calling(&authority, "us-copy", &eu).with(&[cluster])).await).await;
}

#[tokio::test]
async fn an_empty_list_admits_no_certificate() {
    let authority = Authority::new();
    let eu = TestNode::start(&Setup::new(&authority, "eu-1", free_address(), free_address()).with(&[NO_PEERS])).await;
    is_refused(&calling(&authority, "staging-1", &eu).start().await).await;
}

/// The settings of a region with the secret, which serves only the region that it calls.
fn with_secret<'a>(region: &'a str, own: &'a str, peer: &'a str) -> Vec<(&'a str, &'a str)> {
    [federation_settings(region, own, peer), vec![FEDERATION_SECRET, ONLY_LISTED]].concat()
}

/// The federation addresses and URLs of two regions.
fn two_addresses() -> [(String, String); 2] {
    [free_address(), free_address()].map(|address| (address.to_string(), url(address)))
}

#[tokio::test]
async fn the_secret_admits_neither_a_copy_of_a_listed_region_nor_a_region_that_was_removed() {
    let [(a, to_eu), (b, to_us)] = two_addresses();
    let (eu, us) = (with_secret("eu", &a, &to_us), with_secret("us", &b, &to_eu));
    let (eu, us) = tokio::join!(TestNode::start(&eu), TestNode::start(&us));
    let second = us.join(&with_secret("us", "127.0.0.1:0", &to_eu)).await;
    tokio::join!(is_federated(&eu, 1), is_federated(&us, 1), is_federated(&second, 1));
    backlog_crosses(eu.public, second.public).await;

    let cluster = other_cluster(&eu).cluster_id;
    let copy = TestNode::named("copy", &cluster, "", &with_secret("us", "127.0.0.1:0", &to_eu)).await;
    is_refused(&copy).await;
    let detail = listed(&eu, Kind::FederationRefused).await.detail;
    assert!(detail.contains(&format!(r#""us" to {CALLERS}"#)), "{detail}");

    assert!(eu.node().federation.as_ref().unwrap().remove(&PeerUrl::parse(&to_us).unwrap()).await);
    tokio::join!(is_refused(&us), is_refused(&second));
}

#[tokio::test]
async fn without_certificates_the_setting_names_regions_and_no_call_of_another_is_served() {
    let eu =
        TestNode::start(&[federation_settings("eu", "127.0.0.1:0", ""), vec![(CALLERS, "partner")]].concat()).await;
    let client = FakeClient::connect(&eu).await;
    let hello = |region: &str| Some(Hello { region: region.to_owned(), ..hello_of("relay") });
    client.link_with(Batch { hello: hello("partner"), frames: Vec::new() }).await.unwrap();
    let hello = || hello("staging");
    let refusals = [
        client.link_with(Batch { hello: hello(), frames: Vec::new() }).await.err(),
        client.pull(PullRequest { hello: hello(), ..PullRequest::default() }).await.err(),
        client.stream::<_, ()>("Offload", stream::iter([OffloadPart { hello: hello(), blob: None }])).await.err(),
        client.stream::<_, ()>("Circuit", stream::iter([CircuitCall { hello: hello(), part: None }])).await.err(),
    ];
    assert_eq!(refusals.map(|refusal| refusal.unwrap().code()), [Code::PermissionDenied; 4]);
}

#[tokio::test]
async fn the_links_of_a_secondary_secret_end_with_its_file() {
    const NEW: &str = "the secret that replaces the old one";
    let ([(a, to_eu), (b, to_us)], file) = (two_addresses(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, FEDERATION_SECRET.1).unwrap();
    let ahead =
        vec![(FEDERATION_SECRET.0, NEW), ("RELAY_FEDERATION_SECONDARY_SECRET_FILE", file.path().to_str().unwrap())];
    let eu = TestNode::start(&[with_secret("eu", &a, &to_us), ahead].concat()).await;
    let behind = vec![("RELAY_FEDERATION_SECONDARY_SECRET", NEW)];
    let us = TestNode::start(&[with_secret("us", &b, &to_eu), behind].concat()).await;
    tokio::join!(is_federated(&eu, 1), is_federated(&us, 1));
    drop(file);
    for node in [&eu, &us] {
        let knows_why = || other_cluster(node).last_error.is_some_and(|error| error.contains("withdrawn"));
        until("the link has ended", || knows_why() && !other_cluster(node).up).await;
    }
}

#[tokio::test]
async fn a_region_that_has_restarted_is_served_before_it_can_be_reached() {
    let [(a, to_eu), (b, _)] = two_addresses();
    let balancer = TcpProxy::start(&[b.parse().unwrap()]).await;
    let eu = TestNode::start(&with_secret("eu", &a, &balancer.url())).await;
    let settings = [with_secret("us", &b, &to_eu), vec![("RELAY_FEDERATION_RELAY_ID", "us-1")]].concat();
    let us = TestNode::named("first", "restarting", "", &settings).await;
    tokio::join!(is_federated(&eu, 1), is_federated(&us, 1));
    balancer.forward_to(&[]);
    us.stop().await;
    is_federated(&TestNode::named("second", "restarting", "", &settings).await, 1).await;
}

#[tokio::test]
#[ignore = "needs the last release"]
async fn regions_with_a_secret_are_rolled_up_and_back_one_after_the_other() {
    let ([(a, to_eu), (b, to_us)], released) = (two_addresses(), released());
    let settings = [with_secret("eu", &a, &to_us), with_secret("us", &b, &to_eu)];
    let start = async |region: usize, binary: &str| Process::start_binary(binary, &settings[region]).await;
    let mut regions = <[_; 2]>::from(tokio::join!(start(0, &released), start(1, &released)));
    for (step, (region, binary)) in [(0, CURRENT), (1, CURRENT), (0, &released)].into_iter().enumerate() {
        regions[region].sigterm();
        assert!(regions[region].ended().await.success());
        regions[region] = start(region, binary).await;
        federation_link_is(regions[0].public, &to_us, true).await;
        federation_link_is(regions[1].public, &to_eu, true).await;
        for (from, to) in [(0, 1), (1, 0)] {
            let recipient = format!("{:064}", 2 * step + from);
            TestMailbox::plain(regions[from].public, &id('a')).await.store("m", &recipient, b"x").await;
            // A receipt could reach the sender's next connection before its `Stored`.
            TestMailbox::quiet(regions[to].public, &recipient).await.expect_blob(b"x").await;
        }
    }
}
