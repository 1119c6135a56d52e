//! An operator sees the problems of other regions, and the settings on which the regions disagree.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use waystation::admin::proto::{ListPeersRequest, Peer};
use waystation::crypto::noise::StaticKey;
use waystation::observe::problems::Kind;

use crate::support::admin::{admin, printed};
use crate::support::federation::{federated_clusters, other_cluster, two_clusters};
use crate::support::{TestNode, as_settings, until, until_async};

async fn peer(node: &TestNode) -> Peer {
    until("the other region has reported", || other_cluster(node).report.is_some()).await;
    admin(node).await.list_peers(ListPeersRequest {}).await.unwrap().into_inner().peers.remove(0)
}

fn keys(seed: u8) -> [(&'static str, String); 4] {
    [
        ("RELAY_AUTH_SECRET", format!("secret number {seed} for the tokens of clients")),
        ("RELAY_NOISE_STATIC_KEY", URL_SAFE_NO_PAD.encode(StaticKey::from_private([seed; 32]).unwrap().to_bytes())),
        ("RELAY_WEB_PUSH_KEY", URL_SAFE_NO_PAD.encode([seed; 32])),
        ("RELAY_TURN_SECRET", format!("secret number {seed} for TURN")),
    ]
}

#[tokio::test]
async fn the_problems_of_any_node_of_another_region_are_shown_while_they_last() {
    let regions = federated_clusters(&[1, 2], &[]).await;
    let (eu, problems) = (&regions[0][0], &regions[1][1].node().metrics.problems);
    problems.raise(Kind::CertificateOrderFailed, "us.example", "the order has failed");
    let is_shown = async || peer(eu).await.problems.iter().any(|one| one.kind == Kind::CertificateOrderFailed.name());
    until_async("the problem is shown", async || is_shown().await).await;
    let text = printed(eu.node().admin, &["peers"]).await;
    assert!(
        text.contains("region region-1:") && text.contains("problem certificate_order_failed: the order"),
        "{text}"
    );
    assert!(text.contains("warning: RELAY_NOISE_STATIC_KEY differs"), "{text}");
    problems.clear(Kind::CertificateOrderFailed, "us.example");
    until_async("the problem is gone", async || !is_shown().await).await;
}

#[tokio::test]
async fn each_key_that_differs_has_a_warning_and_equal_keys_have_none() {
    let common = [("RELAY_WEB_PUSH_CONTACT", "mailto:operator@relay.example"), ("RELAY_TURN_PUBLIC_HOST", "127.0.0.1")];
    let (own, other) = (keys(1), keys(2));
    let (eu, _us) = two_clusters(&common, [&as_settings(&own), &as_settings(&own)]).await;
    assert_eq!(peer(&eu).await.warnings, Vec::<String>::new());
    let (eu, _us) = two_clusters(&common, [&as_settings(&own), &as_settings(&other)]).await;
    let warnings = peer(&eu).await.warnings;
    let settings: Vec<_> = warnings.iter().filter_map(|warning| warning.split(' ').next()).collect();
    assert_eq!(settings, own.map(|(setting, _)| setting));
}

#[tokio::test]
async fn both_regions_warn_if_only_one_asks_for_tokens() {
    let (eu, us) = two_clusters(&[], [&as_settings(&keys(1)[..1]), &[("RELAY_AUTH_SERVICES", "none")]]).await;
    for (node, expected) in [(&eu, "token here but not there"), (&us, "token there but not here")] {
        let warnings = peer(node).await.warnings;
        assert_eq!(warnings.iter().filter(|warning| warning.contains(expected)).count(), 2, "{warnings:?}");
    }
}
