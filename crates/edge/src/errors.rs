//! HTTP error responses that belong to no route, in the formats of the original relay, and a helper for JSON responses.
//! Most have the format of Fastify. The one for rate limits is DCP's own: by its code, agents tell a limit from a relay
//! that is unavailable.

use axum::body::Body;
use axum::extract::{OriginalUri, Request};
use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, Method, StatusCode};
use serde::Serialize;
use serde_json::json;

use waystation_security::limiter::RateLimited;

/// Returns a response with a JSON body.
#[must_use]
pub fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let Ok(body) = serde_json::to_vec(value) else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    json_text(status, body)
}

/// Returns a response whose body is JSON already.
pub(super) fn json_text(status: StatusCode, body: impl Into<Body>) -> Response {
    (status, [(CONTENT_TYPE, HeaderValue::from_static("application/json; charset=utf-8"))], body.into()).into_response()
}

/// Why a request's body was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// No body, or JSON `null`.
    #[error("Body cannot be empty when content-type is set to 'application/json'")]
    Empty,
    /// Not JSON.
    #[error("Body is not valid JSON but content-type is set to 'application/json'")]
    InvalidJson,
    /// Another content type, or none.
    #[error("Unsupported Media Type: {0}")]
    MediaType(String),
    /// Longer than the limit.
    #[error("Request body is too large")]
    TooLarge,
    /// Not complete within the time-out.
    #[error("Request body did not arrive in time; send it again")]
    Timeout,
    /// The connection broke, or the body is no valid HTTP body.
    #[error("Request body size did not match Content-Length")]
    Broken,
}

impl IntoResponse for BodyError {
    fn into_response(self) -> Response {
        let (status, code) = match self {
            Self::Empty => (StatusCode::BAD_REQUEST, "FST_ERR_CTP_EMPTY_JSON_BODY"),
            Self::InvalidJson => (StatusCode::BAD_REQUEST, "FST_ERR_CTP_INVALID_JSON_BODY"),
            Self::MediaType(_) => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "FST_ERR_CTP_INVALID_MEDIA_TYPE"),
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "FST_ERR_CTP_BODY_TOO_LARGE"),
            Self::Timeout => (StatusCode::REQUEST_TIMEOUT, "FST_ERR_CTP_BODY_TIMEOUT"),
            Self::Broken => (StatusCode::BAD_REQUEST, "FST_ERR_CTP_INVALID_CONTENT_LENGTH"),
        };
        let error = status.canonical_reason().unwrap_or_default();
        json(status, &json!({"statusCode": status.as_u16(), "code": code, "error": error, "message": self.to_string()}))
    }
}

/// The response to a request from an address that has used up its budget.
pub fn rate_limited(limited: RateLimited) -> Response {
    let seconds = limited.retry_after_secs();
    let message = format!("Rate limit exceeded for your address. Try again in {seconds} seconds.");
    // The members besides `error` have the format of Fastify, for clients that read those.
    let body = json!({
        "error": {"code": "RELAY_RATE_LIMITED", "message": message},
        "statusCode": 429,
        "code": "FST_ERR_RATE_LIMITED",
        "message": message,
    });
    ([(RETRY_AFTER, HeaderValue::from(seconds))], json(StatusCode::TOO_MANY_REQUESTS, &body)).into_response()
}

/// Returns 404 for a path without a route, or without one for this method. `uri` includes the query.
#[must_use]
pub fn not_found(method: &Method, uri: &http::Uri) -> Response {
    let uri = uri.path_and_query().map_or("/", |uri| uri.as_str());
    let message = format!("Route {method}:{uri} not found");
    json(StatusCode::NOT_FOUND, &json!({"message": message, "error": "Not Found", "statusCode": 404}))
}

/// The router's fallback, also for a known path with another method.
pub async fn unknown_route(OriginalUri(uri): OriginalUri, request: Request) -> Response {
    not_found(request.method(), &uri)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http_body_util::BodyExt;

    use super::*;

    async fn text(response: Response) -> String {
        String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn an_unknown_route_is_named_with_its_query() {
        let response = not_found(&Method::GET, &"/x?y=1".parse().unwrap());
        assert_eq!(response.status(), 404);
        let expected = r#"{"message":"Route GET:/x?y=1 not found","error":"Not Found","statusCode":404}"#;
        assert_eq!(text(response).await, expected);
    }

    #[tokio::test]
    async fn body_errors_have_the_shape_that_clients_know() {
        let response = BodyError::TooLarge.into_response();
        assert_eq!(response.status(), 413);
        let expected = concat!(
            r#"{"statusCode":413,"code":"FST_ERR_CTP_BODY_TOO_LARGE","error":"Payload Too Large","#,
            r#""message":"Request body is too large"}"#
        );
        assert_eq!(text(response).await, expected);
    }

    #[tokio::test]
    async fn a_response_to_a_rate_limited_request_has_the_time_to_retry() {
        let response = rate_limited(RateLimited { retry_after: Duration::from_millis(1500) });
        assert_eq!(response.status(), 429);
        assert_eq!(response.headers()[RETRY_AFTER], "2");
        let body: serde_json::Value = serde_json::from_str(&text(response).await).unwrap();
        let message = "Rate limit exceeded for your address. Try again in 2 seconds.";
        assert_eq!(body["error"], json!({"code": "RELAY_RATE_LIMITED", "message": message}));
        assert_eq!((&body["statusCode"], &body["message"]), (&json!(429), &json!(message)));
    }
}
