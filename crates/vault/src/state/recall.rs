//! Recall: a calling cluster takes back its requests before its link ends. It will send them again by another link, and
//! needs their unused [tickets](crate::tickets) for that, because the vault may be in any cluster by then.

use crate::frames;
use crate::record::{Location, Record};
use waystation_cluster::remote::Remote;
use waystation_domain::ids::{NodeRun, RequestId};
use waystation_wire::dcp::envelope::RecordId;

use super::{Context, Effect, VaultState};

impl VaultState {
    /// The open requests for which `caller` waits.
    pub fn requests_of(&self, caller: &Remote) -> Vec<(RequestId, RecordId)> {
        self.open_requests(|record| record.has_origin(caller) || record.replicas.contains(caller))
    }

    /// The node to which a request was sent on, if only `caller` waits for it. Of several, the last gets the tickets.
    pub fn sent_on_for(&self, caller: &Remote, request: &RequestId, id: RecordId) -> Option<NodeRun> {
        let record = self.records.get(request, id).filter(|record| is_only_for(record, caller))?;
        if let Location::Remote(Remote::Node(node)) = &record.location { Some(node.clone()) } else { None }
    }

    /// The node or calling cluster `from` stops waiting for a request. Unless others wait too, it gets the unused
    /// tickets, and only the vault's home keeps the request: the vault may be about to answer it.
    pub fn handle_recall(&mut self, from: &Remote, request: &RequestId, id: RecordId, context: &mut Context<'_>) {
        let Some(record) = self.records.get_mut(request, id) else { return };
        let is_abandoned = is_only_for(record, from);
        record.stop_telling(from);
        if is_abandoned && record.tickets.holds_any() {
            let body = frames::accepted_with(&self.vault, request, id, None, &record.tickets.take());
            context.effects.push(Effect::SendFrame(from.clone(), body));
        }
        if is_abandoned && !matches!(record.location, Location::Local(_)) {
            self.remove(request, id, context);
        }
    }
}

fn is_only_for(record: &Record, origin: &Remote) -> bool {
    record.is_open() && record.has_origin(origin) && record.replicas.is_empty()
}
