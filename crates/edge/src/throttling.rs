//! Has handshakes and HTTP requests wait for the node's [throttle](waystation_runtime::throttle), or refuses them.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::UPGRADE;
use http::{Method, StatusCode};
use tokio::time::Instant;

use super::Edge;
use super::client::{ClientConnection, ClientInfo};
use super::problem::Problem;
use super::refusal::Refused;
use waystation_config::PeerUrl;
use waystation_domain::address::AddressKey;
use waystation_runtime::throttle::{Claim, Verdict};

/// The credit for a handshake of TLS or of a WebSocket, and for a post, where a short message costs one.
pub(super) const HANDSHAKE_COST: usize = 4;
const POST_COST: usize = 2;

/// The paths that never wait, because they complete work: vaults fetch and answer requests, and clusters link.
const COMPLETING: [&str; 3] = ["/relay/poll", "/relay/respond", PeerUrl::WEBSOCKET_PATH];

/// Middleware: lets new work wait for credit, and responds with 503 if it is refused. Plain `GET`s fetch outcomes.
pub async fn new_work(State(edge): State<Edge>, request: Request, next: Next) -> Response {
    let cost = match request.method() {
        _ if COMPLETING.contains(&request.uri().path()) => None,
        &Method::POST => Some(POST_COST),
        _ => request.headers().contains_key(UPGRADE).then_some(HANDSHAKE_COST),
    };
    let client = ClientInfo::of(&edge, request.extensions(), request.headers());
    // The connection of a proxy carries the requests of many clients.
    let connection = request.extensions().get::<ClientConnection>().filter(|_| !client.proxied);
    if let Some(cost) = cost
        && let Err(wait) = start(&edge, client.key, connection, cost).await
    {
        let problem = Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", "The relay is overloaded.");
        return Problem { retry_after: Some(wait), dcp_code: Some("RELAY_UNAVAILABLE"), ..problem }.into_response();
    }
    next.run(request).await
}

/// Waits for credit. If the work is refused, counts that and returns the time after which the client may retry.
pub(super) async fn start(
    edge: &Edge,
    client: AddressKey,
    connection: Option<&ClientConnection>,
    cost: usize,
) -> Result<(), Duration> {
    if edge.throttle.try_start(cost) {
        return Ok(());
    }
    let since = Instant::now();
    let load = connection.map_or(cost as f32, |connection| connection.add_load(cost as f32, since));
    match edge.throttle.wait(&edge.budget.account(client), Claim { cost, load, since, is_refusable: true }).await {
        Verdict::Start => Ok(()),
        Verdict::Refuse(wait) => {
            edge.metrics.refuse(&edge.metrics.edge.refused, &Refused::Overloaded, Some(client));
            Err(wait)
        }
    }
}
