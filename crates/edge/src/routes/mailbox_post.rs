//! `POST /v1/mailboxes/ID`: stores the body of the request as a blob. Refusals have the form of RFC 9457.

use std::num::NonZeroU64;
use std::time::Duration;

use axum::RequestExt;
use axum::extract::{Path, Query, Request, State};
use axum::response::Response;
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde_json::json;

use super::{Services, disabled};
use crate::client::{ClientInfo, account_of};
use crate::errors::{self, BodyError};
use crate::problem::Problem;
use crate::refusal::Refused;
use crate::{body, rate};
use waystation_config::Service;
use waystation_mailbox::Post;
use waystation_security::admission::Admission;
use waystation_wire::vauchi::extensions::{Failure, Reason};
use waystation_wire::vauchi::payload::Status;

const IDEMPOTENCY_KEY: &str = "idempotency-key";

#[derive(Deserialize)]
struct Parameters {
    #[serde(default)]
    sender_id: String,
    ttl_secs: Option<NonZeroU64>,
    wake: Option<String>,
    to_key: Option<String>,
}

/// Stores the blob, and answers 201 once it is durable. A repeat with its `Idempotency-Key` gets 201 too.
pub async fn store(State(services): State<Services>, mut request: Request) -> Result<Response, Problem> {
    let Services { edge, gate, mailbox, .. } = &services;
    if !gate.passes(Service::Mailbox) {
        return Err(Reason::Unsupported.into());
    }
    rate::charge(edge, &mut request, Admission::request)
        .map_err(|limited| Failure::rate_limited(limited.retry_after))?;
    let Path(recipient_id) = request.extract_parts().await.map_err(|_| Reason::Malformed)?;
    let Query(Parameters { sender_id, ttl_secs, wake, to_key }) =
        request.extract_parts().await.map_err(|_| Reason::Malformed)?;
    let lifetime = ttl_secs.map(|seconds| Duration::from_secs(seconds.get()));
    let wakes = wake.as_deref().map_or(Ok(true), flag)?;
    let to_key = to_key.as_deref().map_or(Ok(false), flag)?;
    let message_id = idempotency_key(request.headers())?;
    let address = ClientInfo::of(edge, request.extensions(), request.headers()).address;
    let account = account_of(edge, &request);
    let subject = request.extensions_mut().remove();
    let body = body::bytes(request, &edge.settings, &account).await.inspect_err(|error| {
        if *error == BodyError::TooLarge {
            edge.refuse(Refused::TooBig, address);
        }
    })?;
    let post = Post { address, subject, sender_id, recipient_id, to_key, message_id, body, lifetime, wakes };
    let is_charged = post.subject.is_none();
    let message_id = mailbox.post(post).await.inspect_err(|failure| {
        if is_charged && failure.reason == Reason::RateLimited {
            edge.admission.refund_request(address.into());
        }
    })?;
    Ok(errors::json(StatusCode::CREATED, &json!({"message_id": message_id, "status": Status::Stored.name()})))
}

/// Reads a flag as HTTP libraries write it: Python's sends `False`, and PHP's `0`.
fn flag(text: &str) -> Result<bool, Reason> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(Reason::Malformed),
    }
}

/// Reads the `Idempotency-Key` header, either in quotes as the IETF draft specifies, or bare as most clients send it.
fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, Reason> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let text = std::str::from_utf8(value.as_bytes()).map_err(|_| Reason::Malformed)?;
    let key = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
    // An empty key usually comes from an unset variable. Ignore it, or all messages would be duplicates of the first.
    Ok((!key.is_empty()).then(|| key.to_owned()))
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let (status, detail) = match failure.reason {
            Reason::RateLimited => (StatusCode::TOO_MANY_REQUESTS, "you have sent too many messages: wait, and repeat"),
            Reason::Unavailable => (
                StatusCode::SERVICE_UNAVAILABLE,
                "this node cannot store blobs now: repeat with the same Idempotency-Key, at any node",
            ),
            Reason::NodeFull => (StatusCode::INSUFFICIENT_STORAGE, "this node has no room for your blob: try another"),
            // These are not 5xx, because a load balancer might then take a healthy node out of service.
            Reason::MailboxFull => (StatusCode::CONFLICT, "the mailbox is full until its owner fetches what waits"),
            Reason::SenderShare => {
                (StatusCode::CONFLICT, "your share of the mailbox is full until its owner fetches what waits")
            }
            Reason::SubjectQuota => {
                (StatusCode::CONFLICT, "your storage quota is full until recipients fetch what you have sent")
            }
            Reason::RecipientGone => {
                (StatusCode::GONE, "the operator has blocked the recipient's key for good: stop writing to it")
            }
            Reason::NotAKey => (
                StatusCode::CONFLICT,
                "another client uses this id as its routing token, until the holder of the key connects",
            ),
            Reason::TooLarge => {
                (StatusCode::PAYLOAD_TOO_LARGE, "the body exceeds RELAY_MAX_MESSAGE_SIZE or 16 MiB: send it in parts")
            }
            Reason::Unsupported => (StatusCode::FORBIDDEN, disabled::reason(Service::Mailbox)),
            Reason::NoiseRequired => {
                (StatusCode::FORBIDDEN, "this node takes blobs only over Noise: see RELAY_REQUIRE_NOISE_ENCRYPTION")
            }
            Reason::Malformed => (
                StatusCode::BAD_REQUEST,
                "the mailbox must be 64 hex digits, sender_id and Idempotency-Key text of at most 256 bytes, \
                 ttl_secs a whole number above 0, and wake and to_key true or false",
            ),
            // These concern proofs, chains, devices and subscriptions, which exist only on a WebSocket.
            Reason::NotOwner
            | Reason::TooManyDevices
            | Reason::EndpointRefused
            | Reason::Blocked
            | Reason::OutOfOrder
            | Reason::NotFound
            | Reason::TooManyRefused
            | Reason::Anonymous
            | Reason::ClockSkew
            | Reason::InvalidProof
            | Reason::NonceReused => (StatusCode::FORBIDDEN, "you may not store this blob"),
        };
        let retry_after = failure.retry_after_ms().map(Duration::from_millis);
        Self { retry_after, ..Self::new(status, failure.reason.name(), detail) }
    }
}

impl From<Reason> for Problem {
    fn from(reason: Reason) -> Self {
        Failure::from(reason).into()
    }
}

impl From<BodyError> for Problem {
    fn from(error: BodyError) -> Self {
        let status = match error {
            BodyError::TooLarge => return Reason::TooLarge.into(),
            BodyError::Timeout => StatusCode::REQUEST_TIMEOUT,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::new(status, Reason::Malformed.name(), "the body did not arrive whole: send it again")
    }
}
