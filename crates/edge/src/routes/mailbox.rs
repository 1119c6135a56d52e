//! The fallback for all paths without a route: WebSockets there belong to mailbox clients, except at `/federation`.

use axum::extract::{OriginalUri, Request, State};
use axum::response::Response;
use http::header::UPGRADE;

use super::{Services, websocket};
use crate::errors;
use crate::upgrade::upgrade_cluster;
use waystation_config::{PeerUrl, Service};
use waystation_federation::Federation;

/// Upgrades a WebSocket handshake. All other requests get 404.
pub async fn socket(State(services): State<Services>, OriginalUri(uri): OriginalUri, request: Request) -> Response {
    if !request.headers().contains_key(UPGRADE) {
        return errors::not_found(request.method(), &uri);
    }
    if uri.path() == PeerUrl::WEBSOCKET_PATH {
        // A cluster needs no token, because it authenticates inside the WebSocket.
        return match services.federation.filter(Federation::accepts_websockets) {
            Some(federation) => upgrade_cluster(request, &services.edge, federation),
            None => errors::not_found(request.method(), &uri),
        };
    }
    if let Some(refusal) = services.gate.refusal(Service::Mailbox) {
        return refusal;
    }
    let mailbox = services.mailbox.clone();
    websocket::open_in_service(&services, &[Service::Mailbox], request, move |client| {
        Box::new(mailbox.protocol(client.address, client.subject, client.outbox))
    })
    .await
}
