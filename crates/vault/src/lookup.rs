//! Looks up vaults and kept answers on the other nodes and in other clusters: for the state machines, and for pairing.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_cluster::claims::ClaimError;
use waystation_cluster::index::Topic;
use waystation_cluster::presence::Located;
use waystation_cluster::proto::{Done, Find, Notify, frame::Body};
use waystation_cluster::remote::Remote;
use waystation_domain::ids::{NodeRun, RequestId, VaultId};
use waystation_domain::principal::{Liveness, Principal};
use waystation_platform::time;
use waystation_wire::dcp::claim::Claim;
use waystation_wire::dcp::envelope::RecordId;
use waystation_wire::dcp::frame;
use waystation_wire::dcp::stored_claim::SentTo;

use super::frames;
use super::pairing::{Decision, ForwardResult, VaultLookup};
use super::state::LookupResult;
use super::vaults::Vaults;

/// How long other nodes may take to say whether they have an answer.
pub const FIND_TIMEOUT: Duration = Duration::from_millis(500);

impl Vaults {
    pub async fn locate(self: Arc<Self>, vault: VaultId, anew: bool) {
        let presence = &self.context.cluster.presence;
        let principal = Principal::vault(vault.as_str());
        let located = match anew {
            true => tokio::join!(presence.locate_anew(&principal), self.fetch_tombstones(&vault)).0,
            false => presence.locate(&principal).await,
        };
        self.with_known(vault.as_str(), |state, context| {
            let result = match located {
                // Read under the vault's lock, which the reply to that node's notice waits for.
                Located::At { run, .. } if self.context.is_exiting(&run) => LookupResult::Lost(context.bounds.grace),
                // If two nodes both only wait for the vault, neither may send its requests to the other.
                Located::At { liveness: Liveness::Waiting, .. } if state.is_waiting() => LookupResult::Absent,
                Located::At { run, epoch, liveness } => LookupResult::At(Remote::Node(run), liveness, epoch),
                Located::Lost(wait) => LookupResult::Lost(wait),
                Located::Absent => LookupResult::Absent,
                Located::Unreachable => LookupResult::Unreachable,
            };
            state.handle_located(result, context);
        });
    }

    /// A session here may be about to take over from a newer one, without the handover of a registration. Asks the
    /// other nodes what the vault has got meanwhile, by a `Find` that names no request.
    async fn fetch_tombstones(self: &Arc<Self>, vault: &VaultId) {
        if self.with_known(vault.as_str(), |state, _| state.rank()).flatten().is_some() {
            let find = Body::Find(Find { vault_id: vault.to_string(), ..Find::default() });
            let key = Principal::vault(vault.as_str()).hash();
            self.context.cluster.ask_nodes_with(Topic::Vault.into(), key, &find, FIND_TIMEOUT).await;
        }
    }

    pub async fn ask_federation(self: Arc<Self>, vault: VaultId) {
        let (found, mut reports) = self.context.federation.find_vault(&vault).await;
        self.with_known(vault.as_str(), |state, context| state.handle_federation_lookup(found, context));
        while let Some((cluster, rank)) = reports.next().await {
            if rank.0 > Liveness::Waiting {
                self.with_known(vault.as_str(), |state, context| state.handle_rank_in(&cluster, rank, context));
            }
        }
    }

    /// Asks the nodes that keep answers of the vault for that of the request. A node that has it sends it before it
    /// replies.
    pub async fn find_answer(self: Arc<Self>, vault: VaultId, request: RequestId, id: RecordId) {
        let find = frames::find(&vault, &request, id);
        // A node that delivers to the vault may have got its first answer just now.
        let topics = Topic::Answers | Topic::Presence;
        let key = Principal::vault(vault.as_str()).hash();
        self.context.cluster.ask_nodes_with(topics, key, &Body::Find(find), FIND_TIMEOUT).await;
        self.with_known(vault.as_str(), |state, context| state.handle_answer_not_found(&request, id, context));
    }

    /// Sends the node that asks a kept answer, the tickets that it recalls, or the vault's tombstones, before the reply.
    pub fn handle_find(self: &Arc<Self>, from: &NodeRun, find: &Find) -> Done {
        let request = RequestId::from(find.request_id.as_str());
        if let Some(id) = frames::id_from(find.record_id.as_ref()).filter(|_| find.recall) {
            let from = Remote::Node(from.clone());
            self.with_known(&find.vault_id, |state, context| state.handle_recall(&from, &request, id, context));
        } else if find.record_id.is_none() {
            let from = Remote::Node(from.clone());
            self.with_known(&find.vault_id, |state, context| state.send_tombstones(&from, context));
        } else if let Some(id) = frames::id_from(find.record_id.as_ref())
            && let Some(Some(kept)) =
                self.with_known(&find.vault_id, |state, _| state.kept_answer(&request, id).cloned())
        {
            let answer = frames::answer(&find.vault_id.as_str().into(), &request, id, &kept);
            // A frame is lost only if its link breaks, and the asking node notices that.
            let _ = self.context.cluster.links.send(from, answer);
        }
        Done::default()
    }

    /// Sends a frame to the vault's newest socket, on whichever node it is.
    pub fn notify(self: &Arc<Self>, vault: &VaultId, frame: Utf8Bytes) {
        // While the newest socket is elsewhere, those here may be dead.
        let is_newest_here = self.with_known(vault.as_str(), |state, _| state.delivers_here()) == Some(true);
        if is_newest_here && self.notify_here(vault.as_str(), &frame) {
            return;
        }
        let this = self.clone();
        let vault = vault.clone();
        self.context.spawn(async move {
            match this.context.cluster.presence.locate(&Principal::vault(vault.as_str())).await {
                Located::At { run, liveness: Liveness::Live, .. } => {
                    let body = Body::Notify(Notify { vault_id: vault.to_string(), frame: frame.into() });
                    // A lost frame is sent again when the vault registers.
                    let _ = this.context.cluster.links.send(&run, body);
                }
                // No other node has a socket of the vault.
                _ => {
                    this.notify_here(vault.as_str(), &frame);
                }
            }
        });
    }

    /// Sends a frame to the newest socket of the vault on this node. Returns whether there is one.
    pub fn notify_here(self: &Arc<Self>, vault: &str, frame: &Utf8Bytes) -> bool {
        let newest = self.with_known(vault, |state, _| state.sockets().last().map(|(_, outbox)| outbox.clone()));
        newest.flatten().is_some_and(|outbox| outbox.text(frame.clone()).is_ok())
    }
}

#[async_trait]
impl VaultLookup for Arc<Vaults> {
    async fn is_connected(&self, vault: &VaultId) -> bool {
        let presence = &self.context.cluster.presence;
        let principal = Principal::vault(vault.as_str());
        presence.session(&principal).is_some_and(|(_, liveness)| liveness == Liveness::Live)
            || matches!(presence.locate(&principal).await, Located::At { liveness: Liveness::Live, .. })
    }

    fn notify(&self, vault: &VaultId, payload: &str) {
        Vaults::notify(self, vault, frame::write("pairing_claim", payload, time::now()));
    }

    async fn is_owned(&self, vault: &VaultId) -> bool {
        self.context.cluster.claims.is_owned(&Principal::vault(vault.as_str())).await == Ok(true)
    }

    async fn owner(&self, vault: &VaultId) -> Result<Option<Bytes>, ClaimError> {
        let (claims, principal) = (&self.context.cluster.claims, Principal::vault(vault.as_str()));
        if claims.is_owned(&principal).await? {
            return claims.owner_of(&principal).await;
        }
        let elsewhere = self.context.federation.owner(&principal).await.map_err(|_| ClaimError::Unavailable)?;
        Ok(elsewhere.map(|(_, key)| key))
    }

    async fn forward_claim(&self, claim: &Claim) -> ForwardResult {
        self.context.federation.forward_claim(claim).await
    }

    async fn fetch_decision(&self, sent_to: &SentTo) -> Option<Decision> {
        self.context.federation.fetch_decision(sent_to).await
    }
}
