//! Registration of a vault at this node, by socket or by a signed proof over HTTP.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use waystation_cluster::claims::{ClaimError, Proof};
use waystation_cluster::convert;
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{Adopt, Adopted, frame::Body, reply};
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Epoch;
use waystation_domain::ids::{NodeRun, VaultId};
use waystation_domain::limits::NONCE_RETENTION;
use waystation_domain::principal::{Liveness, Principal};
use waystation_wire::dcp::frame;
use waystation_wire::dcp::registration::Verified;

use super::state::{HandoverReply, Session};
use super::vaults::Vaults;

/// How long other nodes may take for the handover of a vault's records before deliveries begin.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

impl Vaults {
    /// Claims the vault's name for the proven key. With `may_bind`, a name that no key owns is bound to this one.
    pub async fn claim(&self, verified: &Verified, may_bind: bool) -> Result<Epoch, ClaimError> {
        let proof = Proof {
            key: Bytes::copy_from_slice(&verified.signing_key.0),
            nonce: verified.nonce.clone().into(),
            nonce_until: verified.signed_at.plus(NONCE_RETENTION),
        };
        let federation = &self.context.federation;
        let claims = &self.context.cluster.claims;
        let principal = Principal::vault(verified.vault_id.as_str());
        // A federated cluster that is too busy to reply may still know another owner, so the claim fails as
        // unavailable.
        let owner = federation.owner(&principal).await.map_err(|_| ClaimError::Unavailable)?;
        if let Some((cluster, _)) = owner.filter(|(_, key)| *key != proof.key)
            // If a node of this cluster was silent, the name may be bound here all the same.
            && !claims.is_owned(&principal).await?
        {
            federation.count_refused_name(&cluster);
            return Err(ClaimError::KeyMismatch);
        }
        claims.claim(&principal, &proof, may_bind).await
    }

    /// Opens a session of the vault at this node and fetches its records from the nodes that know it. A socket is told
    /// first that it is registered.
    pub async fn open_session(self: &Arc<Self>, id: &VaultId, session: Session) {
        let vault = id.as_str();
        let proven = session.key.clone();
        let cluster = &self.context.cluster;
        let principal = Principal::vault(vault);
        let key = principal.hash();
        // Once the vault is told, every node must find it.
        let _listing = cluster.index.list(Topic::Presence, key);
        cluster.index.nodes_with(Topic::Presence, key).await;
        let opened = self.with(vault, |state, context| {
            if let Some(outbox) = &session.outbox {
                // If the socket has closed meanwhile, its protocol closes the session.
                let _ = outbox.text(frame::registered(vault, context.now));
            }
            state.handle_session_opened(session, context);
            state.rank()
        });
        self.context.federation.vault_connected(id);
        let Some((liveness, epoch)) = opened else { return };
        let standing = convert::liveness(liveness).into();
        let adopt = Body::Adopt(Adopt { vault_id: vault.to_owned(), epoch: epoch.0, standing });
        // Nothing is delivered before the handover is done. If the store fails, the claim of a moment ago stands.
        let (replies, _) = tokio::join!(
            cluster.ask_nodes_with(Topic::Vault | Topic::Watchers, key, &adopt, HANDOVER_TIMEOUT),
            cluster.claims.recheck(&principal, &proven)
        );
        let complete = replies.iter().all(|(_, reply)| reply.is_ok());
        let outranking = replies.into_iter().filter_map(|(node, reply)| match reply {
            Ok(reply::Body::Adopted(adopted)) if adopted.newer_here && !self.context.is_exiting(&node) => {
                let liveness = convert::liveness_from(adopted.standing()).unwrap_or(Liveness::Live);
                Some(((liveness, Epoch(adopted.epoch)), node))
            }
            _ => None,
        });
        let highest = outranking.max();
        self.with(vault, |state, context| {
            match highest {
                Some((rank, node)) => state.handle_higher_rank(&Remote::Node(node), rank, context),
                // A node that did not reply may have a session that outranks this one.
                None if !complete => state.find_higher_rank(context),
                None => {}
            }
            state.handle_handover_done(context);
        });
    }

    /// The vault has registered at `node`: hands its records over.
    pub fn handle_adopt(self: &Arc<Self>, node: &NodeRun, adopt: &Adopt) -> Adopted {
        let liveness = convert::liveness_from(adopt.standing()).unwrap_or(Liveness::Live);
        let epoch = Epoch(adopt.epoch);
        let node = Remote::Node(node.clone());
        let handover = self
            .with_known(&adopt.vault_id, |state, context| state.handle_registered_at(&node, liveness, epoch, context));
        // Only after the handover: a request of another cluster that is refused before it must still lead to a notice
        // that the vault has come.
        self.context.federation.vault_connected(&adopt.vault_id.as_str().into());
        match handover {
            None => Adopted::default(),
            Some(HandoverReply::Sent(delivered)) => Adopted { delivered, ..Adopted::default() },
            Some(HandoverReply::Outranked((liveness, epoch))) => {
                Adopted { delivered: 0, newer_here: true, epoch: epoch.0, standing: convert::liveness(liveness).into() }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::VaultService;
    use crate::service::tests::Receiver;
    use waystation_cluster::Cluster;
    use waystation_cluster::testing::FakeClient;
    use waystation_crypto::ed25519::PublicKey;
    use waystation_observe::metrics::Metrics;
    use waystation_platform::time;
    use waystation_runtime::supervisor::Supervisor;

    #[tokio::test]
    async fn a_new_name_is_claimed_although_a_node_does_not_say_whether_it_is_bound() {
        let [here, silent] = Cluster::linked().await;
        let (sender, mut received) = mpsc::unbounded_channel();
        silent.services.cluster.clear();
        silent.services.cluster.fill(Arc::new(Receiver(sender)));
        here.federation.client.fill(Arc::new(FakeClient::linked()));
        let service = VaultService::on(here, Metrics::new(), Supervisor::new());
        let verified = Verified {
            vault_id: "vault_demo01".into(),
            signing_key: PublicKey([7; 32]),
            signed_at: time::now(),
            nonce: vec![7; 32],
            deduplicates: false,
        };
        let claim = async { while !matches!(received.recv().await.expect("the link has ended"), Body::Claim(_)) {} };
        tokio::select! {
            () = claim => {}
            refused = service.parts.vaults.claim(&verified, true) => panic!("{refused:?}"),
        }
    }
}
