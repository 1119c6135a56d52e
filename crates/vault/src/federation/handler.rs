//! Handles the messages of other clusters: requests of callers, and the outcomes of requests that were sent to
//! federated clusters. Malformed and unexpected messages are dropped and counted.

use bytes::Bytes;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use crate::frames::{self, ReceivedRecord};
use crate::refusal::{Limit, Refusal};
use crate::service::Parts;
use crate::state::VaultState;
use crate::tickets::Tickets;
use waystation_cluster::convert;
use waystation_cluster::federation_api::{Caller, ClusterName, FederationHandler};
use waystation_cluster::links::pending_requests::busy;
use waystation_cluster::proto::{self, Deliver, Done, ForwardAnswer, frame::Body, reply};
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{RequestId, StoreId, VaultId};
use waystation_platform::time;
use waystation_wire::dcp::envelope::{EnvelopeError, Unchecked};
use waystation_wire::dcp::frame::Frame;

use super::is_not_connected;

/// A federated cluster's report on a request.
enum Outcome {
    /// With what the vault's rate limit still allows, and the tickets that come back.
    Accepted(Option<u32>, Option<proto::Tickets>),
    Refused(proto::Refused),
    Answer(Utf8Bytes),
}

impl FederationHandler for Parts {
    fn caller_frame(&self, caller: Caller, ask: u64, _: Option<StoreId>, body: Body) {
        let context = self.context.clone();
        let pairing = self.pairing.clone();
        match body {
            Body::Deliver(deliver) => self.receive_request(caller, *deliver),
            Body::ForwardAnswer(offer) => self.receive_offer(caller, ask, offer),
            Body::Find(_) => self.receive_recall(caller, ask),
            Body::VaultRank(report) => self.receive_rank(caller, report),
            Body::VaultTombstones(list) => self.receive_tombstones(list),
            Body::Locate(locate) => {
                self.context.spawn(async move { context.federation.answer_locate(caller, ask, locate).await });
            }
            Body::PairingClaim(claim) => {
                self.context.spawn(async move { context.federation.answer_claim(caller, ask, claim, &pairing).await });
            }
            Body::PairingQuery(query) => self.context.spawn(async move {
                context.federation.answer_claim_query(caller, ask, query, &pairing).await;
            }),
            _ => self.drop_message("unfit_frame"),
        }
    }

    fn caller_gone(&self, caller: Caller) {
        let lost = Remote::Caller(caller);
        let vaults = self.context.federation.callers.lock().disconnected(caller);
        for vault in vaults {
            self.vaults.with_known(vault.as_str(), |state, context| state.handle_node_lost(&lost, context));
        }
    }

    fn cluster_frame(&self, cluster: &ClusterName, _: Option<StoreId>, body: Body) {
        let (vault, request, id, outcome) = match body {
            Body::Accepted(accepted) => {
                let outcome = Outcome::Accepted(accepted.remaining, accepted.tickets);
                (accepted.vault_id, accepted.request_id, accepted.record_id, outcome)
            }
            Body::Refused(refused) => {
                (refused.vault_id.clone(), refused.request_id.clone(), refused.record_id, Outcome::Refused(refused))
            }
            Body::Answer(answer) => match frames::text(answer.frame).filter(is_response) {
                Some(frame) => (answer.vault_id, answer.request_id, answer.record_id, Outcome::Answer(frame)),
                None => return self.drop_message("malformed_frame"),
            },
            Body::Announce(announce) => {
                if let Some(principal) = convert::principal_from(announce.principal.as_ref()) {
                    let vault = VaultId::from(&*principal.name);
                    self.context.federation.absent_vaults.lock().remove_at(&vault, cluster);
                    self.vaults.with_known(vault.as_str(), VaultState::handle_federation_notice);
                }
                return;
            }
            _ => return self.drop_message("unfit_frame"),
        };
        let Some(id) = frames::id_from(id.as_ref()) else { return self.drop_message("malformed_frame") };
        let request = RequestId::from(request.as_str());
        let was_asked = self.vaults.with_known(&vault, |state, context| {
            // A report on a request that the cluster was not sent is dropped.
            let was_sent = state.was_sent_to(&request, id, cluster);
            match outcome {
                _ if !was_sent => {}
                Outcome::Accepted(remaining, tickets) => {
                    state.handle_accepted(&request, id, remaining, context);
                    if let Some(tickets) = &tickets {
                        let from = Remote::Cluster(cluster.clone());
                        state.handle_tickets(&from, &request, id, &Tickets::decode(Some(tickets)), context);
                    }
                }
                Outcome::Answer(answer) => state.handle_answer(&request, id, answer, context),
                Outcome::Refused(refused) => {
                    if is_not_connected(&refused) {
                        // Cached, so that the request is not sent back there at once and bounced between clusters.
                        self.context.federation.cache_absence(state.vault(), cluster);
                    }
                    state.handle_refused(&Remote::Cluster(cluster.clone()), &refused, context);
                }
            }
            was_sent
        });
        if was_asked != Some(true) {
            self.drop_message("not_asked");
        }
    }

    fn cluster_up(&self, cluster: &ClusterName) {
        self.context.federation.absent_vaults.lock().remove_cluster(cluster);
        self.vaults.for_each(|state, context| {
            self.context.federation.repeat_rank(cluster, state);
            state.handle_federation_notice(context);
        });
    }

    fn cluster_down(&self, cluster: &ClusterName) {
        let lost = Remote::Cluster(cluster.clone());
        self.vaults.for_each(|state, context| {
            state.handle_node_lost(&lost, context);
            state.handle_gone_from(cluster, context);
        });
    }
}

impl Parts {
    /// A calling cluster has sent a request.
    fn receive_request(&self, caller: Caller, deliver: Deliver) {
        self.context.metrics.federation.requests_received.inc();
        let vault = VaultId::from(deliver.vault_id.as_str());
        let request = RequestId::from(deliver.request_id.as_str());
        let Some(id) = frames::id_from(deliver.record_id.as_ref()) else {
            return self.drop_message("malformed_frame");
        };
        let from = Remote::Caller(caller);
        let tickets = Tickets::decode(deliver.tickets.as_ref());
        let refuse = |refusal: &Refusal| {
            let body = frames::refused(&from, &vault, &request, id, refusal, &tickets);
            // The link counts the frames that it refuses, so the error needs no handling.
            let _ = self.context.federation.send_to_caller(caller, body);
        };
        let Some(received) = decode_request(deliver, &from) else {
            self.drop_message("malformed_frame");
            return refuse(&Refusal::Unknown);
        };
        let bytes = received.frame.len();
        if !self.vaults.has_room_for(vault.as_str()) || !self.context.federation.reserve(caller, id, &vault, bytes) {
            self.drop_message("no_room");
            self.context.metrics.refusal_log.log(&Limit::RecordsBytes, None);
            return refuse(&Refusal::Full);
        }
        self.vaults.with(vault.as_str(), |state, context| state.handle_federated_request(&from, received, context));
    }

    /// A vault has answered in a calling cluster, which does not have the request or cannot tell who waits for it.
    fn receive_offer(&self, caller: Caller, ask: u64, offer: ForwardAnswer) {
        let Some(frame) = frames::text(offer.frame.clone()).filter(is_response) else {
            self.drop_message("malformed_frame");
            return self.context.federation.reply(caller, ask, reply::Body::Failed("no response".to_owned()));
        };
        let offer = ForwardAnswer { frame: frame.into(), ..offer };
        let vaults = self.vaults.clone();
        self.context.spawn(async move {
            let replies = vaults.offer_in_cluster(&offer).await;
            let done = Done { yes: replies.is_known, count: u64::from(replies.is_settled) };
            // The caller asks a busy cluster again.
            let reply = if replies.is_silent && !replies.is_known { busy() } else { reply::Body::Done(done) };
            vaults.context.federation.reply(caller, ask, reply);
        });
    }

    fn drop_message(&self, reason: &'static str) {
        self.context.metrics.drop_one("afar", reason);
    }
}

/// Converts a caller's request and checks it like an agent's: the frame must be a request to that vault with that id.
/// The submitter's address is unknown, so nobody in this cluster can poll for the answer.
fn decode_request(deliver: Deliver, from: &Remote) -> Option<ReceivedRecord> {
    if deliver.crossings != 1 || deliver.guard || !deliver.answer.is_empty() {
        return None;
    }
    let own = Deliver {
        address: Some(convert::address(std::net::Ipv4Addr::UNSPECIFIED.into())),
        token: None,
        origin_node: String::new(),
        // A copy, because the original is a slice of the buffer of a whole batch and would keep it in memory.
        frame: Bytes::copy_from_slice(&deliver.frame),
        home_node: String::new(),
        ..deliver
    };
    let vault = own.vault_id.clone();
    let request = own.request_id.clone();
    let received = frames::record_from(own, from)?;
    let envelope = {
        let frame = Frame::parse(received.frame.as_bytes()).filter(|frame| frame.kind == "request")?;
        match Unchecked::parse(frame.payload?.get().as_bytes())?.check(time::now()) {
            Ok(envelope) if envelope.vault_id == vault && envelope.request_id == request => envelope.expires,
            // Its time has run out on the way, so it ends as expired. `None` would tell the caller that the vault is
            // not here, and end all its requests for the vault.
            Err(EnvelopeError::Expired) => Millis::default(),
            _ => return None,
        }
    };
    Some(ReceivedRecord { expires: received.expires.min(envelope), ..received })
}

fn is_response(text: &Utf8Bytes) -> bool {
    Frame::parse(text.as_bytes()).is_some_and(|frame| frame.kind == "response" && frame.payload.is_some())
}
