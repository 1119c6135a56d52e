//! Reads request bodies with a limit on size and time, and discards what no route has read of a body.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT};
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::Utf8Bytes;
use tower::Service;

use super::errors::BodyError;
use super::settings::EdgeSettings;
use waystation_runtime::budget::{Account, Direction, Permit, SMALL_BYTES, Stall};
use waystation_runtime::pace::Pace;

/// Most bytes of a body that are read and discarded: twice the highest `RELAY_MAX_MESSAGE_SIZE`.
const MAX_DISCARDED_BYTES: usize = 128 << 20;

/// Reads a body that is one JSON value, and returns its text unchanged.
///
/// # Errors
/// As `read`, and [`BodyError::InvalidJson`]. `null` counts as an empty body ([`BodyError::Empty`]).
pub async fn json(request: Request, settings: &EdgeSettings, account: &Account) -> Result<Utf8Bytes, BodyError> {
    let text = Utf8Bytes::try_from(read(request, settings, account).await?).map_err(|_| BodyError::InvalidJson)?;
    match serde_json::from_str::<IgnoredAny>(&text) {
        Ok(_) if text.trim_ascii() == "null" => Err(BodyError::Empty),
        Ok(_) => Ok(text),
        Err(_) => Err(BodyError::InvalidJson),
    }
}

/// Reads a body with the content type of JSON, without parsing it.
///
/// # Errors
/// When the body is too long, too slow, incomplete, empty, or of another content type.
async fn read(request: Request, settings: &EdgeSettings, account: &Account) -> Result<Bytes, BodyError> {
    check(request.headers(), settings.max_message_size)?;
    let has_type = request.headers().contains_key(CONTENT_TYPE);
    let bytes = bytes(request, settings, account).await?;
    match (bytes.is_empty(), has_type) {
        (true, _) => Err(BodyError::Empty),
        (false, false) => Err(BodyError::MediaType("undefined".to_owned())),
        (false, true) => Ok(bytes),
    }
}

/// Reads a body of any content type. A large one waits for the budget, and keeps its permit until it is dropped.
///
/// # Errors
/// When the body is too long, too slow or incomplete.
pub async fn bytes(request: Request, settings: &EdgeSettings, account: &Account) -> Result<Bytes, BodyError> {
    check_length(request.headers(), settings.max_message_size)?;
    let length = announced_length(request.headers()).unwrap_or(0) as usize;
    let mut body = Limited::new(request.into_body(), settings.max_message_size);
    let mut permit = account.acquire(Direction::Incoming, length).await;
    let mut read = Vec::with_capacity(length);
    let begin = || (Pace::new(settings.handshake_timeout), Stall::new(Instant::now()));
    let (mut pace, mut stall) = begin();
    loop {
        let frame = tokio::select! {
            biased;
            frame = pace.limit(body.frame()) => frame.ok_or(BodyError::Timeout)?,
            () = account.budget().evicts(stall), if permit.bytes() > 0 => return Err(BodyError::Timeout),
        };
        let Some(frame) = frame else { return Ok(permit.attach(read.into())) };
        let data = frame.map_err(|error| classify(&*error))?.into_data().unwrap_or_default();
        if read.len() + data.len() > permit.bytes().max(SMALL_BYTES) {
            // A body in chunks has no length, so it needs room for the longest.
            permit = account.acquire(Direction::Incoming, settings.max_message_size).await;
            (pace, stall) = begin();
        }
        pace.moved(data.len());
        stall.moved(data.len(), Instant::now());
        read.extend_from_slice(&data);
    }
}

/// Charges a large response to `account` until it is written. A route that has waited for a permit passes that
/// as an extension.
pub(super) fn charged(response: Response, account: Account) -> Response {
    let length = response.body().size_hint().exact().unwrap_or(0);
    if length <= SMALL_BYTES as u64 {
        return response;
    }
    let (mut head, body) = response.into_parts();
    head.headers.insert(CONTENT_LENGTH, length.into());
    // No route streams its response, so the body is a single frame.
    let mut permit = head.extensions.remove::<Arc<Permit>>().and_then(Arc::into_inner);
    let mut charge = move |data: Bytes| {
        permit.take().unwrap_or_else(|| account.charge(Direction::Outgoing, data.len())).attach(data)
    };
    Response::from_parts(head, Body::new(body.map_frame(move |frame| frame.map_data(&mut charge))))
}

/// Has `router` answer a request. Before the response is sent, the rest of the body is read and discarded, at the
/// [`Pace`] of `timeout`. Closing the connection with unread bytes would send a reset, and the client might lose the response (RFC
/// 9112, section 9.6).
pub(super) async fn respond(
    request: http::Request<Incoming>,
    mut router: Router,
    timeout: Duration,
) -> Result<Response, Infallible> {
    let (head, incoming) = request.into_parts();
    let is_sent = !head.headers.contains_key(EXPECT);
    let body = SharedBody(Arc::new(Mutex::new(RequestBody { incoming, is_sent })));
    let response = router.call(Request::from_parts(head, Body::new(body.clone()))).await?;
    // A body that has not arrived in time is not waited for again.
    if response.status() != StatusCode::REQUEST_TIMEOUT && body.has_more() {
        let pace = Pace::new(timeout);
        let mut body = Limited::new(body, MAX_DISCARDED_BYTES).map_frame(|frame| counted(&pace, frame));
        let reading = async { while let Some(Ok(_)) = body.frame().await {} };
        // The response is the same if the body is longer or later.
        let _ = pace.limit(reading).await;
    }
    Ok(response)
}

/// Reports the data of a frame to `pace`.
fn counted(pace: &Pace, frame: Frame<Bytes>) -> Frame<Bytes> {
    pace.moved(frame.data_ref().map_or(0, Bytes::len));
    frame
}

/// A request's body, which outlives its handler.
#[derive(Clone)]
struct SharedBody(Arc<Mutex<RequestBody>>);

struct RequestBody {
    incoming: Incoming,
    /// Whether the client sends it. A client that expects an answer first is told to by the first read.
    is_sent: bool,
}

impl SharedBody {
    /// Whether the client sends bytes that nobody has read.
    fn has_more(&self) -> bool {
        let body = self.0.lock();
        body.is_sent && !body.incoming.is_end_stream()
    }
}

impl HttpBody for SharedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let mut body = self.0.lock();
        body.is_sent = true;
        Pin::new(&mut body.incoming).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().incoming.size_hint()
    }
}

/// Checks what a request says of its body.
fn check(headers: &HeaderMap, max_bytes: usize) -> Result<(), BodyError> {
    check_length(headers, max_bytes)?;
    if headers.contains_key(CONTENT_TYPE) { require_json(headers) } else { Ok(()) }
}

fn check_length(headers: &HeaderMap, max_bytes: usize) -> Result<(), BodyError> {
    let is_too_long = announced_length(headers).is_some_and(|length| length > max_bytes as u64);
    if is_too_long { Err(BodyError::TooLarge) } else { Ok(()) }
}

fn announced_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

fn require_json(headers: &HeaderMap) -> Result<(), BodyError> {
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("undefined");
    let essence = value.split(';').next().unwrap_or_default().trim();
    if essence.eq_ignore_ascii_case("application/json") { Ok(()) } else { Err(BodyError::MediaType(value.to_owned())) }
}

fn classify(error: &(dyn std::error::Error + Send + Sync + 'static)) -> BodyError {
    if error.is::<LengthLimitError>() { BodyError::TooLarge } else { BodyError::Broken }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use waystation_runtime::budget::Budget;

    async fn json(request: Request, settings: &EdgeSettings) -> Result<Utf8Bytes, BodyError> {
        super::json(request, settings, &Budget::unlimited().account(())).await
    }

    fn settings() -> EdgeSettings {
        EdgeSettings { max_message_size: 16, ..EdgeSettings::default() }
    }

    fn post(content_type: Option<&str>, body: impl Into<Body>) -> Request {
        let mut request = http::Request::post("/");
        if let Some(content_type) = content_type {
            request = request.header(CONTENT_TYPE, content_type);
        }
        request.body(body.into()).unwrap()
    }

    async fn error(content_type: &str, body: &'static str) -> BodyError {
        json(post(Some(content_type), body), &settings()).await.unwrap_err()
    }

    #[tokio::test]
    async fn exactly_the_limit_passes_and_one_byte_more_does_not() {
        let sixteen = post(Some("application/json; charset=utf-8"), r#""12345678901234""#);
        assert_eq!(json(sixteen, &settings()).await.unwrap(), r#""12345678901234""#);
        assert_eq!(error("application/json", r#""123456789012345""#).await, BodyError::TooLarge);
    }

    #[tokio::test]
    async fn each_invalid_body_has_its_error() {
        assert_eq!(error("application/json", "").await, BodyError::Empty);
        assert_eq!(error("application/json", "null").await, BodyError::Empty);
        assert_eq!(error("application/json", " null ").await, BodyError::Empty);
        assert_eq!(error("application/json", "{").await, BodyError::InvalidJson);
        let latin1 = post(Some("application/json"), b"\"\xfc\"".as_slice());
        assert_eq!(json(latin1, &settings()).await.unwrap_err(), BodyError::InvalidJson);
        assert_eq!(error("text/xml", "<a/>").await, BodyError::MediaType("text/xml".to_owned()));
        assert_eq!(json(post(None, ""), &settings()).await.unwrap_err(), BodyError::Empty);
        assert!(matches!(json(post(None, "{}"), &settings()).await.unwrap_err(), BodyError::MediaType(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_does_not_arrive_times_out() {
        let never = Body::from_stream(futures::stream::pending::<Result<Bytes, std::io::Error>>());
        let request = post(Some("application/json"), never);
        let begun = Instant::now();
        assert_eq!(json(request, &settings()).await.unwrap_err(), BodyError::Timeout);
        assert_eq!(begun.elapsed(), settings().handshake_timeout);
    }

    proptest! {
        #[test]
        fn any_body_is_accepted_or_a_client_error(body: Vec<u8>) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            let outcome = runtime.block_on(json(post(Some("application/json"), body.clone()), &settings()));
            prop_assert!(outcome.is_err() || body.len() <= 16);
        }
    }
}
