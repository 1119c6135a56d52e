//! Serves the files of the page, and the data for which it asks.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, Request, State};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serde::Deserialize;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::guard;
use super::poller::Poller;
use waystation_runtime::listener::Listener;

/// Most open connections; further ones wait to be accepted. A browser opens six at most.
const MAX_CONNECTIONS: usize = 64;

/// Longest head of a request, in bytes. Browsers send the cookies of all other programs on localhost.
const MAX_HEAD_BYTES: usize = 64 * 1024;

/// Timeout for the head of the next request on a connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The path, type and content of each file.
const FILES: [(&str, &str, &str); 16] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/map.css", "text/css; charset=utf-8", include_str!("page/map.css")),
    ("/database.svg", "image/svg+xml", include_str!("page/database.svg")),
    ("/main.js", SCRIPT, include_str!("page/main.js")),
    ("/api.js", SCRIPT, include_str!("page/api.js")),
    ("/databases.js", SCRIPT, include_str!("page/databases.js")),
    ("/details.js", SCRIPT, include_str!("page/details.js")),
    ("/dom.js", SCRIPT, include_str!("page/dom.js")),
    ("/federated.js", SCRIPT, include_str!("page/federated.js")),
    ("/format.js", SCRIPT, include_str!("page/format.js")),
    ("/health.js", SCRIPT, include_str!("page/health.js")),
    ("/map.js", SCRIPT, include_str!("page/map.js")),
    ("/plots.js", SCRIPT, include_str!("page/plots.js")),
    ("/problems.js", SCRIPT, include_str!("page/problems.js")),
];

#[derive(Deserialize)]
struct ClusterQuery {
    /// The time of the last point that the page has.
    #[serde(default)]
    after: u64,
}

#[derive(Deserialize)]
struct NodeQuery {
    id: String,
}

/// Serves connections forever.
pub async fn serve(listener: TcpListener, poller: Arc<Poller>) {
    let service = TowerToHyperService::new(router(poller));
    let mut listener = Listener::new(listener, "cannot accept connections to the console");
    let mut http = http1::Builder::new();
    http.max_buf_size(MAX_HEAD_BYTES).timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            (tcp, _) = listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                connections.spawn(http.serve_connection(TokioIo::new(tcp), service.clone()));
            }
            // An error concerns one connection only, such as that of a tab that was closed.
            Some(_) = connections.join_next() => {}
        }
    }
}

fn router(poller: Arc<Poller>) -> Router {
    let mut router = Router::new().route("/api/cluster", get(cluster)).route("/api/node", get(node));
    for (path, kind, content) in FILES {
        router = router.route(path, get(move || std::future::ready(([(CONTENT_TYPE, kind)], content))));
    }
    router.layer(from_fn(guarded)).with_state(poller)
}

async fn guarded(request: Request, next: Next) -> Response {
    let mut response = match guard::refusal(&request) {
        Some(refusal) => refusal.into_response(),
        None => next.run(request).await,
    };
    for (name, value) in guard::HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn cluster(State(poller): State<Arc<Poller>>, Query(query): Query<ClusterQuery>) -> Json<Value> {
    Json(poller.next(query.after).await)
}

async fn node(State(poller): State<Arc<Poller>>, Query(query): Query<NodeQuery>) -> Json<Value> {
    Json(poller.describe(&query.id).await)
}
