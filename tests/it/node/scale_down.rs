//! A stopping node asks Kubernetes whether it is being removed. `make kubernetes` tries the same with real pods.

use crate::support::cluster::live_nodes_are;
use crate::support::https_server::HttpsServer;
use crate::support::offload::blobs;
use crate::support::process::Process;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::{TestMailbox, TestNode, id};

/// Starts the pod `relay-2` beside this node, stores a blob at it, and tells it to stop.
async fn stopping_pod(other: &TestNode, cluster: &str) -> (Process, HttpsServer, TlsFiles) {
    let authority = Authority::new();
    let (api, account) = (HttpsServer::start(&authority, "127.0.0.1").await, TlsFiles::new(&authority, &["relay"]));
    for (name, text) in [("ca.crt", &*authority.pem()), ("token", "t0ken\n"), ("namespace", "chat")] {
        account.write(name, text);
    }
    let pod = Process::start(&[
        ("RELAY_NODE_ID", "relay-2"),
        ("RELAY_CLUSTER_ID", cluster),
        ("RELAY_CLUSTER_SEEDS", &other.gossip().to_string()),
        ("RELAY_KUBERNETES_ACCOUNT_DIR", &account.path("")),
        ("KUBERNETES_SERVICE_HOST", "127.0.0.1"),
        ("KUBERNETES_SERVICE_PORT", &api.address.port().to_string()),
    ])
    .await;
    live_nodes_are([pod.public, other.public], 2).await;
    TestMailbox::quiet(pod.public, &id('a')).await.store("m", &id('b'), b"x").await;
    pod.sigterm();
    (pod, api, account)
}

/// Whether the pod hands its blob to the node `other` after this answer of the API server.
async fn evacuates(other: &str, status: u16, answer: &'static str) -> bool {
    let cluster = uuid::Uuid::new_v4().to_string();
    let other = TestNode::named(other, &cluster, "", &[]).await;
    let (mut pod, mut api, _account) = stopping_pod(&other, &cluster).await;
    let call = api.next().await;
    assert_eq!(call.head.uri, "/apis/apps/v1/namespaces/chat/statefulsets/relay/scale");
    assert_eq!(call.head.headers["authorization"], "Bearer t0ken");
    call.answer(status, &[], answer);
    assert!(pod.ended().await.success());
    blobs(&other) == 1
}

#[tokio::test]
async fn only_a_pod_that_is_removed_while_others_stay_evacuates() {
    assert!(evacuates("relay-0", 200, r#"{"spec": {"replicas": 2}}"#).await);
    assert!(!evacuates("relay-0", 200, r#"{"spec": {"replicas": 3}}"#).await);
    assert!(!evacuates("relay-0", 200, r#"{"spec": {}}"#).await);
}

#[tokio::test]
async fn a_pod_that_cannot_tell_evacuates_unless_the_first_pod_has_gone() {
    assert!(evacuates("relay-0", 503, "no healthy upstream").await);
    assert!(!evacuates("relay-1", 403, "{}").await);
}
