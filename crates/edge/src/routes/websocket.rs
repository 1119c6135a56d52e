//! Opens WebSockets for all routes, so that the token check is in one place and no route can forget it.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::StatusCode;

use super::Services;
use crate::auth::{Denial, Grant, token_of};
use crate::client::ClientInfo;
use crate::errors::rate_limited;
use crate::rate;
use crate::upgrade::upgrade;
use waystation_config::Service;
use waystation_runtime::outbox::Outbox;
use waystation_runtime::protocol::Protocol;
use waystation_security::admission::Admission;
use waystation_security::subject::Subject;

/// The client of a new WebSocket.
pub struct Client {
    pub address: IpAddr,
    pub outbox: Outbox,
    /// The subject of the client's token, if a token was required.
    pub subject: Option<Subject>,
    /// The admission by that token, for a path at which the first message chooses the service.
    pub grant: Option<Arc<Grant>>,
    /// Is set if the client has no valid token, on a path at which only some of the services need one.
    pub denial: Option<Denial>,
}

/// Like [`open`], but answers 503 while the node drains.
pub async fn open_in_service(
    services: &Services,
    offered: &'static [Service],
    request: Request,
    build: impl FnOnce(Client) -> Box<dyn Protocol> + Send + 'static,
) -> Response {
    if services.vault.is_draining() { draining() } else { open(services, offered, request, build).await }
}

/// Checks the token if one of the `offered` services needs it, upgrades the request, and runs the protocol that `build`
/// returns. A client without a valid token is disconnected, unless another of the services is open to everybody.
pub async fn open(
    services: &Services,
    offered: &'static [Service],
    mut request: Request,
    build: impl FnOnce(Client) -> Box<dyn Protocol> + Send + 'static,
) -> Response {
    let Services { edge, gate, .. } = services;
    let mut checked = None;
    if let Some(auth) = offered.iter().find_map(|service| services.auth_of(*service)) {
        if let Err(limited) = rate::charge(edge, &mut request, Admission::upgrade) {
            return rate_limited(limited);
        }
        let address = ClientInfo::of(edge, request.extensions(), request.headers()).key;
        let wanted = offered.iter().copied().filter(|service| auth.guards(*service)).collect();
        let verdict = auth.admit_socket(token_of(&request), wanted, address).await.map(Arc::new);
        if let Ok(grant) = &verdict {
            request.extensions_mut().insert(grant.subject.clone());
        }
        checked = Some(verdict);
    }
    let is_any_open = offered.iter().any(|service| gate.serves(*service) && services.auth_of(*service).is_none());
    let build = move |info: ClientInfo, outbox: Outbox| {
        let client = Client { address: info.address, outbox: outbox.clone(), subject: None, grant: None, denial: None };
        match checked {
            None => build(client),
            Some(Ok(grant)) => {
                let protocol =
                    build(Client { subject: Some(grant.subject.clone()), grant: Some(grant.clone()), ..client });
                grant.wrap(protocol, outbox)
            }
            Some(Err(denial)) if is_any_open => build(Client { denial: Some(denial), ..client }),
            Some(Err(denial)) => denial.close(offered, &outbox),
        }
    };
    upgrade(request, edge, Box::new(build))
}

/// Rejects a WebSocket because the node drains.
pub fn draining() -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, [("retry-after", "1")], "this node is leaving service").into_response()
}
