//! Finds the bearer token of an HTTP request (RFC 6750), and provides the middleware that requires one.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::AUTHORIZATION;
use percent_encoding::percent_decode_str;

use super::{Auth, AuthRefusal};
use crate::client::ClientInfo;
use crate::problem::Problem;
use crate::rate;
use waystation_config::Service;
use waystation_domain::spelling::bearer;
use waystation_security::admission::Admission;

/// Returns the token in a request's `Authorization` header, or else in its query. Browsers cannot set headers on a
/// WebSocket, so they have to use the query.
pub fn token_of(request: &Request) -> Option<String> {
    let in_header = request.headers().get_all(AUTHORIZATION).iter().find_map(|value| bearer(value.to_str().ok()?));
    let in_query = || {
        let encoded = request.uri().query()?.split('&').find_map(|pair| pair.strip_prefix("access_token="))?;
        Some(percent_decode_str(encoded).decode_utf8_lossy().trim().to_owned())
    };
    in_header.map(str::to_owned).or_else(in_query).filter(|token| !token.is_empty())
}

impl Auth {
    /// Makes `routes` refuse requests without a valid token for one of the `wanted` services. An admitted request gets
    /// its `Subject` and `Admitted` as extensions.
    pub(crate) fn guard<S: Clone + Send + Sync + 'static>(
        self: &Arc<Self>,
        wanted: &[Service],
        routes: Router<S>,
    ) -> Router<S> {
        routes.route_layer(from_fn_with_state((self.clone(), Arc::<[Service]>::from(wanted)), require_token))
    }
}

/// Middleware that checks the token. Each attempt is charged to the client's address and refunded if the token is
/// valid, so that only failed attempts are rate-limited by address.
async fn require_token(
    State((auth, wanted)): State<(Arc<Auth>, Arc<[Service]>)>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Err(limited) = rate::charge_budget(&auth.edge, &request, Admission::token) {
        let detail = "too many requests from your address were not admitted: wait, and repeat";
        let problem = Problem::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", detail);
        let retry_after = Some(limited.retry_after);
        return Problem { retry_after, dcp_code: Some("RELAY_RATE_LIMITED"), ..problem }.into_response();
    }
    let address = ClientInfo::of(&auth.edge, request.extensions(), request.headers()).key;
    let token = token_of(&request);
    match auth.admit(token.as_deref(), &wanted).await {
        Ok(admitted) => {
            auth.edge.admission.refund_token(address);
            request.extensions_mut().insert(admitted.subject.clone());
            let signer = admitted.signer;
            request.extensions_mut().insert(admitted);
            let response = next.run(request).await;
            // A request may wait for long, and must not outlast its key.
            if auth.has_withdrawn(signer) {
                auth.count(AuthRefusal::Expired, address);
                return AuthRefusal::Expired.into_response();
            }
            response
        }
        Err(why) => {
            if why.is_of_subject() {
                auth.edge.admission.refund_token(address);
            }
            auth.count(why, address);
            why.into_response()
        }
    }
}
