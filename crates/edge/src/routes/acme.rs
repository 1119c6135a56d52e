//! The route at which a certificate authority checks a name by HTTP (RFC 8555, section 8.3).

use axum::Router;
use axum::extract::{Path, State};
use axum::routing::get;
use http::StatusCode;

use waystation_acme::Challenges;

/// The path of a challenge, up to its token.
pub(super) const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// Returns the route. It neither waits for the node to join its cluster nor charges an address: behind a load balancer,
/// clients could use up the requests of the authority.
pub fn challenge_route(challenges: Challenges) -> Router {
    Router::new().route(&format!("{CHALLENGE_PATH}{{token}}"), get(answer)).with_state(challenges)
}

async fn answer(State(challenges): State<Challenges>, Path(token): Path<String>) -> Result<String, StatusCode> {
    challenges.http(&token).await.ok_or(StatusCode::NOT_FOUND)
}
