//! Calls the authority, directly or through a proxy, and bounds the time and size of each answer.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use instant_acme::{
    AuthorizationState, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeStatus, Error, HttpClient, Problem,
};
use serde_json::Value;

use super::failure::{Cause, Failure};
use waystation_domain::causes::with_causes;
use waystation_outbound::{Outbound, OutboundClient, retry_after};
use waystation_platform::time;

/// Timeout of one call.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Longest answer, in bytes. A chain of certificates has a few thousand.
const MAX_ANSWER_BYTES: usize = 256 << 10;

/// A validation that the authority asks not to poll for longer than this has failed.
const MAX_VALIDATION_DELAY: Duration = Duration::from_secs(600);

/// The client that instant-acme calls. Clones share its connections.
#[derive(Clone)]
pub(super) struct Client {
    outbound: Outbound,
    http: OutboundClient,
}

impl Client {
    pub(super) fn new(outbound: Outbound) -> Result<Self, rustls::Error> {
        Ok(Self { http: outbound.client(TIMEOUT)?, outbound })
    }

    async fn call(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Result<Response<Bytes>, Box<dyn std::error::Error + Send + Sync>> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));
        let (head, body) = self.http.request(request).await?.into_parts();
        Ok(Response::from_parts(head, Limited::new(body, MAX_ANSWER_BYTES).collect().await?.to_bytes()))
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move {
            let url = request.uri().clone();
            let failed = |cause: String| Failure::new(Cause::Unreachable, client.outbound.explain(&url, &cause));
            let answer = match tokio::time::timeout(TIMEOUT, client.call(request)).await {
                Ok(answer) => answer.map_err(|error| failed(with_causes(&*error))).and_then(check),
                Err(_) => Err(failed(format!("no answer within {TIMEOUT:?}"))),
            };
            answer.map(|answer| answer.map(Full::new).into()).map_err(|failure| Error::Other(Box::new(failure)))
        })
    }
}

/// Fails for the answers whose meaning instant-acme would lose: it drops `Retry-After` and the link of a problem, and
/// reports the error page of a proxy as malformed JSON.
fn check(answer: Response<Bytes>) -> Result<Response<Bytes>, Failure> {
    let status = answer.status();
    let wait = retry_after(answer.headers(), time::now()).unwrap_or_default();
    if status.is_success() {
        return put_off(answer.body(), wait).map_or(Ok(answer), Err);
    }
    let is_limit = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
    let problem = serde_json::from_slice::<Problem>(answer.body()).ok().filter(|problem| problem.r#type.is_some());
    // RFC 8555, section 7.3.3: this is where the operator agrees to new terms.
    let body = serde_json::from_slice::<Value>(answer.body()).unwrap_or_default();
    let link = body["instance"].as_str().filter(|link| link.starts_with("http"));
    let Failure { cause, text } = match (problem.map(Failure::from), link) {
        (Some(failure), Some(link)) => Failure { text: format!("{failure} See {link}"), ..failure },
        // The library repeats a request whose nonce was refused.
        (Some(_), None) if !is_limit => return Ok(answer),
        (Some(failure), None) => failure,
        (None, _) => {
            let cause = if status.is_server_error() { Cause::Unreachable } else { Cause::Other };
            Failure::new(cause, format!("the authority answers {status}"))
        }
    };
    Err(Failure::new(if is_limit { Cause::Limited(wait) } else { cause }, text))
}

/// Recognises an authorization whose validation has failed at an authority that reports no failure, and plans to try
/// again much later.
fn put_off(body: &[u8], wait: Duration) -> Option<Failure> {
    let is_late =
        |state: &AuthorizationState| wait > MAX_VALIDATION_DELAY && state.status == AuthorizationStatus::Pending;
    let state = serde_json::from_slice(body).ok().filter(is_late)?;
    let challenge = state.challenges.into_iter().find(|challenge| challenge.status == ChallengeStatus::Processing)?;
    let why = challenge.error.map(|problem| Failure::from(problem).text);
    let unexplained = || format!("the authority has not validated the name, and puts that off for {wait:?}");
    Some(Failure::new(Cause::Validation, why.unwrap_or_else(unexplained)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_page_of_a_proxy_is_reported_by_its_status() {
        let page = Response::builder().status(502).body(Bytes::from_static(b"<html>")).unwrap();
        assert_eq!(check(page).unwrap_err(), Failure::new(Cause::Unreachable, "the authority answers 502 Bad Gateway"));
    }
}
