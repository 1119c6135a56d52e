//! Refuses HTTP requests from networks that an operator has blocked. Blocked subjects and keys are refused elsewhere,
//! at the point where the client proves them.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::CONNECTION;

use super::Edge;
use super::auth::AuthRefusal;
use super::client::ClientInfo;
use super::refusal::Refused;

/// Middleware that answers a blocked address with 403. It also closes the connection, unless that comes from a proxy
/// and so carries other clients too.
pub async fn refuse_networks(State(edge): State<Edge>, request: Request, next: Next) -> Response {
    let blocked = edge.blocks().and_then(|blocks| {
        Some(ClientInfo::of(&edge, request.extensions(), request.headers()))
            .filter(|client| blocks.has_address(client.address))
    });
    let Some(client) = blocked else { return next.run(request).await };
    edge.refuse(Refused::Blocked, client.address);
    ((!client.proxied).then_some([(CONNECTION, "close")]), AuthRefusal::Blocked).into_response()
}
