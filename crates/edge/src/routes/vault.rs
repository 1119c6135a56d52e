//! The routes of the vault service.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use futures::future::OptionFuture;
use http::header::{HeaderName, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use tokio_tungstenite::tungstenite::Utf8Bytes;

use super::{Services, websocket};
use crate::auth::Admitted;
use crate::client::{ClientInfo, account_of};
use crate::errors::{self, BodyError};
use crate::hangup::Hangup;
use crate::refusal::Refused;
use crate::{Edge, body};
use waystation_config::Service;
use waystation_observe::work::Work;
use waystation_platform::time;
use waystation_runtime::budget::{Account, Direction};
use waystation_security::subject::Subject;
use waystation_vault::http::HttpResponse;
use waystation_vault::pairing::Pairing;
use waystation_vault::{AgentProtocol, PairingResponse, PollToken, Submitter, VaultProtocol};

/// The header with a poll token, in requests and responses.
const POLL_TOKEN: &str = "x-relay-poll-token";

/// Returns the routes whose requests are each charged to the client's address.
pub fn charged_routes() -> Router<Services> {
    Router::new()
        .route("/relay/response/{request_id}", get(response))
        .route("/relay/poll", post(poll))
        .route("/relay/respond", post(respond))
        .route("/v1/invites/register", post(register_invite))
        .route("/v1/pairing-claims", post(submit_claim))
        .route("/v1/pairing-claims/{claim_id}/status", get(claim_status))
        .route("/v1/mobile/pairings", post(register_phone))
        .route("/v1/mobile/pairings/{invite_id}/invite", get(phone_invite))
        .route("/v1/mobile/pairings/{invite_id}/approve", post(approve_phone))
        .route("/v1/mobile/pairings/{invite_id}/deny", post(deny_phone))
        .route("/v1/mobile/vaults/{vault_id}/online", post(online))
        .route("/v1/devices/push-token", post(push_token))
}

/// Returns the route whose requests have a rate limit of their own: shipped agents poll it every two seconds, and
/// abandon the pairing at the first error.
pub fn polled_routes() -> Router<Services> {
    Router::new().route("/v1/mobile/pairings/{invite_id}/status", get(phone_status))
}

/// Returns the route that charges the client's address itself, because repeated requests are free.
pub fn self_charging_routes() -> Router<Services> {
    Router::new().route("/relay/request", post(request))
}

/// Returns the routes of WebSockets.
pub fn socket_routes() -> Router<Services> {
    Router::new().route("/ws", get(vault_socket)).route("/ws-client", get(agent_socket))
}

async fn vault_socket(State(services): State<Services>, request: Request) -> Response {
    if services.vault.evicts_vaults() {
        return websocket::draining();
    }
    let vault = services.vault.clone();
    let limit = services.edge.settings.max_message_size;
    websocket::open(&services, &[Service::Vault], request, move |client| {
        Box::new(VaultProtocol::new(vault, client.address, client.subject, client.outbox, limit))
    })
    .await
}

async fn agent_socket(State(services): State<Services>, request: Request) -> Response {
    let vault = services.vault.clone();
    websocket::open_in_service(&services, &[Service::Vault], request, move |client| {
        Box::new(AgentProtocol::new(vault, client.address, client.subject, client.outbox))
    })
    .await
}

async fn request(State(services): State<Services>, request: Request) -> Result<Response, BodyError> {
    let submitter = submitter(&services, &request);
    let is_charged = request.extensions().get::<Subject>().is_some();
    let answer = match JsonBody::from_request(request, &services).await {
        Ok(JsonBody(body)) => Ok(services.vault.post_request(&body, submitter, is_charged).await),
        Err(error) if is_charged => Err(error),
        Err(error) => services.vault.charge(&submitter).map_or_else(Ok, |()| Err(error)),
    };
    answer.map(vault_response)
}

async fn response(State(services): State<Services>, Path(id): Path<String>, request: Request) -> Response {
    let submitter = submitter(&services, &request);
    within_budget(account_of(&services.edge, &request), || services.vault.get_response(&id, submitter)).await
}

/// Makes a response whose length is not known beforehand. If the budget has no room, it is made again in its turn.
async fn within_budget<F: Future<Output = HttpResponse>>(account: Account, make: impl Fn() -> F) -> Response {
    let response = make().await;
    let length = response.body.len();
    let (permit, response) = match account.try_acquire(Direction::Outgoing, length) {
        Some(permit) => (permit, response),
        None => {
            drop(response);
            (account.acquire(Direction::Outgoing, length).await, make().await)
        }
    };
    (Extension(Arc::new(permit)), vault_response(response)).into_response()
}

async fn poll(State(services): State<Services>, request: Request) -> Result<Response, BodyError> {
    let hangup = request.extensions().get::<Hangup>().cloned();
    let key = services.auth.as_ref().zip(request.extensions().get::<Admitted>().map(|admitted| admitted.signer));
    let JsonBody(body) = JsonBody::from_request(request, &services).await?;
    let has_left = async {
        tokio::select! {
            Some(()) = OptionFuture::from(hangup.as_ref().map(Hangup::happened)) => {}
            Some(()) = OptionFuture::from(key.map(|(auth, key)| auth.withdrawn(key))) => {}
            else => std::future::pending().await,
        }
    };
    Ok(vault_response(services.vault.post_poll(body.as_bytes(), has_left).await))
}

async fn respond(State(services): State<Services>, JsonBody(body): JsonBody) -> Response {
    vault_response(services.vault.post_respond(&body).await)
}

async fn online(State(services): State<Services>, Path(vault): Path<String>, JsonBody(body): JsonBody) -> Response {
    vault_response(services.vault.post_online(&vault, body.as_bytes()).await)
}

async fn push_token(State(services): State<Services>, JsonBody(body): JsonBody) -> Response {
    services.vault.post_push_token(body.as_bytes()).await.map_or_else(vault_response, pairing_response)
}

async fn register_invite(pairing: Pairing, JsonBody(body): JsonBody) -> Response {
    pairing_response(pairing.register_invite(body.as_bytes(), time::now()).await)
}

async fn submit_claim(pairing: Pairing, JsonBody(body): JsonBody) -> Response {
    pairing_response(pairing.submit_claim(body.as_bytes(), time::now()).await)
}

async fn claim_status(pairing: Pairing, Path(id): Path<String>) -> Response {
    pairing_response(pairing.claim_status(&id, time::now()).await)
}

async fn register_phone(pairing: Pairing, JsonBody(body): JsonBody) -> Response {
    pairing_response(pairing.register_phone_pairing(body.as_bytes(), time::now()).await)
}

async fn phone_invite(pairing: Pairing, Path(id): Path<String>) -> Response {
    pairing_response(pairing.phone_invite(&id, time::now()).await)
}

async fn approve_phone(pairing: Pairing, Path(id): Path<String>, JsonBody(body): JsonBody) -> Response {
    pairing_response(pairing.approve_phone_pairing(&id, body.as_bytes(), time::now()).await)
}

async fn deny_phone(
    pairing: Pairing,
    Path(id): Path<String>,
    body: Result<JsonBody, BodyError>,
) -> Result<Response, BodyError> {
    // The path is enough for a denial; its body may be missing.
    let body = match body {
        Ok(JsonBody(body)) => body,
        Err(BodyError::Empty) => "{}".into(),
        Err(error) => return Err(error),
    };
    Ok(pairing_response(pairing.deny_phone_pairing(&id, body.as_bytes(), time::now()).await))
}

async fn phone_status(pairing: Pairing, Path(id): Path<String>) -> Response {
    pairing_response(pairing.phone_pairing_status(&id, time::now()).await)
}

fn submitter(services: &Services, request: &Request) -> Submitter {
    let token = |headers: &HeaderMap| PollToken::parse(headers.get(POLL_TOKEN)?.to_str().ok()?);
    let client = ClientInfo::of(&services.edge, request.extensions(), request.headers());
    Submitter { address: client.address, token: token(request.headers()) }
}

impl FromRequestParts<Services> for Pairing {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, services: &Services) -> Result<Self, Infallible> {
        let client = ClientInfo::of(&services.edge, &parts.extensions, &parts.headers);
        Ok(services.vault.pairing().for_client(client.key))
    }
}

/// The text of a JSON body.
struct JsonBody(Utf8Bytes);

impl FromRequest<Services> for JsonBody {
    type Rejection = BodyError;

    async fn from_request(request: Request, services: &Services) -> Result<Self, BodyError> {
        let account = account_of(&services.edge, &request);
        let body = body::json(request, &services.edge.settings, &account).await;
        if body == Err(BodyError::TooLarge) {
            services.edge.metrics.refusal_log.log(&Refused::TooBig, None);
        }
        body.map(Self)
    }
}

fn vault_response(answer: HttpResponse) -> Response {
    let mut response = json_text(answer.status, answer.body);
    for (name, value) in answer.headers {
        if let Ok(value) = HeaderValue::try_from(value) {
            response.headers_mut().insert(HeaderName::from_static(name), value);
        }
    }
    response
}

fn pairing_response(answer: PairingResponse) -> Response {
    let is_served = answer.status < 300;
    let outcome = answer.failure.map(Err).or(is_served.then_some(Ok(())));
    (outcome.map(|outcome| Extension(PairingOutcome(outcome))), json_text(answer.status, answer.body)).into_response()
}

/// How a pairing request has turned out, unless it was refused for a fault of its client.
#[derive(Clone)]
struct PairingOutcome(Result<(), String>);

/// Middleware: reports the outcomes of pairing requests.
pub async fn record_pairing(State(edge): State<Edge>, response: Response) -> Response {
    if let Some(PairingOutcome(outcome)) = response.extensions().get() {
        edge.metrics.work.record(Work::Pairing, outcome);
    }
    response
}

fn json_text(status: u16, body: impl Into<Body>) -> Response {
    errors::json_text(StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), body)
}
