//! Evacuates a node whose StatefulSet was scaled down, whichever tool did that.
//!
//! A pod gets the same signal for a restart as for its removal, so the node asks the API server which it is. A mounted
//! file could not tell it, because the kubelet does not update the volumes of a pod that is terminating.
//!
//! Without an answer, the node just stops: its claim keeps the blobs, and the other nodes report a real removal as a
//! loss. A pod without a claim would lose its blobs in either case, so it hands them to the nodes that are in service.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Node;
use crate::kubernetes::ApiServer;
use waystation_config::{Config, StorageBackend};
use waystation_runtime::drain_state::{DrainOptions, Phase};

/// Named as the initiator of the drain.
const SCALE_DOWN: &str = "a scale-down";

/// How long the node tries to get an answer, and the pause between its calls.
const ASK_TIMEOUT: Duration = Duration::from_secs(8);
const ASK_PAUSE: Duration = Duration::from_secs(1);

/// If the stopping node will not come back, evacuates it until that is complete or its time is over.
pub(super) async fn evacuate_if_removed(node: &Node, config: &Config) {
    let Some(account) = &config.kubernetes.account_dir else { return };
    let pod = node.cluster.me.node.to_string();
    let Some((set, Ok(index @ 1..))) = pod.rsplit_once('-').map(|(set, index)| (set, index.parse::<u64>())) else {
        return;
    };
    let options = DrainOptions { evacuate: true, stay: true };
    let is_ephemeral = config.kubernetes.is_ephemeral || config.storage == StorageBackend::Memory;
    let attempts = async {
        let (mut progress, mut replicas) = (node.drain.watch(), None);
        // An attempt ends when nobody accepts the rest. Others may restart or make room, and recipients still read.
        while !node.drain.now().is_evacuated {
            replicas = ask_for_replicas(set, account, config).await.or(replicas);
            // Without any pod that stays, the release is being stopped or uninstalled.
            let staying = match replicas {
                Some(replicas) => (1..=index).contains(&replicas).then_some(replicas),
                None => (is_ephemeral && node.cluster.nodes().others().any(|other| !other.info.draining)).then_some(1),
            };
            tracing::info!(
                replicas,
                evacuates = staying.is_some(),
                "asked Kubernetes whether this node is being removed"
            );
            let Some(staying) = staying else { break };
            node.mailbox.staying_nodes().store(staying, Ordering::Relaxed);
            if node.drain.begin(SCALE_DOWN, node.drain_timeout, true, options).is_err() {
                break;
            }
            drop(progress.wait_for(|now| now.is_evacuated || now.settled || now.phase != Phase::Draining).await);
        }
    };
    // The drain that follows logs what is left, and the other nodes report it as a problem.
    drop(tokio::time::timeout(config.kubernetes.evacuation_timeout, attempts).await);
}

/// Returns the number of pods that a StatefulSet is to have, or `None` if Kubernetes does not tell it in time.
async fn ask_for_replicas(set: &str, account: &Path, config: &Config) -> Option<u64> {
    let mut cause = String::new();
    let calls = async {
        loop {
            match async { ApiServer::new(account, &config.sources.environment)?.replicas(set).await }.await {
                Ok(replicas) => return replicas,
                Err(error) => cause = format!("{error:#}"),
            }
            tokio::time::sleep(ASK_PAUSE).await;
        }
    };
    let replicas = tokio::time::timeout(ASK_TIMEOUT, calls).await.ok();
    if replicas.is_none() {
        tracing::warn!(error = cause, "cannot tell whether this node is being removed");
    }
    replicas
}
