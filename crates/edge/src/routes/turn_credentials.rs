//! `GET /v1/turn-credentials`: issues temporary TURN credentials to the holder of a token, in the form of the
//! configuration for an `RTCPeerConnection`.

use axum::extract::State;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use http::StatusCode;
use http::header::CACHE_CONTROL;
use serde_json::json;

use super::Services;
use crate::auth::Admitted;
use crate::cors::{self, Cors};
use crate::errors;
use crate::problem::Problem;
use waystation_config::Service;
use waystation_platform::time;

/// Returns the route. CORS allows any origin, which is safe because browsers never attach a token automatically, as
/// they do with cookies.
pub fn routes(services: &Services) -> Router<Services> {
    // The route needs the method OPTIONS, or a preflight request would not reach its layers.
    let routes = Router::new().route("/v1/turn-credentials", get(issue).options(errors::unknown_route));
    let routes = match &services.auth {
        Some(auth) => auth.guard(&[Service::Turn], routes),
        None => routes,
    };
    routes.route_layer(from_fn_with_state(Cors::any(), cors::apply))
}

async fn issue(State(services): State<Services>, token: Option<Extension<Admitted>>) -> Result<Response, Problem> {
    let unsupported = |detail| Problem::new(StatusCode::FORBIDDEN, "unsupported", detail);
    let token = token.ok_or(unsupported("TURN credentials are only for holders of a token: see RELAY_AUTH_SECRET"))?;
    let turn = services.turn.ok_or(unsupported("this node has no TURN server: see RELAY_SERVICES"))?;
    let user = token.limits.turn_user(token.subject.key());
    let issued = turn.credentials(&user, time::now()).ok_or(Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "unavailable",
        "TURN has no public address or no secret now: see RELAY_TURN_PUBLIC_IP and RELAY_TURN_SECRET_FILE",
    ))?;
    let server = json!({"urls": issued.uris, "username": issued.username, "credential": issued.password});
    let configuration = errors::json(StatusCode::OK, &json!({"iceServers": [server], "ttl": issued.ttl}));
    Ok(([(CACHE_CONTROL, "no-store")], configuration).into_response())
}
