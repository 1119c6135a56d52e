//! Evacuates a node whose StatefulSet was scaled down, whichever tool did that.
//!
//! A pod gets the same signal for a restart as for its removal, so the node asks the API server which it is. A mounted
//! file could not tell it, because the kubelet does not update the volumes of a pod that is terminating.

use std::path::Path;
use std::time::Duration;

use super::Node;
use crate::kubernetes::ApiServer;
use waystation_config::Config;
use waystation_runtime::drain_state::{DrainOptions, Phase};

/// Named as the initiator of the drain.
const SCALE_DOWN: &str = "a scale-down";

/// Time in which the first pod announces its drain if all pods were told to stop together.
const STOP_MARGIN: Duration = Duration::from_secs(3);

/// If the stopping node will not come back, evacuates it until that is complete or its time is over.
pub(super) async fn evacuate_if_removed(node: &Node, config: &Config) {
    let Some(account) = &config.kubernetes.account_dir else { return };
    let options = DrainOptions { evacuate: true, stay: true };
    let attempts = async {
        let mut progress = node.drain.watch();
        // An attempt ends when nobody accepts the rest. Others may restart or make room, and recipients still read.
        while !node.drain.now().is_evacuated
            && is_removed(node, account, config).await
            && node.drain.begin(SCALE_DOWN, node.drain_timeout, true, options).is_ok()
        {
            drop(progress.wait_for(|now| now.is_evacuated || now.settled || now.phase != Phase::Draining).await);
        }
    };
    // The drain that follows logs what is left, and the other nodes report it as a problem.
    drop(tokio::time::timeout(config.kubernetes.evacuation_timeout, attempts).await);
}

/// Whether other pods stay and this one does not.
async fn is_removed(node: &Node, account: &Path, config: &Config) -> bool {
    let pod = node.cluster.me.node.to_string();
    let Some((set, Ok(index @ 1..))) = pod.rsplit_once('-').map(|(set, index)| (set, index.parse::<u64>())) else {
        return false;
    };
    match async { ApiServer::new(account, &config.sources.environment)?.replicas(set).await }.await {
        Ok(replicas) => {
            let evacuates = (1..=index).contains(&replicas);
            tracing::info!(replicas, evacuates, "asked Kubernetes whether this node is being removed");
            evacuates
        }
        // A needless evacuation only costs time. But if the first pod stops too, the release is being uninstalled.
        Err(error) => {
            tokio::time::sleep(STOP_MARGIN).await;
            let (view, first) = (node.cluster.nodes(), format!("{set}-0"));
            let evacuates = view.members.values().any(|pod| pod.run.node.to_string() == first && !pod.info.draining);
            tracing::warn!(error = format!("{error:#}"), evacuates, "cannot tell whether this node is being removed");
            evacuates
        }
    }
}
