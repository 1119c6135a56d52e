//! `/health`, `/up`, `/ready`, `/problems` and `/pubkey`: answered also before the node has joined its cluster.

use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header::{CONNECTION, CONTENT_TYPE};
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};

use super::Services;
use crate::errors::json as json_response;
use waystation_config::{PeerUrl, Service};
use waystation_observe::metrics::Metrics;
use waystation_platform::time;
use waystation_runtime::join_phase::JoinPhase;
use waystation_runtime::readiness::Readiness;
use waystation_wire::dcp::time::format;

/// Time-out for counting blobs. Kubernetes gives a probe one second by default, and a disk that hangs is no reason to
/// restart a node that serves vaults and calls.
const COUNT_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the routes of probes, which never need a token.
pub fn routes() -> Router<Services> {
    Router::new().route("/health", get(health)).route("/up", get(health)).route("/ready", get(ready))
}

/// Middleware: holds requests until the node has joined its cluster, serves alone, or drains. Other regions pass,
/// because the node may be waiting for them.
pub async fn await_joining(State(joining): State<JoinPhase>, request: Request, next: Next) -> Response {
    if request.uri().path() != PeerUrl::WEBSOCKET_PATH {
        joining.ended().await;
    }
    next.run(request).await
}

/// Middleware: while the node drains, ends each connection after its response. Otherwise the node could close it at the
/// end of the drain just as a client sends the next request. Shipped agents fail if that is a poll for a response.
pub async fn end_connection(State(readiness): State<Readiness>, request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS && readiness.is_draining() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// `GET /health` and `/up`.
async fn health(State(services): State<Services>) -> Response {
    alive(&current_state(&services).await)
}

pub(super) fn alive(state: &Value) -> Response {
    json_response(StatusCode::OK, state)
}

async fn current_state(services: &Services) -> Value {
    let counted = tokio::time::timeout(COUNT_TIMEOUT, services.mailbox.blobs()).await;
    state(&services.edge.metrics, services.readiness.is_draining(), counted.ok().and_then(Result::ok))
}

/// The body of probes has the members that the original DCP and Vauchi relays return, and those that the documentation of DCP's
/// relay names. `blob_count` is `null` if the store cannot be read in time.
pub(super) fn state(metrics: &Metrics, is_draining: bool, blobs: Option<u64>) -> Value {
    let uptime = metrics.uptime_secs().floor() as u64;
    json!({
        "status": if is_draining { "draining" } else { "ok" },
        "version": env!("CARGO_PKG_VERSION"),
        "protocol_version": "1",
        "connections": metrics.edge.websockets.get(),
        "uptime": uptime,
        "uptime_seconds": uptime,
        "blob_count": blobs,
        "timestamp": format(time::now()),
    })
}

/// `GET /ready`: 200 while the node serves, 503 before that and while it drains.
async fn ready(State(services): State<Services>) -> Response {
    let state = current_state(&services).await;
    readiness(services.readiness.is_ready(), state)
}

/// The body has the members of `/health` too, as that of Vauchi's relay has.
pub(super) fn readiness(ready: bool, mut state: Value) -> Response {
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    state["ready"] = ready.into();
    json_response(status, &state)
}

/// `GET /problems` of the port for metrics: 200 while the node is ready, and knows of no problem of its own and no loss
/// of data. It names only their kinds, because it asks for no token.
pub async fn problems(State(services): State<Services>) -> Response {
    let problems = &services.edge.metrics.problems;
    let mut kinds: Vec<_> = problems.list().into_iter().map(|problem| problem.kind).collect();
    kinds.dedup();
    if !services.readiness.is_ready() {
        kinds.insert(0, "not_ready".to_owned());
    }
    match kinds.is_empty() {
        true => json_response(StatusCode::OK, &json!({"status": "ok"})),
        false => json_response(StatusCode::SERVICE_UNAVAILABLE, &json!({"status": kinds.join(", ")})),
    }
}

/// `GET /pubkey`: the relay's public Noise key, which only mailbox clients use.
pub async fn pubkey(State(services): State<Services>) -> Response {
    if let Some(refusal) = services.gate.refusal(Service::Mailbox) {
        return refusal;
    }
    ([(CONTENT_TYPE, "text/plain; charset=utf-8")], services.noise_public_key.to_string()).into_response()
}
