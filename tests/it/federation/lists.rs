//! Lists of federated clusters as operators really write them: identical in every region, with two URLs for one region,
//! or with a region missing.

use waystation::config::PeerUrl;
use waystation::federation::{Federation, Role};
use waystation::observe::problems::Kind;

use crate::support::application::{Application, handshake};
use crate::support::federation::{federation_settings, is_federated, other_cluster};
use crate::support::problems::{ends, listed};
use crate::support::{TcpProxy, TestNode, free_address, get, id, until};

async fn region(name: &str, peers: &str) -> TestNode {
    TestNode::start(&federation_settings(name, "127.0.0.1:0", peers)).await
}

fn federation(node: &TestNode) -> &Federation {
    node.node().federation.as_ref().unwrap()
}

fn url(node: &TestNode) -> String {
    format!("http://{}", node.node().federated.unwrap())
}

fn add(node: &TestNode, url: &str) {
    federation(node).add(&PeerUrl::parse(url).unwrap()).unwrap();
}

async fn has_role(node: &TestNode, is_wanted: fn(&Role) -> bool) {
    until("a URL has its role", || federation(node).clusters().iter().any(|entry| is_wanted(&entry.role))).await;
}

async fn backlog(node: &TestNode) -> (usize, String) {
    let (blobs, end) = Application::open(node.public, handshake(&id('b'))).await.backlog().await;
    (blobs.len(), end)
}

#[tokio::test]
async fn the_same_list_works_on_all_nodes_of_all_regions() {
    let [a, b] = [(); 2].map(|()| free_address().to_string());
    let list = format!("http://{a},http://{b}");
    let eu = TestNode::start(&federation_settings("eu", &a, &list)).await;
    let mut nodes = vec![eu.join(&federation_settings("eu", "127.0.0.1:0", &list)).await, eu];
    for node in &nodes {
        has_role(node, |role| *role == Role::Own).await;
    }
    nodes.push(TestNode::start(&federation_settings("us", &b, &list)).await);
    for node in &nodes {
        has_role(node, |role| *role == Role::Own).await;
        is_federated(node, 1).await;
        assert_eq!(backlog(node).await, (0, "complete".to_owned()));
        until("no link is down", || !node.node().metrics.problems.has(Kind::FederationDown)).await;
        let metrics = get(node.public, "/metrics?format=prometheus").await.text;
        assert_eq!(metrics.matches("waystation_federation_up{").count(), 1);
    }
}

#[tokio::test]
async fn a_region_that_cannot_reach_its_own_url_learns_from_another_who_answers_there() {
    let eu = region("eu", "").await;
    let to_eu = TcpProxy::start(&[eu.node().federated.unwrap()]).await;
    let us = region("us", &to_eu.url()).await;
    is_federated(&us, 1).await;
    to_eu.forward_to(&[]);
    add(&eu, &to_eu.url());
    add(&eu, &url(&us));
    has_role(&eu, |role| *role == Role::Own).await;
    assert_eq!(backlog(&eu).await, (0, "complete".to_owned()));
}

#[tokio::test]
async fn two_urls_of_one_region_deliver_each_blob_once_and_stand_in_for_each_other() {
    let us = TestNode::cluster(2, &federation_settings("us", "127.0.0.1:0", "")).await;
    let first = TcpProxy::start(&[us[0].node().federated.unwrap()]).await;
    let eu = region("eu", &first.url()).await;
    is_federated(&eu, 1).await;
    add(&eu, &url(&us[1]));
    has_role(&eu, |role| matches!(role, Role::Standby(_))).await;
    let mut sender = Application::idle(us[0].public, handshake(&id('a'))).await;
    for number in 0..100 {
        sender.store(&number.to_string(), &id('b'), &[number]).await;
    }
    let mut recipient = Application::open(eu.public, handshake(&id('b'))).await;
    assert_eq!(recipient.backlog().await, ((0..100).map(|number| vec![number]).collect(), "complete".to_owned()));

    first.disconnect();
    Application::idle(us[0].public, handshake(&id('c'))).await.store("later", &id('b'), b"later").await;
    recipient.expect_blob(b"later").await;

    assert!(federation(&eu).remove(&PeerUrl::parse(&first.url()).unwrap()).await);
    is_federated(&eu, 1).await;
    assert_eq!(other_cluster(&eu).url, url(&us[1]));
    assert_eq!(backlog(&eu).await, (101, "complete".to_owned()));
}

#[tokio::test]
async fn two_clusters_with_equal_names_are_not_taken_for_one() {
    let settings = federation_settings("us", "127.0.0.1:0", "");
    let one = TestNode::named("relay-0", "namesakes", "", &settings).await;
    let other = TestNode::named("relay-0", "namesakes", "", &settings).await;
    is_federated(&region("eu", &format!("{},{}", url(&one), url(&other))).await, 2).await;
}

#[tokio::test]
async fn a_region_that_only_another_one_lists_is_a_problem_and_makes_backlogs_incomplete() {
    let us = region("us", "").await;
    let eu = region("eu", &url(&us)).await;
    let ap = region("ap", &url(&eu)).await;
    Application::idle(us.public, handshake(&id('a'))).await.store("m", &id('b'), b"x").await;
    let problem = listed(&ap, Kind::FederationLinkMissing).await;
    assert!(problem.subject.ends_with("/us") && problem.detail.contains(&url(&us)), "{problem:?}");
    assert_eq!(backlog(&ap).await, (0, "unavailable".to_owned()));
    add(&ap, &url(&us));
    is_federated(&ap, 2).await;
    ends(&ap, Kind::FederationLinkMissing).await;
    assert_eq!(backlog(&ap).await, (1, "complete".to_owned()));
}
