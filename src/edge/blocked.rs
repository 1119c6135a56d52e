//! Refuses the requests of blocked networks. Subjects and keys are checked where they are proven.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::CONNECTION;

use super::Edge;
use super::auth::AuthRefusal;
use super::client::ClientInfo;
use super::refusal::Refused;

/// Middleware: responds with 403, and ends the connection unless it is that of a proxy.
pub async fn refuse_networks(State(edge): State<Edge>, request: Request, next: Next) -> Response {
    let blocked = edge.blocks().and_then(|blocks| {
        Some(ClientInfo::of(&edge, request.extensions(), request.headers()))
            .filter(|client| blocks.has_address(client.address))
    });
    let Some(client) = blocked else { return next.run(request).await };
    edge.refuse(Refused::Blocked, client.address);
    ((!client.proxied).then_some([(CONNECTION, "close")]), AuthRefusal::Blocked).into_response()
}
