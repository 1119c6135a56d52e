//! Calls to the push service, with a few retries while it is unavailable or its rate limit is reached.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};

use super::PushService;
use waystation_config::Secret;
use waystation_observe::metrics::{Metrics, count};
use waystation_outbound::{OutboundClient, OutboundError};
use waystation_platform::backoff::Backoff;
use waystation_wire::expo;

/// The time-out of one attempt.
pub const PUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Most attempts of one call.
pub(super) const PUSH_ATTEMPTS: u32 = 4;

/// The longest response that is read, in bytes. A longer one closes the connection.
const MAX_ANSWER_BYTES: usize = 64 * 1024;

/// A client of one push service.
pub(super) struct PushClient {
    client: OutboundClient,
    access_token: Option<Secret>,
    /// The longest pause before the second attempt; it doubles before each further one.
    retry_delay: Duration,
}

/// A call that failed.
pub(super) struct CallError {
    pub(super) failure: OutboundError,
    /// The tokens of each project, if the service refused to serve several projects in one call.
    pub(super) projects: Vec<Vec<String>>,
    /// Whether a retry may succeed.
    is_retryable: bool,
}

impl From<OutboundError> for CallError {
    fn from(failure: OutboundError) -> Self {
        Self { failure, projects: Vec::new(), is_retryable: false }
    }
}

impl PushClient {
    /// Creates a client of `service`.
    ///
    /// # Errors
    /// If the TLS library rejects its configuration, which no setting of the operator can cause.
    pub(super) fn new(service: &PushService) -> Result<Self, rustls::Error> {
        let client = service.outbound.client(PUSH_TIMEOUT)?;
        Ok(Self { client, access_token: service.access_token.clone(), retry_delay: service.delays.retry })
    }

    /// The header with the access token that is in force now.
    fn authorization(&self) -> Option<HeaderValue> {
        let token = self.access_token.as_ref().map(Secret::current).filter(|token| !token.expose().is_empty())?;
        let mut value = HeaderValue::from_bytes(&[b"Bearer ", token.expose()].concat()).ok()?;
        value.set_sensitive(true);
        Some(value)
    }

    /// Posts the result of `body`, which is called for each attempt, and returns the response body.
    ///
    /// # Errors
    /// The error of the last attempt, or of `body`.
    pub(super) async fn post(
        &self,
        url: &Uri,
        metrics: &Metrics,
        body: impl Fn() -> Result<Bytes, OutboundError>,
    ) -> Result<Bytes, CallError> {
        let mut backoff = Backoff::new(self.retry_delay, self.retry_delay.saturating_mul(1 << PUSH_ATTEMPTS));
        let mut left = PUSH_ATTEMPTS;
        loop {
            left = left.saturating_sub(1);
            match self.post_once(url, metrics, body()?).await {
                Err(error) if error.is_retryable && left > 0 => {}
                last => return last,
            }
            backoff.wait().await;
        }
    }

    async fn post_once(&self, url: &Uri, metrics: &Metrics, body: Bytes) -> Result<Bytes, CallError> {
        let mut request = Request::post(url)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json");
        if let Some(authorization) = self.authorization() {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request.body(Full::new(body)).map_err(|error| OutboundError::new("unbuildable", &error))?;
        let answer = async {
            let answer = self.client.request(request).await.map_err(|error| broken(&error))?;
            let status = answer.status();
            // The body is read to its end, so that the connection can be reused.
            let body = Limited::new(answer.into_body(), MAX_ANSWER_BYTES).collect().await;
            Ok::<_, CallError>((status, body.map_err(|error| broken(&*error))?.to_bytes()))
        };
        let (status, body) = match tokio::time::timeout(PUSH_TIMEOUT, answer).await {
            Ok(answer) => answer?,
            Err(elapsed) => {
                return Err(CallError { is_retryable: true, ..OutboundError::new("timed_out", &elapsed).into() });
            }
        };
        let refusal = expo::push_error(&body);
        if status.is_success() && refusal.is_none() {
            return Ok(body);
        }
        let is_rate_limited = status == StatusCode::TOO_MANY_REQUESTS;
        let unknown = || expo::PushError {
            error: if is_rate_limited { expo::TOO_MANY_REQUESTS } else { expo::OTHER },
            projects: Vec::new(),
        };
        let expo::PushError { error, projects } = refusal.unwrap_or_else(unknown);
        count(&metrics.vault.push_errors, error);
        let failure = OutboundError { reason: "refused", cause: format!("{status}, error {error}") };
        Err(CallError { failure, projects, is_retryable: is_rate_limited || status.is_server_error() })
    }
}

/// Classifies a connection that failed or broke. A retry does not help if the certificate is not trusted.
fn broken(error: &(dyn Error + 'static)) -> CallError {
    let is_tls = std::iter::successors(Some(error), |error| cause(*error)).any(|error| error.is::<rustls::Error>());
    CallError { is_retryable: !is_tls, ..OutboundError::new("failed", error).into() }
}

/// The cause of an error. `io::Error` does not include the error that it wraps in its sources.
fn cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error.downcast_ref::<io::Error>() {
        Some(outer) => outer.get_ref().map(|inner| inner as _),
        None => error.source(),
    }
}
