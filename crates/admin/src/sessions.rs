//! Lists the sessions of this node in pages, ends sessions, and lists the largest mailboxes.

use std::time::Duration;

use tonic::Status;

use super::client::{describe_user, mailbox_id, user_hash};
use super::names::label;
use super::proto::purge_mailbox_request::Mailbox as Purged;
use super::proto::{
    self, ListMailboxesRequest, ListMailboxesResponse, ListSessionsRequest, ListSessionsResponse, Mailbox, Session,
};
use super::service::Service;
use waystation_domain::digest;
use waystation_domain::mailbox::{MailboxKey, Usage};
use waystation_mailbox::{LargestMailboxes, MAX_LARGEST, MAX_NAME_BYTES};
use waystation_runtime::session_info::{PageQuery, SessionInfo};

/// Sessions or allocations in a page: the default and the limit.
const PAGE_SIZE: (usize, usize) = (100, 1000);

/// Mailboxes in a list, unless the request sets a limit.
const DEFAULT_MAILBOXES: usize = 20;

/// Time-out of a new count of the mailboxes.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// The services in the order in which their sessions are listed.
const SERVICES: [proto::Service; 3] = [proto::Service::Vault, proto::Service::Mailbox, proto::Service::P2p];

/// Start of a page: after session number `after` in this part of this service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cursor {
    service: usize,
    part: usize,
    after: u64,
}

impl Cursor {
    const START: Self = Self { service: 0, part: 0, after: 0 };

    fn parse(token: &str) -> Option<Self> {
        let mut numbers = token.split('.');
        let service = numbers.next()?.parse().ok()?;
        let part = numbers.next()?.parse().ok()?;
        let after = numbers.next()?.parse().ok()?;
        numbers.next().is_none().then_some(Self { service, part, after })
    }

    fn token(self) -> String {
        format!("{}.{}.{}", self.service, self.part, self.after)
    }
}

/// Returns the attachments that a count has found, if one has ended.
pub(super) fn attachments(counts: &LargestMailboxes) -> Option<proto::Attachments> {
    let (count, Usage { blobs, bytes }) = counts.attachments;
    counts.ended.map(|_| proto::Attachments { count, blobs, bytes })
}

impl Service {
    /// Returns one page of sessions.
    pub(super) fn sessions(&self, request: &ListSessionsRequest) -> Result<ListSessionsResponse, Status> {
        let size = page_size(request.page_size);
        let mut cursor = self.page_start(&request.page_token, Cursor::parse)?.unwrap_or(Cursor::START);
        let mut sessions = Vec::new();
        let mut last = None;
        while let Some(service) = SERVICES.get(cursor.service) {
            let is_requested = request.service() == proto::Service::Unspecified || request.service() == *service;
            if !is_requested || cursor.part >= self.parts_of(*service) {
                cursor = Cursor { service: cursor.service + 1, ..Cursor::START };
                continue;
            }
            // One session more than fit into the page shows that there is another page.
            let room = size - sessions.len();
            let found =
                self.sessions_in(*service, PageQuery { part: cursor.part, after: cursor.after, limit: room + 1 });
            let is_more = found.len() > room;
            for info in found.into_iter().take(room) {
                last = Some(Cursor { after: info.number, ..cursor });
                sessions.push(self.session(*service, info, request.reveal_ids));
            }
            if is_more {
                let next_page_token = last.map(|last| last.token() + &self.suffix).unwrap_or_default();
                return Ok(ListSessionsResponse { sessions, next_page_token });
            }
            cursor = Cursor { part: cursor.part + 1, after: 0, ..cursor };
        }
        Ok(ListSessionsResponse { sessions, next_page_token: String::new() })
    }

    /// Parses a page token of this process. The first page has none.
    pub(super) fn page_start<T>(&self, token: &str, parse: fn(&str) -> Option<T>) -> Result<Option<T>, Status> {
        let invalid = || Status::invalid_argument("page_token is not one that a page of this node ended with");
        (!token.is_empty()).then(|| token.strip_suffix(&self.suffix).and_then(parse).ok_or_else(invalid)).transpose()
    }

    /// Describes a session for the audit trail, with the hash of its user.
    pub(super) fn describe_session(&self, id: &str) -> Result<String, Status> {
        let (number, service) = parse_id(id, &self.suffix)?;
        let next = |part| self.sessions_in(service, PageQuery { part, after: number.saturating_sub(1), limit: 1 });
        let found = (0..self.parts_of(service)).flat_map(next).find(|info| info.number == number);
        Ok(found.map_or_else(|| id.to_owned(), |info| format!("{id} of {}", user_hash(&info.name))))
    }

    /// Ends a session.
    pub(super) fn disconnect(&self, id: &str, cut: bool) -> Result<(), Status> {
        let (number, service) = parse_id(id, &self.suffix)?;
        let found = match service {
            proto::Service::Vault => self.parts.vault.disconnect(number, cut),
            proto::Service::Mailbox => self.parts.mailbox.disconnect(number, cut),
            proto::Service::P2p => self.parts.p2p.as_ref().is_some_and(|p2p| p2p.disconnect(number)),
            proto::Service::Unspecified => false,
        };
        found.then_some(()).ok_or_else(no_session)
    }

    /// Returns the largest mailboxes.
    pub(super) async fn mailboxes(&self, request: &ListMailboxesRequest) -> ListMailboxesResponse {
        let limit = match request.limit as usize {
            0 => DEFAULT_MAILBOXES,
            limit => limit.min(MAX_LARGEST),
        };
        let counts = self.parts.mailbox.largest(request.fresh, COUNT_TIMEOUT).await;
        let mailbox = |(key, usage): &(MailboxKey, Usage)| Mailbox {
            hash: hex::encode(key.0),
            blobs: usage.blobs,
            bytes: usage.bytes,
            sessions: u32::try_from(self.parts.mailbox.sessions_of(key)).unwrap_or(u32::MAX),
        };
        ListMailboxesResponse {
            mailboxes: counts.largest.iter().take(limit).map(mailbox).collect(),
            counted: counts.counted,
            attachments: attachments(&counts),
            counted_ms: counts.ended.map_or(0, |ended| ended.0),
            counting: counts.under_way,
            error: counts.error.clone().unwrap_or_default(),
        }
    }

    fn parts_of(&self, service: proto::Service) -> usize {
        match service {
            proto::Service::Vault => self.parts.vault.session_parts(),
            proto::Service::Mailbox => self.parts.mailbox.session_parts(),
            proto::Service::P2p => usize::from(self.parts.p2p.is_some()),
            proto::Service::Unspecified => 0,
        }
    }

    fn sessions_in(&self, service: proto::Service, page: PageQuery) -> Vec<SessionInfo> {
        match service {
            proto::Service::Vault => self.parts.vault.sessions(page),
            proto::Service::Mailbox => self.parts.mailbox.sessions(page),
            proto::Service::P2p => self.parts.p2p.as_ref().map(|p2p| p2p.sessions(page)).unwrap_or_default(),
            proto::Service::Unspecified => Vec::new(),
        }
    }

    pub(super) fn session(&self, service: proto::Service, info: SessionInfo, reveal: bool) -> Session {
        let name = |name: String| if reveal || name.is_empty() { name } else { self.pseudonym(&name) };
        Session {
            id: session_id(service, info.number, &self.suffix),
            service: service.into(),
            name: name(info.name),
            mailbox: name(info.mailbox),
            address: info.address.filter(|_| reveal).map_or_else(String::new, |address| address.to_string()),
            polling: info.polling,
            proven: info.proven,
            sealed: info.sealed,
            since_ms: info.since.map_or(0, |since| since.0),
            idle_ms: info.idle.map_or(0, |idle| u64::try_from(idle.as_millis()).unwrap_or(u64::MAX)),
            queued_bytes: info.queued as u64,
            reserved: info.relayed.is_some_and(|relayed| relayed.reserved),
            circuits: info.relayed.map_or(0, |relayed| u32::try_from(relayed.circuits).unwrap_or(u32::MAX)),
        }
    }

    /// Hashes a name, so that sessions and allocations can be distinguished without revealing it.
    pub(super) fn pseudonym(&self, name: &str) -> String {
        hex::encode(&digest(&[&self.salt, name.as_bytes()])[..4])
    }
}

/// Returns the number of items in a page for the number that a request asks for.
pub(super) fn page_size(requested: u32) -> usize {
    match requested as usize {
        0 => PAGE_SIZE.0,
        size => size.min(PAGE_SIZE.1),
    }
}

/// Formats a session's id, such as `vault-17-5f3a09c2`.
fn session_id(service: proto::Service, number: u64, suffix: &str) -> String {
    format!("{}-{number}{suffix}", label(service.as_str_name(), "SERVICE_"))
}

/// Parses the id of a session of the process with this suffix.
fn parse_id(text: &str, suffix: &str) -> Result<(u64, proto::Service), Status> {
    let read = text.split_once('-').and_then(|(service, rest)| {
        let service = SERVICES.into_iter().find(|other| label(other.as_str_name(), "SERVICE_") == service)?;
        Some((rest.split('-').next()?.parse().ok()?, service))
    });
    let invalid = || Status::invalid_argument("a session's id is like vault-17-5f3a09c2: see ListSessions");
    let (number, service) = read.ok_or_else(invalid)?;
    (text == session_id(service, number, suffix)).then_some((number, service)).ok_or_else(no_session)
}

fn no_session() -> Status {
    Status::not_found("there is no session of that id at this node")
}

/// Returns the mailbox that a request names, and its description for the audit trail.
pub(super) fn mailbox(request: &proto::PurgeMailboxRequest) -> Result<(MailboxKey, String), Status> {
    let (key, user) = match &request.mailbox {
        Some(Purged::RoutingId(id)) if !(1..=MAX_NAME_BYTES).contains(&id.len()) => {
            return Err(Status::invalid_argument(format!("routing_id must have 1 to {MAX_NAME_BYTES} bytes")));
        }
        Some(Purged::RoutingId(id)) => (MailboxKey::blobs(&mailbox_id(id)), format!(" of {}", describe_user(id))),
        Some(Purged::Hash(hash)) => (mailbox_hashed(hash)?, String::new()),
        None => return Err(Status::invalid_argument("name a mailbox, by its routing_id or its hash")),
    };
    Ok((key, hex::encode(key.0) + &user))
}

/// Returns the key of the mailbox with this hash.
fn mailbox_hashed(hash: &str) -> Result<MailboxKey, Status> {
    let mut key = [0; 32];
    let read = hex::decode_to_slice(hash, &mut key);
    read.map(|()| MailboxKey(key)).map_err(|_| Status::invalid_argument("hash must be 64 hexadecimal digits"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_and_tokens_of_this_relay_are_parsed() {
        for service in SERVICES {
            assert_eq!(parse_id(&session_id(service, 17, "-a"), "-a").unwrap(), (17, service));
        }
        for bad in ["", "vault", "vault-", "vault-x", "vault-1", "vault-1-b", "17", "unspecified-1", "SERVICE_VAULT-1"]
        {
            assert!(parse_id(bad, "-a").is_err(), "{bad}");
        }
        let cursor = Cursor { service: 1, part: 63, after: u64::MAX };
        assert_eq!(Cursor::parse(&cursor.token()).unwrap(), cursor);
        for bad in ["1", "1.2", "1.2.x", "1.2.3.4", "-1.2.3"] {
            assert!(Cursor::parse(bad).is_none(), "{bad}");
        }
        assert!(mailbox_hashed(&"0".repeat(63)).is_err() && mailbox_hashed(&"0".repeat(64)).is_ok());
    }
}
