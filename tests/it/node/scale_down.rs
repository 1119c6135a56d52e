//! A stopping node asks Kubernetes whether it is being removed. `make kubernetes` tries the same with real pods.

use crate::support::cluster::{SECRET, live_nodes_are};
use crate::support::federation::{federation_link_is, federation_settings};
use crate::support::https_server::HttpsServer;
use crate::support::offload::blobs;
use crate::support::process::OWN_SEED;
use crate::support::process::Process;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::{TestMailbox, TestNode, free_address, id, until};

const REMOVED: (u16, &str) = (200, r#"{"spec": {"replicas": 1}}"#);
const RESTARTED: (u16, &str) = (200, r#"{"spec": {"replicas": 3}}"#);
const BUSY: (u16, &str) = (429, "{}");

/// The pod `relay-2`, and the API server that it asks.
struct Pod {
    process: Process,
    api: HttpsServer,
    _account: TlsFiles,
}

impl Pod {
    /// Starts the pod, and stores a blob at it.
    async fn start(settings: &[(&str, &str)]) -> Self {
        let authority = Authority::new();
        let api = HttpsServer::start(&authority, "127.0.0.1").await;
        let account = TlsFiles::new(&authority, &["relay"]);
        for (name, text) in [("ca.crt", &*authority.pem()), ("token", "t0ken\n"), ("namespace", "chat")] {
            account.write(name, text);
        }
        let (folder, port) = (account.path(""), api.address.port().to_string());
        let own = [
            ("RELAY_NODE_ID", "relay-2"),
            ("RELAY_KUBERNETES_ACCOUNT_DIR", &folder),
            ("KUBERNETES_SERVICE_HOST", "127.0.0.1"),
            ("KUBERNETES_SERVICE_PORT", &port),
        ];
        let process = Process::start(&[&own, settings].concat()).await;
        TestMailbox::quiet(process.public, &id('a')).await.store("m", &id('b'), b"x").await;
        Self { process, api, _account: account }
    }

    /// Gives these answers in turn, and repeats the last until the pod has ended.
    async fn answer_until_it_ends(mut self, answers: &[(u16, &'static str)]) {
        let answering = async {
            for (status, answer) in answers.iter().chain(answers.last().into_iter().cycle()) {
                let call = self.api.next().await;
                assert_eq!(call.head.uri, "/apis/apps/v1/namespaces/chat/statefulsets/relay/scale");
                assert_eq!(call.head.headers["authorization"], "Bearer t0ken");
                call.answer(*status, &[], *answer);
            }
        };
        tokio::select! {
            status = self.process.ended() => assert!(status.success()),
            () = answering => unreachable!(),
        }
    }
}

/// Whether the pod hands its blob to the first pod after these answers of the API server.
async fn evacuates(is_ephemeral: &str, answers: &[(u16, &'static str)]) -> bool {
    let cluster = uuid::Uuid::new_v4().to_string();
    let other = TestNode::named("relay-0", &cluster, "", &[SECRET]).await;
    let pod = Pod::start(&[
        ("RELAY_CLUSTER_ID", &cluster),
        ("RELAY_CLUSTER_SEEDS", &other.gossip().to_string()),
        ("RELAY_KUBERNETES_EPHEMERAL", is_ephemeral),
    ])
    .await;
    live_nodes_are([pod.process.public, other.public], 2).await;
    pod.process.sigterm();
    pod.answer_until_it_ends(answers).await;
    blobs(&other) == 1
}

#[tokio::test]
async fn only_a_pod_that_is_removed_while_others_stay_evacuates() {
    assert!(evacuates("false", &[REMOVED]).await);
    assert!(!evacuates("false", &[RESTARTED]).await);
    assert!(!evacuates("false", &[(200, r#"{"spec": {}}"#)]).await);
}

#[tokio::test]
async fn a_pod_asks_again_after_an_error() {
    assert!(evacuates("false", &[BUSY, REMOVED]).await);
    assert!(!evacuates("true", &[BUSY, RESTARTED]).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn without_an_answer_only_a_pod_without_a_claim_evacuates() {
    let both = tokio::join!(evacuates("false", &[(403, "{}")]), evacuates("true", &[(503, "no healthy upstream")]));
    assert_eq!(both, (false, true));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_removed_pod_waits_for_one_that_stays_and_sends_nothing_abroad() {
    let (cluster, address) = (uuid::Uuid::new_v4().to_string(), free_address().to_string());
    let (federated, url) = (("RELAY_FEDERATION_ENABLED", "true"), format!("http://{address}"));
    let abroad = TestNode::start(&federation_settings("us", &address, "")).await;
    let region = [federated, ("RELAY_FEDERATION_ADDR", "127.0.0.1:0"), ("RELAY_FEDERATION_PEERS", &url), SECRET];
    let mut pod = Pod::start(&[&region[..], &[("RELAY_CLUSTER_ID", &cluster), OWN_SEED]].concat()).await;
    federation_link_is(pod.process.public, &url, true).await;
    pod.process.sigterm();
    pod.api.next().await.answer(REMOVED.0, &[], REMOVED.1);
    // The second question follows an attempt that has found no node.
    until("the pod asks again", || !pod.api.is_idle()).await;
    let seed = pod.process.gossip.to_string();
    let returning = TestNode::named("relay-0", &cluster, &seed, &region);
    let (first, ()) = tokio::join!(returning, pod.answer_until_it_ends(&[REMOVED]));
    assert_eq!((blobs(&first), blobs(&abroad)), (1, 0));
}
