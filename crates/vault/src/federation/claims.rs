//! Forwards pairing claims between clusters: claims of this cluster's agents go to the cluster that has their vault,
//! and calling clusters send theirs. A quota bounds the claims of callers.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

use crate::pairing::{Decision, ForwardError, ForwardResult, MAX_NAMED_CLAIMS, Pairing, UNDECIDED_TTL, is_id};
use waystation_cluster::federation_api::{Caller, ClusterName};
use waystation_cluster::links::AskError;
use waystation_cluster::presence::Located;
use waystation_cluster::proto::pairing_found::Status;
use waystation_cluster::proto::pairing_taken::Outcome;
use waystation_cluster::proto::{self, frame::Body, reply};
use waystation_cluster::quota::{Limits, Permit, Permits, Tenant};
use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;
use waystation_domain::principal::Principal;
use waystation_platform::time;
use waystation_wire::dcp::claim::Claim;
use waystation_wire::dcp::stored_claim::{ClaimStatus, SentTo, StoredClaim};

use super::Federation;

/// How long other clusters may take to accept a claim, or to report its state.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The quota for claims of callers that are kept here: half of all claims, a quarter for one tenant.
const LIMITS: Limits = Limits { tenant: MAX_NAMED_CLAIMS / 4, all: MAX_NAMED_CLAIMS / 2 };

/// The permits of claims that callers have sent, for as long as the claims are kept.
#[derive(Debug)]
pub struct CallerClaims {
    permits: Permits,
    kept: Mutex<VecDeque<(Millis, Permit)>>,
}

impl Default for CallerClaims {
    fn default() -> Self {
        Self { permits: Permits::new(LIMITS), kept: Mutex::default() }
    }
}

impl CallerClaims {
    /// A permit for one more claim of that tenant; `None` if its quota is exhausted.
    fn take(&self, tenant: &Tenant, now: Millis) -> Option<Permit> {
        let mut kept = self.kept.lock();
        while kept.pop_front_if(|(since, _)| now.since(*since) >= UNDECIDED_TTL).is_some() {}
        self.permits.take(tenant, 1)
    }

    /// Holds the permit for as long as the claim is kept.
    fn keep(&self, permit: Permit, now: Millis) {
        self.kept.lock().push_back((now, permit));
    }
}

impl Federation {
    /// Sends a claim of an agent of this cluster to the cluster of its vault, if that is another one.
    pub async fn forward_claim(&self, claim: &Claim) -> ForwardResult {
        let Some(client) = self.cluster.federation.client.get() else { return ForwardResult::NotFound };
        if let Some(vault) = &claim.vault_id {
            return match self.cluster_of(vault).await {
                Some(cluster) => self.offer_claim(&cluster, claim).await,
                None => ForwardResult::NotFound,
            };
        }
        // Older agents name no vault. Only the cluster in which the invite was registered knows it.
        let offer_to_all = async {
            for cluster in client.serving_clusters() {
                if let sent @ ForwardResult::Accepted(..) = self.offer_claim(&cluster, claim).await {
                    return sent;
                }
            }
            ForwardResult::NotFound
        };
        tokio::time::timeout(TIMEOUT, offer_to_all).await.unwrap_or(ForwardResult::NotFound)
    }

    /// The other cluster in which the vault is connected, or else the only one in which a key owns its name. `None` if
    /// the vault is connected or expected in this cluster.
    async fn cluster_of(&self, vault: &VaultId) -> Option<ClusterName> {
        let principal = Principal::vault(vault.as_str());
        let presence = &self.cluster.presence;
        if presence.session(&principal).is_some() || presence.locate(&principal).await != Located::Absent {
            return None;
        }
        let (found, _) = self.find_vault(vault).await;
        if let Some((_, cluster)) = found {
            return Some(cluster);
        }
        // A cluster that is too busy to reply is treated as one that does not reply.
        let (cluster, _) = self.owner(&principal).await.ok()??;
        Some(cluster)
    }

    async fn offer_claim(&self, cluster: &ClusterName, claim: &Claim) -> ForwardResult {
        let age_ms = time::now().0.saturating_sub(claim.received_at.0);
        let claim = proto::PairingClaim { claim: claim.submitted.get().to_owned().into(), age_ms };
        let taken = match self.ask_about_claim(cluster, Body::PairingClaim(claim)).await {
            Ok(reply::Body::PairingTaken(taken)) => taken,
            Ok(_) | Err(_) => return ForwardResult::Refused(ForwardError::Unreachable),
        };
        match taken.outcome() {
            Outcome::Taken if is_id(&taken.claim_id) => {
                self.metrics.federation.claims_sent.inc();
                let vault = Some(&*taken.vault_id).filter(|vault| is_id(vault)).map(VaultId::from);
                ForwardResult::Accepted(SentTo { cluster: cluster.to_string(), claim_id: taken.claim_id }, vault)
            }
            Outcome::NotHere => ForwardResult::NotFound,
            Outcome::Full => ForwardResult::Refused(ForwardError::Full),
            Outcome::Unfit => ForwardResult::Refused(ForwardError::Invalid),
            Outcome::Taken | Outcome::Unavailable | Outcome::Unspecified => {
                ForwardResult::Refused(ForwardError::Unreachable)
            }
        }
    }

    /// The decision on a claim in the cluster to which it was sent; `None` while it is pending, or if that cluster does
    /// not reply.
    pub async fn fetch_decision(&self, sent_to: &SentTo) -> Option<Decision> {
        let cluster = ClusterName(sent_to.cluster.as_str().into());
        let claim_id = sent_to.claim_id.clone();
        let query = Body::PairingQuery(proto::PairingQuery { claim_id });
        let Ok(reply::Body::PairingFound(found)) = self.ask_about_claim(&cluster, query).await else { return None };
        let status = match found.status() {
            Status::Approved => ClaimStatus::Approved,
            Status::Denied => ClaimStatus::Denied,
            Status::Expired => ClaimStatus::Expired,
            Status::Pending | Status::Unspecified => return None,
        };
        Some(Decision { status, agent_id: Some(found.agent_id).filter(|agent| is_id(agent)) })
    }

    async fn ask_about_claim(&self, cluster: &ClusterName, body: Body) -> Result<reply::Body, AskError> {
        let client = self.cluster.federation.client.get().filter(|client| client.knows(cluster));
        let client = client.ok_or_else(|| AskError::Failed("it is not called from here".to_owned()))?;
        let permits = self.queries.of(cluster);
        let Ok(_permit) = permits.try_acquire() else { return Err(AskError::Busy) };
        client.ask(cluster, None, body, TIMEOUT).await
    }

    /// Answers a calling cluster that sends a claim for a vault of this cluster.
    pub async fn answer_claim(&self, caller: Caller, ask: u64, claim: proto::PairingClaim, pairing: &Pairing) {
        let (outcome, claim_id, vault_id) = match self.receive_claim(caller, &claim, pairing).await {
            Ok(stored) => (Outcome::Taken, stored.claim_id, stored.vault_id.unwrap_or_default()),
            Err(refused) => (refused, String::new(), String::new()),
        };
        let taken = proto::PairingTaken { outcome: outcome.into(), claim_id, vault_id };
        self.reply(caller, ask, reply::Body::PairingTaken(taken));
    }

    async fn receive_claim(
        &self,
        caller: Caller,
        claim: &proto::PairingClaim,
        pairing: &Pairing,
    ) -> Result<StoredClaim, Outcome> {
        let now = time::now();
        let claims = &self.claims;
        // `None` if the link has closed meanwhile: there is no tenant to charge.
        let tenant = self.cluster.federation.client.get().and_then(|client| client.tenant(caller));
        let mut permit = None;
        let has_quota = || {
            permit = tenant.and_then(|tenant| claims.take(&tenant, now));
            permit.is_some()
        };
        let taken = pairing.receive_claim(&claim.claim, Duration::from_millis(claim.age_ms), has_quota, now).await;
        match (&taken, permit) {
            (Ok(_), Some(permit)) => {
                self.metrics.federation.claims_received.inc();
                claims.keep(permit, now);
            }
            (Err(Outcome::Full), _) => self.metrics.drop_one("afar", "claims"),
            _ => {}
        }
        taken
    }

    /// Answers a calling cluster that asks for the state of a claim that it has sent.
    pub async fn answer_claim_query(&self, caller: Caller, ask: u64, query: proto::PairingQuery, pairing: &Pairing) {
        let body = match pairing.claim_of_caller(&query.claim_id, time::now()).await {
            Ok(found) => reply::Body::PairingFound(found.map(to_proto).unwrap_or_default()),
            Err(error) => reply::Body::Failed(error.to_string()),
        };
        self.reply(caller, ask, body);
    }
}

fn to_proto(decision: Decision) -> proto::PairingFound {
    let status = match decision.status {
        ClaimStatus::Pending => Status::Pending,
        ClaimStatus::Approved => Status::Approved,
        ClaimStatus::Denied => Status::Denied,
        ClaimStatus::Expired => Status::Expired,
    };
    proto::PairingFound { status: status.into(), agent_id: decision.agent_id.unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_has_a_quota_of_claims_until_they_are_forgotten() {
        let (claims, now) = (CallerClaims::default(), Millis(1_767_323_046_000));
        let [one, other] = [1, 2].map(|host| Tenant::at([10, 0, 0, host].into()));
        let fill = |tenant: &Tenant, now: Millis| {
            let taken = (0..MAX_NAMED_CLAIMS).map_while(|_| claims.take(tenant, now));
            taken.map(|permit| claims.keep(permit, now)).count()
        };
        assert_eq!(fill(&one, now), LIMITS.tenant);
        assert_eq!(fill(&one, now), 0);
        drop(claims.take(&other, now).expect("a share of its own"));
        assert_eq!(fill(&other, now), LIMITS.tenant, "one that was not kept takes no place");
        assert_eq!(fill(&one, now.plus(UNDECIDED_TTL)), LIMITS.tenant);
    }
}
