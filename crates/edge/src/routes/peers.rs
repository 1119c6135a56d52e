//! `POST /v1/peers/PEER_ID`: admits a libp2p peer for as long as the request's token is valid.

use axum::extract::{Path, Query, Request, State};
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::{get, post};
use axum::{RequestExt, Router};
use http::StatusCode;
use multiaddr::PeerId;
use serde::Deserialize;
use serde_json::json;

use super::{Services, mailbox};
use crate::auth::{Admitted, RETRY_AFTER, token_of};
use crate::cors::{self, Cors};
use crate::errors;
use crate::problem::Problem;
use waystation_config::Service;
use waystation_observe::refusals::Refusal;
use waystation_p2p::admission::{PassRefusal, Poster, is_signed_by};
use waystation_platform::time;

const PATH: &str = "/v1/peers/{id}";

/// The optional proof that the caller has the peer's key, in hexadecimal.
#[derive(Deserialize)]
struct Proof {
    signature: Option<String>,
    key: Option<String>,
}

/// Returns the route, which pages of any origin may use, like that for TURN credentials.
pub fn routes(services: &Services) -> Router<Services> {
    let mut routes = Router::new().route(PATH, post(admit).options(errors::unknown_route));
    if let Some(auth) = &services.auth {
        routes = auth.guard(&[Service::P2p, Service::Mailbox], routes);
    }
    // Mailbox clients may use any path.
    let sockets = Router::new().route(PATH, get(mailbox::socket));
    sockets.merge(routes.route_layer(from_fn_with_state(Cors::any(), cors::apply)))
}

async fn admit(State(services): State<Services>, mut request: Request) -> Result<Response, Problem> {
    let admitted = request.extensions_mut().remove::<Admitted>();
    let (Some(auth), Some(passes), Some(token)) = (&services.auth, &services.passes, admitted) else {
        return Err(Problem::new(StatusCode::FORBIDDEN, "unsupported", "admission is off, so peers need no token"));
    };
    let detail = "the path must end in a peer id such as 12D3KooW…, and a signature must be that peer's, in hex";
    let malformed = Problem::new(StatusCode::BAD_REQUEST, "malformed", detail);
    let (peer, is_signed) = peer_of(request).await.ok_or(malformed)?;
    let Admitted { subject, services: listed, limits, expires, signer } = token;
    let poster = Poster { subject: subject.key(), services: listed, limits, expires, signer };
    let issued = passes.issue(peer, is_signed, poster, auth.max_connections(&limits)).await;
    let metrics = &services.edge.metrics;
    let expires = issued.inspect_err(|why| metrics.refuse(&metrics.edge.not_admitted, why, None))?;
    Ok(errors::json(StatusCode::OK, &json!({"peer_id": peer.to_base58(), "ttl": expires.since(time::now()).as_secs()})))
}

/// Returns the peer, and whether it has signed the token. `None` if the id or the signature is invalid.
async fn peer_of(mut request: Request) -> Option<(PeerId, bool)> {
    let peer = request.extract_parts::<Path<String>>().await.ok()?.parse().ok()?;
    let Query(Proof { signature, key }) = request.extract_parts().await.ok()?;
    let Some(signature) = signature else { return Some((peer, false)) };
    let (signature, key) = (hex::decode(signature).ok()?, key.map(hex::decode).transpose().ok()?);
    is_signed_by(&peer, key.as_deref(), &token_of(&request)?, &signature).then_some((peer, true))
}

impl From<PassRefusal> for Problem {
    fn from(why: PassRefusal) -> Self {
        let (status, detail) = match why {
            PassRefusal::Taken => (StatusCode::CONFLICT, "another user has posted this id: add the peer's signature"),
            PassRefusal::SubjectFull => (StatusCode::TOO_MANY_REQUESTS, "you have too many peer ids until some expire"),
            PassRefusal::Full => (StatusCode::SERVICE_UNAVAILABLE, "this node has too many peer ids: try another"),
            _ => (StatusCode::SERVICE_UNAVAILABLE, "a store of this cluster does not answer: try again"),
        };
        let retry_after = (why != PassRefusal::Taken).then_some(RETRY_AFTER);
        Self { retry_after, ..Self::new(status, why.label(), detail) }
    }
}
