//! The client by which the library sends OTLP over HTTP. It is ours, so that `RELAY_OUTBOUND_CA_FILE` applies.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use opentelemetry_http::{HttpClient, HttpError};
use parking_lot::Mutex;
use prost::Message;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::log_limiter::LogLimiter;
use waystation_outbound::{OutboundClient, OutboundError};

/// Longest response body that is read, in bytes; a longer one closes the connection.
const MAX_ANSWER_BYTES: usize = 64 * 1024;

/// Longest part of a collector's reason that is logged, in characters.
const MAX_REASON_CHARS: usize = 500;

/// `ExportTraceServiceResponse` of OTLP.
#[derive(Message)]
struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

/// The spans of a batch that the collector has rejected. Without any, the message is a warning.
#[derive(PartialEq, Message)]
struct PartialSuccess {
    #[prost(int64, tag = "1")]
    rejected_spans: i64,
    #[prost(string, tag = "2")]
    error_message: String,
}

/// Sends requests to one collector.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) client: OutboundClient,
    pub(super) headers: HeaderMap,
    pub(super) timeout: Duration,
    /// Requests run on this runtime, because the library exports from a thread without one.
    pub(super) runtime: Handle,
    /// Why the last request failed. The library reports each such failure as "network error".
    pub(super) cause: Mutex<Option<String>>,
    pub(super) warnings: Mutex<LogLimiter>,
}

impl Client {
    /// Logs a partial success, at most once a minute. The library counts it as a success, and OTLP forbids a retry.
    fn log_partial_success(&self, body: &[u8]) {
        let partial = ExportResponse::decode(body).ok().and_then(|response| response.partial_success);
        let Some(partial) = partial.filter(|partial| *partial != PartialSuccess::default()) else { return };
        let has_rejected = partial.rejected_spans > 0;
        let message =
            if has_rejected { "the collector has rejected spans" } else { "the collector has sent a warning" };
        if let Some(left_out) = self.warnings.lock().pass(message, Instant::now()) {
            let reason: String = partial.error_message.chars().take(MAX_REASON_CHARS).collect();
            tracing::warn!(spans = partial.rejected_spans, ?reason, left_out, "{message}");
        }
    }
}

#[async_trait::async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        request.headers_mut().extend(self.headers.clone());
        let sending = self.client.request(request.map(Full::new));
        let call = async move {
            let (head, body) = sending.await?.into_parts();
            // The body is read to its end, so that the connection can be reused for the next batch.
            Ok::<_, HttpError>(Response::from_parts(
                head,
                Limited::new(body, MAX_ANSWER_BYTES).collect().await?.to_bytes(),
            ))
        };
        let timeout = self.timeout;
        let answer = self.runtime.spawn(async move { tokio::time::timeout(timeout, call).await? }).await?;
        *self.cause.lock() = answer.as_ref().err().map(|error| OutboundError::new("failed", &**error).cause);
        if let Some(response) = answer.as_ref().ok().filter(|response| response.status().is_success()) {
            self.log_partial_success(response.body());
        }
        answer
    }
}
