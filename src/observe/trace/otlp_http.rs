//! The client by which the library sends OTLP over HTTP. It is ours, so that `RELAY_OUTBOUND_CA_FILE` applies.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use opentelemetry_http::{HttpClient, HttpError};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::security::outbound::{OutboundClient, OutboundError};

/// Longest response body that is read, in bytes; a longer one closes the connection.
const MAX_ANSWER_BYTES: usize = 64 * 1024;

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
        answer
    }
}
