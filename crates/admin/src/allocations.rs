//! Lists the TURN allocations of this node in pages, and ends allocations.

use tonic::Status;

use super::client::{key_in, user_hash};
use super::proto::end_allocations_request::Which;
use super::proto::{self, Allocation, EndAllocationsRequest, ListAllocationsRequest, ListAllocationsResponse};
use super::service::Service;
use super::sessions::page_size;
use waystation_crypto::identity::ClientId;
use waystation_turn::{AllocationInfo, Selector, Transport, TurnServer, Unresponsive};

/// Returns the allocations that a request selects.
pub(super) fn selector(request: &EndAllocationsRequest) -> Result<Selector, Status> {
    match &request.which {
        Some(Which::User(user)) if !user.is_empty() => Ok(Selector::User(user.clone())),
        Some(Which::Relayed(address)) => address
            .parse()
            .map(Selector::Relayed)
            .map_err(|_| Status::invalid_argument("a relayed address is like 192.0.2.1:50000: see ListAllocations")),
        _ => Err(Status::invalid_argument("name a user or a relayed address")),
    }
}

/// Describes a selection for the audit trail.
pub(super) fn describe(selector: Selector) -> String {
    match selector {
        Selector::User(user) => format!("user {}", user_hash(&user)),
        Selector::Blocked => "blocked".to_owned(),
        Selector::Withdrawn => "withdrawn".to_owned(),
        Selector::Relayed(address) => address.to_string(),
    }
}

impl Service {
    fn turn(&self) -> Result<&TurnServer, Status> {
        let none = || {
            let turn = &self.parts.config.turn;
            let reason = match (turn.enabled, &turn.server) {
                (false, _) => "RELAY_TURN_ENABLED",
                (true, None) => "RELAY_TURN_EXTERNAL",
                (true, Some(_)) => "its log",
            };
            Status::failed_precondition(format!("this node runs no TURN server: see {reason}"))
        };
        self.parts.turn.as_ref().ok_or_else(none)
    }

    /// Returns one page of allocations.
    pub(super) async fn allocations(
        &self,
        request: &ListAllocationsRequest,
    ) -> Result<ListAllocationsResponse, Status> {
        let turn = self.turn()?;
        let size = page_size(request.page_size);
        let after = self.page_start(&request.page_token, |address| address.parse().ok())?;
        // One allocation more than fit into the page shows that there is another page.
        let mut found = turn.list(after, size + 1).await.map_err(aborted)?;
        let is_more = found.len() > size;
        found.truncate(size);
        let last = found.last().filter(|_| is_more).and_then(|last| last.relayed.first());
        let next_page_token = last.map(|last| format!("{last}{}", self.suffix)).unwrap_or_default();
        let allocations = found.into_iter().map(|info| self.allocation(info, request.reveal_ids)).collect();
        Ok(ListAllocationsResponse { allocations, next_page_token })
    }

    /// Ends allocations, and returns how many. A key and its peer id are one user.
    pub(super) async fn end_selected(&self, selector: &Selector) -> Result<u32, Status> {
        let (turn, mut ended) = (self.turn()?, 0);
        let key = if let Selector::User(user) = selector { key_in(user).map(ClientId) } else { None };
        let names = key.into_iter().flat_map(|key| [key.to_string(), key.peer_id()]).map(Selector::User);
        for selector in names.filter(|other| other != selector).chain([selector.clone()]) {
            ended += turn.end(&selector).await.map_err(aborted)?;
        }
        match ended {
            0 => Err(Status::not_found("there is no such allocation at this node")),
            ended => Ok(u32::try_from(ended).unwrap_or(u32::MAX)),
        }
    }

    fn allocation(&self, info: AllocationInfo, reveal: bool) -> Allocation {
        let [to_peer_bytes, to_client_bytes] = info.bytes;
        let transport = match info.transport {
            Transport::Udp => proto::Transport::Udp,
            Transport::Tcp => proto::Transport::Tcp,
            Transport::Tls => proto::Transport::Tls,
        };
        Allocation {
            relayed: info.relayed.iter().map(ToString::to_string).collect(),
            user: if reveal { info.user } else { self.pseudonym(&info.user) },
            client: if reveal { info.client.to_string() } else { String::new() },
            transport: transport.into(),
            lifetime_secs: u32::try_from(info.lifetime.as_secs()).unwrap_or(u32::MAX),
            in_use: info.in_use,
            to_peer_bytes,
            to_client_bytes,
        }
    }
}

fn aborted(error: Unresponsive) -> Status {
    Status::aborted(error.to_string())
}
