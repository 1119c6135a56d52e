//! The client port without TLS of a node that has a TLS port. Other machines get only what cannot use TLS: health
//! checks, and the challenges of a certificate authority.

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::UPGRADE;

use super::acme::CHALLENGE_PATH;
use crate::Edge;
use crate::client::ClientConnection;
use crate::problem::Problem;
use crate::refusal::Refused;

/// Returns `routes` for programs on this machine, such as a proxy or `waystation send`, and a refusal for all others.
pub fn local_clients_only(routes: Router, edge: Edge) -> Router {
    routes.layer(from_fn_with_state(edge, refuse_other_machines))
}

async fn refuse_other_machines(State(edge): State<Edge>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let is_probe = matches!(path, "/health" | "/up" | "/ready") || path.starts_with(CHALLENGE_PATH);
    // Mailbox clients may open a WebSocket on any path that has no route.
    let is_probe = is_probe && !request.headers().contains_key(UPGRADE);
    let connection = request.extensions().get::<ClientConnection>();
    if is_probe || connection.is_some_and(ClientConnection::is_local) {
        return next.run(request).await;
    }
    connection.into_iter().for_each(|connection| edge.refuse(Refused::TlsRequired, connection.address().ip()));
    let detail = "this relay serves its clients only over TLS: use its https:// or wss:// URL";
    Problem { dcp_code: Some("RELAY_UNAVAILABLE"), ..Problem::new(StatusCode::FORBIDDEN, "tls_required", detail) }
        .into_response()
}
