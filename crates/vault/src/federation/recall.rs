//! Recalls the requests of a link between clusters that is about to end, because the node at either end drains.

use std::time::Duration;

use futures::future::join_all;

use crate::frames;
use crate::service::Parts;
use waystation_cluster::federation_api::Caller;
use waystation_cluster::proto::{Done, Find, frame::Body, reply};
use waystation_cluster::remote::Remote;

use super::Federation;

/// How long the homes of vaults may take to return tickets. The caller waits twice as long.
const HOME_TIMEOUT: Duration = Duration::from_secs(1);

impl Federation {
    /// Has the federated clusters return the unused tickets of this node's requests.
    pub async fn recall_requests(&self, timeout: Duration) {
        let Some(client) = self.cluster.federation.client.get() else { return };
        let recall = Body::Find(Find { recall: true, ..Find::default() });
        let asked = client.linked_clusters().into_iter().map(|name| client.ask(&name, None, recall.clone(), timeout));
        // Tickets that do not come back stay with their request, which its next origin finds if the vault stays too.
        let _ = tokio::time::timeout(timeout, join_all(asked)).await;
    }
}

impl Parts {
    /// Returns the unused tickets of a caller's requests, from whichever node has them, and then replies.
    pub(super) fn receive_recall(&self, caller: Caller, ask: u64) {
        let from = Remote::Caller(caller);
        let names = self.context.federation.callers.lock().disconnected(caller);
        let mut recalls = Vec::new();
        for vault in &names {
            let requests = self.vaults.with_known(vault.as_str(), |state, _| state.requests_of(&from));
            for (request, id, home) in requests.unwrap_or_default() {
                let vaults = self.vaults.clone();
                let vault = vault.clone();
                let from = from.clone();
                recalls.push(async move {
                    if let Some(home) = home {
                        let recall = Body::Find(Find { recall: true, ..frames::find(&vault, &request, id) });
                        // A home that does not reply keeps the tickets, as if the link had broken.
                        let _ = vaults.context.cluster.links.ask(&home, recall, HOME_TIMEOUT).await;
                    }
                    vaults
                        .with_known(vault.as_str(), |state, context| state.handle_recall(&from, &request, id, context));
                });
            }
        }
        let vaults = self.vaults.clone();
        self.context.spawn(async move {
            join_all(recalls).await;
            for vault in names {
                vaults.with_known(vault.as_str(), |state, context| state.handle_node_lost(&from, context));
            }
            vaults.context.federation.reply(caller, ask, reply::Body::Done(Done::default()));
        });
    }
}
