//! Formats the refusal of an HTTP request as "problem details" (RFC 9457), a JSON body that programs and people can
//! both read. These are unrelated to the problems that a node reports to its operator.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, StatusCode};
use serde_json::json;

use super::errors;

/// The refusal of a request.
pub struct Problem {
    pub status: StatusCode,
    /// A stable identifier by which programs tell refusals apart.
    pub reason: &'static str,
    /// The explanation for people.
    pub detail: &'static str,
    /// The wait before a retry, which is sent both as the header `Retry-After` and as the member `retry_after_ms`.
    pub retry_after: Option<Duration>,
    /// The error code for clients of the vault service, if they can get this refusal. Their protocol, DCP, has them
    /// read only the JSON member `error`.
    pub dcp_code: Option<&'static str>,
}

impl Problem {
    pub fn new(status: StatusCode, reason: &'static str, detail: &'static str) -> Self {
        Self { status, reason, detail, retry_after: None, dcp_code: None }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Self { status, reason, detail, retry_after, dcp_code } = self;
        // Without a `type`, the title is the phrase of the status (RFC 9457, section 4.2.1).
        let mut problem =
            json!({"title": status.canonical_reason(), "status": status.as_u16(), "detail": detail, "reason": reason});
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if let Some(wait) = retry_after {
            let millis = u64::try_from(wait.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
            problem["retry_after_ms"] = millis.into();
            headers.insert(RETRY_AFTER, millis.div_ceil(1000).into());
        }
        if let Some(code) = dcp_code {
            problem["error"] = json!({"code": code, "message": detail});
        }
        (headers, errors::json(status, &problem)).into_response()
    }
}
