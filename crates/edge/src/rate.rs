//! Limits the rate of requests from one address. WebSocket handshakes and polls have a budget each, and all other
//! requests share one. Admitted users count by their subject instead.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;

use super::Edge;
use super::client::ClientInfo;
use super::errors::rate_limited;
use super::refusal::Refused;
use waystation_domain::address::AddressKey;
use waystation_security::admission::Admission;
use waystation_security::limiter::RateLimited;
use waystation_security::proxies;
use waystation_security::subject::Subject;

/// Extension of a request that has been charged to its client's address.
#[derive(Debug, Clone, Copy)]
struct Charged;

/// Middleware: charges each request to its client's address, and responds with 429 when the budget is used up.
pub async fn requests_per_address(State(edge): State<Edge>, mut request: Request, next: Next) -> Response {
    match charge(&edge, &mut request, Admission::request) {
        Ok(()) => next.run(request).await,
        Err(refused) => rate_limited(refused),
    }
}

/// Middleware for polls that a client does not retry after a 429: they have a budget of their own.
pub async fn polls_per_address(State(edge): State<Edge>, request: Request, next: Next) -> Response {
    match charge_budget(&edge, &request, Admission::poll) {
        Ok(()) => next.run(request).await,
        Err(refused) => rate_limited(refused),
    }
}

/// Charges `request` to its client's address. Further calls for the same request cost nothing.
///
/// # Errors
/// The time until a retry passes, if the budget is used up.
pub fn charge(
    edge: &Edge,
    request: &mut Request,
    budget: fn(&Admission, AddressKey) -> Result<(), RateLimited>,
) -> Result<(), RateLimited> {
    if request.extensions().get::<Charged>().is_some() {
        return Ok(());
    }
    charge_budget(edge, request, budget)?;
    request.extensions_mut().insert(Charged);
    Ok(())
}

/// Charges `request` to the given budget of its client's address.
pub(super) fn charge_budget(
    edge: &Edge,
    request: &Request,
    budget: fn(&Admission, AddressKey) -> Result<(), RateLimited>,
) -> Result<(), RateLimited> {
    if request.extensions().get::<Subject>().is_some() {
        return Ok(());
    }
    let client = ClientInfo::of(edge, request.extensions(), request.headers());
    budget(&edge.admission, client.key).inspect_err(|_| {
        edge.refuse(Refused::RateLimit, client.address);
        if !client.proxied && proxies::is_forwarded(request.headers()) {
            edge.warn_unnamed_proxy(client.address);
        }
    })
}
