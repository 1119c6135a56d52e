//! Interprets a push service's HTTP response: decides whether the push should be retried, and extracts the service's
//! explanation for the log, with secrets redacted.

use std::time::Duration;

use http::Uri;
use http::response::Parts;

use waystation_domain::text::excerpt;
use waystation_platform::time;

/// A longer `Retry-After` is capped to this.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(86_400);

/// The headers in which Microsoft explains a refusal. The other services use the body.
const REASON_HEADERS: [&str; 2] = ["x-wns-status", "x-wns-error-description"];

/// A word of a response is redacted if it has at least this length and also occurs in the endpoint's secret path.
const PATH_WORD_BYTES: usize = 5;
/// A word of at least this length is always redacted, because it may be a signature.
const TOKEN_BYTES: usize = 40;

/// Why a push was not accepted. A `Duration` is the response's `Retry-After`, or zero if it had none.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// The subscription no longer exists, and should be removed.
    #[error("the subscription has ended")]
    Gone,
    /// A rate limit of the service was exceeded. The push is retried.
    #[error("{0}")]
    Throttled(String, Duration),
    /// A server error, network error or timeout occurred. The push is retried.
    #[error("{0}")]
    Failed(String, Duration),
    /// The service refused the push, and a retry would not help.
    #[error("{0}")]
    Rejected(String),
    /// The endpoint is at an address that the node may not call.
    #[error("the host has no public address, and none in RELAY_WEB_PUSH_ALLOWED_NETWORKS")]
    Private,
}

impl PushError {
    /// Returns the `Retry-After` if this error means that the node should slow down. A server error means that only if
    /// it has the header.
    pub fn throttling(&self) -> Option<Duration> {
        match self {
            Self::Throttled(_, wait) => Some(*wait),
            Self::Failed(_, wait) if !wait.is_zero() => Some(*wait),
            _ => None,
        }
    }

    /// The value of the metric label.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Gone => "gone",
            Self::Throttled(..) => "throttled",
            Self::Failed(..) => "failed",
            Self::Rejected(_) => "rejected",
            Self::Private => "private_address",
        }
    }
}

/// Interprets the answer to a push to `endpoint`.
pub fn interpret(head: &Parts, body: &[u8], endpoint: &Uri) -> Result<(), PushError> {
    let wait = waystation_outbound::retry_after(&head.headers, time::now()).unwrap_or_default().min(MAX_RETRY_AFTER);
    let text = || describe(head, body, endpoint);
    match head.status.as_u16() {
        200..300 => Ok(()),
        404 | 410 => Err(PushError::Gone),
        // Microsoft throttles with 406.
        406 | 429 => Err(PushError::Throttled(text(), wait)),
        408 | 500.. => Err(PushError::Failed(text(), wait)),
        _ => Err(PushError::Rejected(text())),
    }
}

/// Describes a response by its status and the service's explanation. Error pages often repeat the endpoint's URL, which
/// is a secret, so its parts are redacted.
fn describe(head: &Parts, body: &[u8], endpoint: &Uri) -> String {
    let body = String::from_utf8_lossy(body);
    let headers = REASON_HEADERS.iter().filter_map(|name| head.headers.get(*name)?.to_str().ok());
    let reason = Vec::from_iter(headers.chain(body.split_whitespace())).join(" ");
    let path = endpoint.path_and_query().map_or("", |path| path.as_str());
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c);
    let hide = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        let is_secret = word.len() >= TOKEN_BYTES || (word.len() >= PATH_WORD_BYTES && path.contains(word));
        [if is_secret { "…" } else { word }, &piece[word.len()..]].concat()
    };
    let reason = excerpt(&String::from_iter(reason.split_inclusive(is_separator).map(hide)));
    format!("the service answers {}{}{reason}", head.status, if reason.is_empty() { "" } else { ": " })
}

#[cfg(test)]
mod tests {
    use http::Response;
    use proptest::prelude::*;

    use super::*;

    fn error(status: u16, (name, value): (&str, &str), body: &str) -> PushError {
        let (head, ()) = Response::builder().status(status).header(name, value).body(()).unwrap().into_parts();
        interpret(&head, body.as_bytes(), &Uri::from_static("https://push.test/upSecret?token=a%2bHidden")).unwrap_err()
    }

    #[test]
    fn microsofts_headers_are_read_and_a_wait_is_at_most_a_day() {
        assert!(matches!(error(406, ("retry-after", "9999999"), ""), PushError::Throttled(_, MAX_RETRY_AFTER)));
        let refused = error(400, ("x-wns-error-description", "Bad TTL"), "");
        assert_eq!(refused.to_string(), "the service answers 400 Bad Request: Bad TTL");
    }

    proptest! {
        #[test]
        fn a_reason_is_one_line_without_the_endpoint_or_a_signature(before in "(?s).{0,12}") {
            let body = format!("{before} POST /upSecret?token=a+Hidden t={}", "J".repeat(86));
            let text = error(403, ("a", "b"), &body).to_string();
            prop_assert!(text.ends_with("POST /…?…=a+… t=…") && !text.contains(char::is_control), "{}", text);
        }
    }
}
