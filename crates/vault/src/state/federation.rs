//! Federation: requests for vaults in other clusters, and requests from other clusters.
//!
//! Federated clusters are asked for a vault once no node of this cluster has it, or an answer. One that has the vault
//! is then sent requests like a node, until a node of this cluster or [another cluster](super::moves) has a newer
//! session. For a request from a calling cluster, the node that receives it is the origin, and routes it within this
//! cluster only.

use std::time::Duration;

use crate::frames::{self, ReceivedRecord};
use crate::record::{Location, Record};
use crate::refusal::Refusal;
use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::RequestId;
use waystation_domain::principal::Liveness;
use waystation_wire::dcp::envelope::RecordId;

use super::requests::{add_waiting_node, new_record};
use super::{Context, Effect, RETRY_INTERVAL, Rank, Route, VaultState};

/// How long requests are sent to a federated cluster that has reported the vault, before the vault is looked up again.
const FEDERATION_ROUTE_TTL: Duration = Duration::from_secs(30);

/// The rank of a route to another cluster: below any session in this one that is not suspended.
pub(super) const FEDERATION_RANK: Rank = (Liveness::Waiting, Epoch(0));

/// The state of lookups in other clusters.
#[derive(Debug, Default)]
pub(super) struct FederationLookup {
    is_pending: bool,
    /// Requests that are given up if no other cluster has the vault.
    requests: Vec<(RequestId, RecordId)>,
    /// When the federated cluster to which the route leads reported the vault.
    pub(super) found_at: Millis,
}

impl VaultState {
    /// No node of this cluster has the vault, or an answer to this request: asks the federated clusters, or gives up
    /// the request.
    pub(super) fn ask_federation_for(&mut self, request: &RequestId, id: RecordId, context: &mut Context<'_>) {
        let may_leave = self.records.get(request, id).is_some_and(|record| !record.from_federation);
        if !context.topology.is_federated() || !may_leave {
            return self.give_up(request, id, &Refusal::NotConnected(self.vault.clone()), context);
        }
        self.federation_lookup.requests.push((request.clone(), id));
        self.ask_federation(context);
    }

    /// Requests wait here for a vault that has disconnected. Asks the federated clusters every [`RETRY_INTERVAL`],
    /// because the vault may have reconnected to another cluster.
    pub(super) fn check_federation(&mut self, context: &mut Context<'_>) {
        let waits = |r: &Record| r.is_open() && !r.from_federation && !matches!(r.location, Location::Remote(_));
        if context.topology.is_federated() && self.sessions.is_empty() && self.records.iter().any(waits) {
            self.ask_federation(context);
            self.set_timer(RETRY_INTERVAL, context);
        }
    }

    pub(super) fn ask_federation(&mut self, context: &mut Context<'_>) {
        if !std::mem::replace(&mut self.federation_lookup.is_pending, true) {
            context.effects.push(Effect::AskFederation);
        }
    }

    /// Handles the replies of the federated clusters: the one that has the vault and the vault's liveness there, or
    /// none.
    pub fn handle_federation_lookup(&mut self, found: Option<(Liveness, ClusterName)>, context: &mut Context<'_>) {
        self.federation_lookup.is_pending = false;
        self.resume_unless(found.as_ref().map(|(liveness, _)| *liveness), context);
        let requests = std::mem::take(&mut self.federation_lookup.requests);
        // If two clusters both only wait for the vault, neither may send its requests to the other.
        let waits = self.waiting_until.is_some() || self.lost_until.is_some_and(|until| until > context.monotonic);
        let found = found.filter(|(liveness, _)| !waits || *liveness > Liveness::Waiting);
        if !self.sessions.is_empty() || matches!(self.route, Route::At(..)) {
            return self.route_requests(context);
        }
        if let Some((_, cluster)) = found {
            let cluster = Remote::Cluster(cluster);
            (self.lost_until, self.federation_lookup.found_at) = (None, context.monotonic);
            if self.waiting_until.is_some() {
                return self.move_to(cluster, FEDERATION_RANK, context);
            }
            self.route = Route::At(cluster, FEDERATION_RANK);
            return self.route_requests(context);
        }
        for (request, id) in requests {
            self.absent_in_federation(&request, id, context);
        }
    }

    fn absent_in_federation(&mut self, request: &RequestId, id: RecordId, context: &mut Context<'_>) {
        if self.delivers_here() {
            self.route_requests(context);
        } else if self.lost_until.is_some_and(|until| until > context.monotonic) {
            self.set_timer(RETRY_INTERVAL, context);
        } else if self.records.get(request, id).is_some_and(Record::is_unrouted) {
            self.give_up(request, id, &Refusal::NotConnected(self.vault.clone()), context);
        }
    }

    /// A federated cluster reports that the vault has registered there. Requests that wait here may be sent to it.
    pub fn handle_federation_notice(&mut self, context: &mut Context<'_>) {
        if !matches!(self.route, Route::At(..)) {
            self.check_federation(context);
        }
    }

    /// Whether a federated cluster's report that it has the vault is older than [`FEDERATION_ROUTE_TTL`].
    pub(super) fn is_stale(&self, remote: &Remote, now: Millis) -> bool {
        matches!(remote, Remote::Cluster(_)) && self.federation_lookup.found_at.plus(FEDERATION_ROUTE_TTL) <= now
    }

    /// Whether the request was sent to that cluster. Messages of other clusters about it are ignored.
    pub fn was_sent_to(&self, request: &RequestId, id: RecordId, cluster: &ClusterName) -> bool {
        self.records.get(request, id).is_some_and(|record| record.sent_to_clusters.contains(cluster))
    }

    /// Handles a request from a calling cluster for a vault of this one. Its `accepted` flag is ignored, because only a
    /// home in this cluster can accept it.
    pub fn handle_federated_request(&mut self, caller: &Remote, received: ReceivedRecord, context: &mut Context<'_>) {
        self.last_used = context.monotonic;
        let vault = self.vault.clone();
        let request = received.request.clone();
        let id = received.id;
        if received.expires <= context.now {
            return self.refuse_to(caller, &received, &Refusal::Expired, context);
        }
        if let Some(known) = self.records.get_mut(&request, id) {
            let body = match &known.answer {
                Some(answer) => Some(frames::answer(&vault, &request, id, answer)),
                // This cluster does not have the vault: it has sent the request to another cluster itself. Both would
                // wait for each other.
                None if known.is_in_federation() => Some(frames::not_here(&vault, &request, id, &received.tickets)),
                None => {
                    add_waiting_node(known, caller.clone());
                    let body = known.accepted.then(|| frames::accepted(&vault, &request, id, None));
                    self.handle_tickets(caller, &request, id, &received.tickets, context);
                    body
                }
            };
            return context.effects.extend(body.map(|body| Effect::SendFrame(caller.clone(), body)));
        }
        if self.has_no_room(&received.submitter, received.frame.len(), context) {
            return self.refuse_to(caller, &received, &Refusal::Full, context);
        }
        if matches!(self.route, Route::At(Remote::Cluster(_), _)) && !context.topology.is_alone() {
            // The caller may have heard of a session at another node of this cluster before this node has.
            self.route = Route::Unknown;
        }
        self.insert(new_record(ReceivedRecord { accepted: false, ..received }, context), context);
        self.route_request(&request, id, context);
    }
}
