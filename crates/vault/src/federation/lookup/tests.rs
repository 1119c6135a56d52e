//! Tests of how long a node remembers that a federated cluster does not have a vault.

use std::time::Duration;

use super::*;
use crate::service::VaultService;
use waystation_cluster::federation_api::FederationHandler;
use waystation_cluster::negative_cache::TTL;

const VAULT: &str = "vault_demo01";

/// A service that has just learned that the returned cluster does not have the vault.
fn refused() -> (VaultService, ClusterName) {
    let (service, cluster) = (VaultService::alone(), ClusterName("eu".into()));
    service.parts.context.federation.cache_absence(&VAULT.into(), &cluster);
    assert!(is_absent(&service, &cluster));
    (service, cluster)
}

fn is_absent(service: &VaultService, cluster: &ClusterName) -> bool {
    service.parts.context.federation.absent_vaults.lock().contains(&VAULT.into(), cluster, time::monotonic())
}

#[tokio::test(start_paused = true)]
async fn an_absence_is_remembered_until_it_expires() {
    let (service, cluster) = refused();
    let moment = Duration::from_millis(1);
    tokio::time::advance(TTL - moment).await;
    assert!(is_absent(&service, &cluster));
    tokio::time::advance(moment).await;
    assert!(!is_absent(&service, &cluster));
}

#[tokio::test(start_paused = true)]
async fn an_announcement_ends_an_absence_at_once() {
    let (service, cluster) = refused();
    let principal = Some(convert::principal(&Principal::vault(VAULT)));
    let announce = proto::Announce { principal, ..proto::Announce::default() };
    service.parts.cluster_frame(&cluster, None, Body::Announce(announce));
    assert!(!is_absent(&service, &cluster));
}

#[tokio::test(start_paused = true)]
async fn a_caller_whose_request_was_refused_is_noted_for_the_announcement() {
    let (service, caller) = (VaultService::alone(), Caller(1));
    let federation = &service.parts.context.federation;
    let refusal = proto::Refused { vault_id: VAULT.to_owned(), ..proto::Refused::default() };
    // The frame itself has no link to take.
    federation.send_outcome(caller, Body::Refused(refusal)).unwrap_err();
    assert_eq!(federation.callers.lock().take_watchers(&VAULT.into())[..], [caller]);
}
