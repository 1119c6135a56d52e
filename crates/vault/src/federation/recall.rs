//! Recalls the requests of a link between clusters that is about to end, because the node at either end drains.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::frames;
use crate::service::Parts;
use crate::vaults::Vaults;
use waystation_cluster::federation_api::Caller;
use waystation_cluster::proto::{Done, Find, frame::Body, reply};
use waystation_cluster::remote::Remote;
use waystation_domain::ids::{RequestId, VaultId};
use waystation_wire::dcp::envelope::RecordId;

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
        let mut requests = Vec::new();
        for vault in &names {
            let found = self.vaults.with_known(vault.as_str(), |state, _| state.requests_of(&from));
            requests.extend(found.into_iter().flatten().map(|(request, id)| (vault.clone(), request, id)));
        }
        let vaults = self.vaults.clone();
        self.context.spawn(async move {
            join_all(requests.iter().map(|(vault, request, id)| vaults.give_back(&from, vault, request, *id))).await;
            for vault in names {
                vaults.with_known(vault.as_str(), |state, context| state.handle_node_lost(&from, context));
            }
            vaults.context.federation.reply(caller, ask, reply::Body::Done(Done::default()));
        });
    }
}

impl Vaults {
    /// Fetches the tickets of a request from its home, and returns them to `caller`. The vault may move meanwhile, above
    /// all if this node drains, so the request is given back only while it is at the node that was asked last.
    async fn give_back(self: &Arc<Self>, caller: &Remote, vault: &VaultId, request: &RequestId, id: RecordId) {
        let deadline = Instant::now() + HOME_TIMEOUT;
        let mut asked = None;
        loop {
            let home = self.with_known(vault.as_str(), |state, context| {
                let home = state.sent_on_for(caller, request, id);
                let home = home.filter(|home| Some(home) != asked.as_ref() && Instant::now() < deadline);
                if home.is_none() {
                    state.handle_recall(caller, request, id, context);
                }
                home
            });
            let Some(home) = home.flatten() else { return };
            let recall = Body::Find(Find { recall: true, ..frames::find(vault, request, id) });
            let left = deadline.saturating_duration_since(Instant::now());
            // A home that does not reply keeps the tickets, as if the link had broken.
            let _ = self.context.cluster.links.ask(&home, recall, left).await;
            asked = Some(home);
        }
    }
}
