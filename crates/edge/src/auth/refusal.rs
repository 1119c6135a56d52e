//! The reasons for which a client is not admitted, and how each is reported over HTTP and over a WebSocket.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use http::header::WWW_AUTHENTICATE;
use http::{HeaderValue, StatusCode};

use crate::problem::Problem;
use waystation_observe::refusals;
use waystation_observe::refusals::Refusal;
use waystation_p2p::streams::NotAdmitted;
use waystation_security::blocklist::BLOCKED;

/// The `Retry-After` of a temporary refusal, for which no exact time is known.
pub const RETRY_AFTER: Duration = Duration::from_secs(5);

refusals! {
    /// Why a client is not admitted. The label is also the reason that the client is told.
    pub enum AuthRefusal {
        Missing = "token_missing", "RELAY_AUTH_SERVICES";
        TooLarge = "token_too_large";
        Malformed = "token_malformed";
        Algorithm = "token_algorithm";
        UnknownKey = "token_unknown_key", "RELAY_AUTH_JWKS", "RELAY_AUTH_ISSUER";
        Signature = "token_signature";
        Expired = "token_expired";
        ExpiryInMilliseconds = "token_expiry_in_milliseconds";
        NotYetValid = "token_not_yet_valid";
        Audience = "token_audience", "RELAY_AUTH_AUDIENCE";
        Issuer = "token_issuer", "RELAY_AUTH_ISSUER";
        OtherSubject = "token_subject";
        Service = "token_service";
        Limits = "token_limits";
        PeerUnavailable = "admission_unavailable";
        KeysUnavailable = "keys_unavailable";
        Blocked = "blocked";
        SubjectRate = "subject_rate", "RELAY_SUBJECT_RATE_LIMIT";
        SubjectConnections = "subject_connections", "RELAY_SUBJECT_MAX_CONNECTIONS";
    }
}

/// One thing that is wrong with a token.
#[derive(Debug)]
pub struct Fault {
    /// The reason that the client is told.
    pub refusal: AuthRefusal,
    /// The explanation for the operator. It may quote settings and claims, but never the subject or a secret.
    pub explanation: String,
}

impl From<AuthRefusal> for Fault {
    fn from(refusal: AuthRefusal) -> Self {
        refusal.because(refusal.detail())
    }
}

impl From<NotAdmitted> for AuthRefusal {
    fn from(why: NotAdmitted) -> Self {
        match why {
            NotAdmitted::Missing => Self::Missing,
            NotAdmitted::Service => Self::Service,
            NotAdmitted::Blocked => Self::Blocked,
            _ => Self::PeerUnavailable,
        }
    }
}

impl AuthRefusal {
    pub(super) fn because(self, explanation: impl Into<String>) -> Fault {
        Fault { refusal: self, explanation: explanation.into() }
    }

    /// Whether the token was valid and its subject is refused. Such a refusal is not charged to the client's address,
    /// which other users may share.
    pub(super) fn is_of_subject(self) -> bool {
        matches!(self, Self::Blocked | Self::Service | Self::SubjectRate | Self::SubjectConnections)
    }

    /// Explains the refusal to the developer of the client.
    pub(super) fn detail(self) -> &'static str {
        match self {
            Self::Missing => "this relay needs a token: send it as Authorization: Bearer, or as ?access_token=",
            Self::TooLarge => "the token is longer than 16384 bytes",
            Self::Malformed => {
                "the token must be a signed JWT with the claim exp, and sub must be a string of 1 to 256 bytes"
            }
            Self::Algorithm => {
                "the relay has no key for the algorithm of the token, or only an RSA key under 2048 bits"
            }
            Self::UnknownKey => "the JWK Set of the relay has no key with the id that the token names",
            Self::Signature => "the signature of the token does not match the keys of the relay",
            Self::Expired => "the token has expired, or its key was withdrawn: get a new one",
            Self::ExpiryInMilliseconds => "the claim exp of the token is in milliseconds, but must be in seconds",
            Self::NotYetValid => "the token is not valid yet: check the clock of the server that has signed it",
            Self::Audience => "the claim aud of the token does not match RELAY_AUTH_AUDIENCE",
            Self::Issuer => "the claim iss of the token does not match RELAY_AUTH_ISSUER",
            Self::OtherSubject => "the new token is for another subject: connect again",
            Self::Service => "the claim waystation_services of the token does not list this service",
            Self::Limits => {
                "the claim waystation_limits of the token must be an object of known limits, each a whole number \
                 above 0: `waystation token check` says which is wrong"
            }
            Self::PeerUnavailable => "this node cannot tell now whether the peer is admitted: try again",
            Self::KeysUnavailable => "this node cannot fetch the keys of tokens now: try again, at any node",
            Self::Blocked => "the operator of this relay has blocked you",
            Self::SubjectRate => "the subject of the token has sent too many requests: wait, and repeat",
            Self::SubjectConnections => "the subject of the token has too many connections",
        }
    }

    /// Returns the HTTP status, the close code of a WebSocket, and the error code that agents and vaults know.
    pub(super) fn codes(self) -> (StatusCode, u16, &'static str) {
        match self {
            Self::KeysUnavailable | Self::PeerUnavailable => {
                (StatusCode::SERVICE_UNAVAILABLE, 1013, "RELAY_UNAVAILABLE")
            }
            Self::SubjectRate | Self::SubjectConnections => (StatusCode::TOO_MANY_REQUESTS, 4429, "RELAY_RATE_LIMITED"),
            Self::Blocked => (StatusCode::FORBIDDEN, BLOCKED.0, "RELAY_UNAUTHORIZED"),
            _ => (StatusCode::UNAUTHORIZED, 4401, "RELAY_UNAUTHORIZED"),
        }
    }
}

impl IntoResponse for AuthRefusal {
    fn into_response(self) -> Response {
        let (status, _, code) = self.codes();
        let problem = Problem { dcp_code: Some(code), ..Problem::new(status, self.label(), self.detail()) };
        if status != StatusCode::UNAUTHORIZED {
            return Problem { retry_after: (self != Self::Blocked).then_some(RETRY_AFTER), ..problem }.into_response();
        }
        // A request without a token gets no error code (RFC 6750, section 3.1).
        let challenge = if self == Self::Missing { "Bearer" } else { "Bearer error=\"invalid_token\"" };
        ([(WWW_AUTHENTICATE, HeaderValue::from_static(challenge))], problem).into_response()
    }
}
