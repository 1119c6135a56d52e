//! The vault service's HTTP calls, independent of the HTTP server.

use std::time::Duration;

use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_cluster::claims::ClaimError;
use waystation_domain::clock::Epoch;
use waystation_domain::ids::{RequestId, VaultId};
use waystation_platform::time;
use waystation_wire::dcp::envelope::{EnvelopeError, RecordId, Unchecked};
use waystation_wire::dcp::fields::{self, Fields};
use waystation_wire::dcp::frame;
use waystation_wire::dcp::registration::{ProofRequired, Verified, verify_proof, without_proof};

use super::answers::NotTaken;
use super::pairing::{Pairing, PairingResponse};
use super::polling::Fetched;
use super::record::{NewRequest, PollToken, Submitter};
use super::refusal::{Refusal, whole_seconds};
use super::service::{Parts, VaultService};
use super::span;
use super::state::{AnswerVerdict, Polled};
use super::tickets::Tickets;
use super::waiter::{Outcome, Waiter};

/// How long a request over HTTP waits for its acceptance.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest long poll of a vault.
const MAX_LONG_POLL: Duration = Duration::from_secs(60);

/// An HTTP response: status, body, and headers beside the usual ones.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    /// The status.
    pub status: u16,
    /// The body: JSON text.
    pub body: String,
    /// Further headers.
    pub headers: Vec<(&'static str, String)>,
}

impl HttpResponse {
    /// Creates a response with this body.
    #[must_use]
    pub fn new(status: u16, body: &Value) -> Self {
        Self { status, body: body.to_string(), headers: Vec::new() }
    }

    fn error(status: u16, code: &str, message: &str, details: Option<Value>) -> Self {
        let mut error = json!({"code": code, "message": message});
        if let (Some(error), Some(details)) = (error.as_object_mut(), details) {
            error.insert("details".to_owned(), details);
        }
        Self::new(status, &json!({ "error": error }))
    }

    fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }
}

impl VaultService {
    /// `POST /relay/request`. The call `is_charged` if it has counted for the subject of a token.
    pub async fn post_request(&self, body: &str, requester: Submitter, is_charged: bool) -> HttpResponse {
        let (now, Parts { context, vaults, answers, .. }) = (time::now(), &*self.parts);
        let envelope = match Unchecked::parse(body.as_bytes()).unwrap_or_default().check(now) {
            Ok(envelope) => envelope,
            Err(error) => {
                if !is_charged && let Err(refused) = self.charge(&requester) {
                    return refused;
                }
                let details = match error {
                    EnvelopeError::TtlTooLong(ttl) => Some(json!({"ttl_ms": ttl, "max_ttl_ms": 300_000})),
                    _ => None,
                };
                return self.error(400, error.code(), &error.to_string(), details);
            }
        };
        let vault = VaultId::from(&*envelope.vault_id);
        let request = RequestId::from(&*envelope.request_id);
        let submitter = Submitter { address: requester.address, token: Some(PollToken(rand::random())) };
        let id = RecordId::of(body);
        let known = vaults.with_known(vault.as_str(), |state, _| state.is_known(&request, id)).unwrap_or(false);
        if !known
            && !is_charged
            && let Err(refused) = self.charge(&requester)
        {
            return refused;
        }
        // The frame embeds the body in another object, so surrounding white space is removed: the body is one valid
        // JSON value.
        let text = serde_json::from_str::<&RawValue>(body).map_or(body, RawValue::get);
        let (sender, outcome) = oneshot::channel();
        let new = NewRequest {
            id,
            request: request.clone(),
            frame: frame::write("request", text, now),
            expires: envelope.expires,
            submitter,
            tickets: Tickets::issue(envelope.is_repeatable),
            waiter: Waiter::Http(sender),
            span: span::request(),
        };
        let accepting = async {
            vaults.submit(vault.as_str(), new, now);
            outcome.await.ok()
        };
        // Once the node's tasks stop, nothing looks for vaults any more.
        let stop = context.supervisor.token();
        let outcome = stop.run_until_cancelled(tokio::time::timeout(ACCEPT_TIMEOUT, accepting)).await;
        match outcome.and_then(Result::ok).flatten() {
            Some(Outcome::Accepted { remaining }) => {
                answers.deadlines.insert(request.clone(), envelope.expires);
                self.replicate(&vault, &request, id);
                self.accepted(&request, remaining.unwrap_or_else(|| self.remaining(&vault)), submitter.token)
            }
            Some(Outcome::Answered(answer)) => response(&answer),
            Some(Outcome::Refused(refusal)) => self.refused_for(&vault, &refusal),
            None if envelope.is_repeatable => self.refused_for(&vault, &Refusal::Unavailable),
            // The request may be on its way to the vault.
            None => self.refused(&Refusal::Lost),
        }
    }

    /// Counts a call of `POST /relay/request` against the rate limit of its client's address. Only repeats of a known
    /// request are free.
    ///
    /// # Errors
    /// The response, if the limit is reached.
    pub fn charge(&self, requester: &Submitter) -> Result<(), HttpResponse> {
        let charged = self.parts.context.charge(requester.address.into());
        charged.map_err(|limited| self.refused(&Refusal::AddressLimit(limited.retry_after)))
    }

    /// `GET /relay/response/{request_id}`.
    pub async fn get_response(&self, request: &str, requester: Submitter) -> HttpResponse {
        match self.parts.answers.poll(request, &requester).await {
            Polled::Answered(answer) => response(&answer),
            Polled::Pending => HttpResponse::new(
                202,
                &json!({"pending": true, "request_id": request, "message": "Response not yet available"}),
            ),
            Polled::Lost => self.refused(&Refusal::Lost),
            Polled::Unknown => self.error(404, Refusal::Unknown.code(), &Refusal::Unknown.to_string(), None),
        }
    }

    /// `POST /relay/poll`: a vault fetches its requests. The poll stops waiting when its client `has_left`, because
    /// a request that it fetched then might reach nobody.
    pub async fn post_poll(&self, body: &[u8], has_left: impl Future<Output = ()>) -> HttpResponse {
        let Some(fields) = Fields::parse(body) else { return ProofError::Invalid.into() };
        let wait = fields.number("timeout_ms").unwrap_or(30_000.0);
        // Empty after polls that brought nothing: then the vault has seen no request yet.
        let last_seen = fields.raw("last_message_id").and_then(fields::text).map(|id| id.into_owned());
        let (verified, epoch) = match self.check_proof(body, None, false).await {
            Ok(proven) => proven,
            Err(error) => return error.into(),
        };
        let polling = &self.parts.polling;
        let poll = polling.begin(&verified, epoch, last_seen).await;
        if wait <= 0.0 {
            return ok(poll.no_requests());
        }
        let deadline = tokio::time::sleep(Duration::from_millis(wait as u64).min(MAX_LONG_POLL));
        let is_evicted = self.parts.context.until_evicting();
        tokio::pin!(has_left, deadline, is_evicted);
        loop {
            // Only the waiting is cut short. A fetch that was would lose its requests.
            let seen = match polling.fetch(&poll).await {
                Fetched::Response(requests) => return ok(requests),
                Fetched::Nothing { changes } => changes,
            };
            tokio::select! {
                biased;
                () = &mut has_left => break,
                () = &mut is_evicted => break,
                () = &mut deadline => break,
                () = polling.changed(&poll, seen) => {}
            }
        }
        ok(poll.no_requests())
    }

    /// `POST /relay/respond`: a vault answers. Its agent gets the body without the proof.
    pub async fn post_respond(&self, body: &str) -> HttpResponse {
        let fields = Fields::parse(body.as_bytes()).filter(|fields| fields.text("encrypted_payload").is_some());
        let Some((request, fields)) = fields.and_then(|fields| Some((fields.text("request_id")?, fields))) else {
            return self.error(400, "RELAY_INVALID_ENVELOPE", "Invalid response envelope", None);
        };
        let verified = match self.check_proof(body.as_bytes(), None, false).await {
            Ok((verified, _)) => verified,
            Err(error) => return error.into(),
        };
        let vault = verified.vault_id;
        let request = RequestId::from(&*request);
        if !self.parts.flow_control.try_pass(&vault, &request, body.len()) {
            self.parts.flow_control.reserve(&vault, &request, body.len()).await;
        }
        let answer = frame::write("response", &without_proof(&fields), time::now());
        let verdict = self
            .parts
            .vaults
            .with_known(vault.as_str(), |state, context| state.handle_vault_answer(&request, answer.clone(), context));
        match self.parts.answers.route(&vault, &request, answer, verdict.unwrap_or(AnswerVerdict::Unknown)).await {
            Ok(()) => HttpResponse::new(200, &json!({"success": true, "request_id": request.as_str()})),
            Err(why @ NotTaken::Unknown) => self.error(403, why.code(), &why.to_string(), None),
            Err(why @ NotTaken::Unavailable) => {
                self.error(503, why.code(), &why.to_string(), None).with("retry-after", 1)
            }
        }
    }

    /// `POST /v1/mobile/vaults/{vault_id}/online`: the vault counts as connected without a socket, for
    /// [`HEARTBEAT_TIMEOUT`](waystation_domain::limits::HEARTBEAT_TIMEOUT).
    pub async fn post_online(&self, vault: &str, body: &[u8]) -> HttpResponse {
        let has_key = Fields::parse(body).is_some_and(|fields| fields.text("public_key").is_some());
        if !has_key {
            return HttpResponse::new(400, &json!({"error": "Missing public_key"}));
        }
        match self.check_proof(body, Some(vault), true).await {
            Ok((verified, epoch)) => {
                self.parts.polling.begin(&verified, epoch, None).await;
                HttpResponse::new(200, &json!({"success": true, "vault_id": verified.vault_id.as_str()}))
            }
            Err(error) => error.for_phone(),
        }
    }

    /// `POST /v1/devices/push-token`.
    pub async fn post_push_token(&self, body: &[u8]) -> Result<PairingResponse, HttpResponse> {
        let token = match Pairing::read_push_token(body) {
            Ok(token) => token,
            Err(response) => return Ok(response),
        };
        let (verified, _) = self.check_proof(body, None, true).await.map_err(ProofError::for_phone)?;
        Ok(self.parts.pairing.register_push_token(&verified, &token, time::now()).await)
    }

    /// The pairing service of this node.
    #[must_use]
    pub fn pairing(&self) -> &Pairing {
        &self.parts.pairing
    }

    /// Checks the signature, key and freshness of the proof in `body`, and that it has not been used before.
    async fn check_proof(
        &self,
        body: &[u8],
        vault: Option<&str>,
        may_bind: bool,
    ) -> Result<(Verified, Epoch), ProofError> {
        let verified = verify_proof(body, vault, time::now()).map_err(|ProofRequired| ProofError::Invalid)?;
        if self.parts.context.cluster.blocklist().has_key(&verified.signing_key.0) {
            return Err(ProofError::Blocked);
        }
        match self.parts.vaults.claim(&verified, may_bind).await {
            Ok(epoch) => Ok((verified, epoch)),
            Err(ClaimError::Unavailable) => Err(ProofError::Unchecked),
            Err(_) => Err(ProofError::Invalid),
        }
    }

    /// Has another node keep a copy of a request that only this node has, so that its agent can poll there if this node
    /// dies.
    fn replicate(&self, vault: &VaultId, request: &RequestId, id: RecordId) {
        if let Some(replica) = self.parts.context.replica_for(request) {
            self.parts
                .vaults
                .with_known(vault.as_str(), |state, context| state.replicate(request, id, &replica, context));
        }
    }

    fn accepted(&self, request: &RequestId, remaining: u32, token: Option<PollToken>) -> HttpResponse {
        let body = json!({
            "queued": true, "accepted": true, "request_id": request.as_str(), "message": "Request queued for delivery",
        });
        let response = self.add_rate_limit(HttpResponse::new(202, &body), remaining);
        match token {
            Some(token) => response.with("x-relay-poll-token", token.to_text()),
            None => response,
        }
    }

    /// Adds the vault's rate limit, and how many requests it still allows.
    fn add_rate_limit(&self, response: HttpResponse, remaining: u32) -> HttpResponse {
        response.with("x-ratelimit-limit", self.parts.context.rate()).with("x-ratelimit-remaining", remaining)
    }

    /// How many requests the vault's rate limit still allows. Only the vault's home counts them, so another node goes by
    /// what that has last told it.
    fn remaining(&self, vault: &VaultId) -> u32 {
        let rate = self.parts.context.rate();
        self.parts.vaults.with_known(vault.as_str(), |state, _| state.remaining_requests(rate)).unwrap_or(rate.get())
    }

    /// Refuses a valid request. DCP's relay has the headers of the rate limit on 409 and 503 too.
    fn refused_for(&self, vault: &VaultId, refusal: &Refusal) -> HttpResponse {
        let response = self.refused(refusal);
        if matches!(response.status, 409 | 503) {
            self.add_rate_limit(response, self.remaining(vault))
        } else {
            response
        }
    }

    fn refused(&self, refusal: &Refusal) -> HttpResponse {
        let code = refusal.code();
        let message = refusal.to_string();
        let error = |status, details| HttpResponse::error(status, code, &message, details);
        let response = match refusal {
            Refusal::VaultLimit(vault, wait) => {
                let details = json!({
                    "vault_id": vault.as_str(), "limit": self.parts.context.rate().get(), "window_ms": 60_000,
                    "retry_after_ms": u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
                });
                let secs = whole_seconds(*wait);
                self.add_rate_limit(error(429, Some(details)), 0)
                    .with("x-ratelimit-reset", secs)
                    .with("retry-after", secs)
            }
            Refusal::AddressLimit(wait) | Refusal::SubjectLimit(wait) => {
                error(429, None).with("retry-after", whole_seconds(*wait).max(1))
            }
            Refusal::NotConnected(_) => error(503, None),
            Refusal::Full | Refusal::Unavailable => error(503, None).with("retry-after", 1),
            Refusal::Expired => error(400, None),
            Refusal::Lost => error(410, None),
            Refusal::Unknown => error(404, None),
            Refusal::Duplicate(request) => error(409, Some(json!({"request_id": request.as_str()}))),
        };
        // Requests that are given up are counted there; these two are not.
        if matches!(refusal, Refusal::Duplicate(_) | Refusal::AddressLimit(_)) {
            self.parts.context.metrics.vault.error(code);
        }
        response
    }

    /// Counts an error, and responds with it.
    fn error(&self, status: u16, code: &'static str, message: &str, details: Option<Value>) -> HttpResponse {
        self.parts.context.metrics.vault.error(code);
        HttpResponse::error(status, code, message, details)
    }
}

fn response(answer: &Utf8Bytes) -> HttpResponse {
    ok(frame::payload_of(answer).to_owned())
}

fn ok(body: String) -> HttpResponse {
    HttpResponse { status: 200, body, headers: Vec::new() }
}

/// Why a proof of vault ownership is rejected.
#[derive(Debug, Clone, Copy)]
enum ProofError {
    /// It is missing or wrong.
    Invalid,
    /// The owner of the name could not be determined.
    Unchecked,
    Blocked,
}

impl ProofError {
    fn parts(self) -> (u16, &'static str, String) {
        match self {
            Self::Invalid => (401, "RELAY_UNAUTHORIZED", ProofRequired.to_string()),
            Self::Blocked => (403, "RELAY_UNAUTHORIZED", "The operator has blocked this key".to_owned()),
            Self::Unchecked => (503, "RELAY_UNAVAILABLE", "The proof could not be checked; try again".to_owned()),
        }
    }

    /// The response of the routes for phones, in which `error` is a text.
    fn for_phone(self) -> HttpResponse {
        let (status, _, message) = self.parts();
        HttpResponse::new(status, &json!({ "error": message }))
    }
}

impl From<ProofError> for HttpResponse {
    fn from(error: ProofError) -> Self {
        let (status, code, message) = error.parts();
        Self::error(status, code, &message, None)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[tokio::test]
    async fn an_invalid_request_counts_against_the_rate_of_its_address() {
        let service = VaultService::alone();
        let requester = Submitter { address: Ipv4Addr::LOCALHOST.into(), token: None };
        assert_eq!(service.post_request("{}", requester, false).await.status, 400);
        assert_eq!(service.post_request("{}", requester, false).await.status, 429, "its address may send one a minute");
    }

    #[tokio::test]
    async fn a_proof_that_is_rejected_has_the_error_of_its_route() {
        let (service, message) = (VaultService::alone(), "A signed proof of vault ownership is required");
        let body = json!({
            "vault_id": "vault_demo01", "public_key": "x", "token": "ExpoPushToken[a]", "request_id": "req_1",
            "encrypted_payload": "q83v",
        });
        let body = body.to_string();
        let of_relay = json!({"error": {"code": "RELAY_UNAUTHORIZED", "message": message}});
        let of_phones = json!({ "error": message });
        for (response, expected) in [
            (service.post_poll(body.as_bytes(), std::future::pending()).await, &of_relay),
            (service.post_respond(&body).await, &of_relay),
            (service.post_online("vault_demo01", body.as_bytes()).await, &of_phones),
            (service.post_push_token(body.as_bytes()).await.unwrap_err(), &of_phones),
        ] {
            assert_eq!((response.status, response.body), (401, expected.to_string()));
        }
    }
}
