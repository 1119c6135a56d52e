//! Limits on the messages that are read from other clusters, before and after authentication.
//!
//! gRPC allocates memory for a message when it has seen the first five bytes, and delivers it when it is complete. So
//! the length is checked before gRPC sees it. From a sender that is not admitted yet, one short message is read, and
//! nothing after it. After that, a message may have the largest legal length, and long ones wait until their tenant's
//! quota has room.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::task::AtomicWaker;
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::Sleep;
use tonic::Status;

use waystation_cluster::links::bounded_codec::BoundedCodec;
use waystation_cluster::quota::{Limits, Permit, Permits, Tenant};

/// Longest message from a sender that is not admitted yet, in bytes: it introduces itself, or asks for a page.
pub const FIRST_LIMIT: usize = 16 << 10;

/// Longest message on a link: a frame with a message of the largest configurable size, and the data around it.
pub const BATCH_LIMIT: usize = 80 << 20;

/// Longest message with a page of a mailbox: the largest blob, and the data around it.
pub const PAGE_LIMIT: usize = 40 << 20;

/// Most bytes in a batch of more than one frame.
pub const BATCH_BYTES: usize = 64 << 10;

/// Messages up to this length need no permit.
const SHORT_BYTES: usize = 1 << 20;

/// Quota for the bytes of longer messages that are being read: each tenant can send two of the largest.
pub const READ_QUOTA: Limits = Limits { tenant: 2 * BATCH_LIMIT, all: 4 * BATCH_LIMIT };

/// How often to check whether the quota has room.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Length of gRPC's message header: a byte for compression, and the message's length.
const HEADER_BYTES: usize = 5;

/// The codec of messages between clusters. A message may have as many parts as the largest batch of more than one frame
/// has bytes.
pub type ClusterCodec<T, U> = BoundedCodec<T, U, BATCH_BYTES>;

/// Whether the sender of a stream of messages is admitted; clones stand for the same stream.
#[derive(Debug, Clone, Default)]
pub struct Admission(Arc<Decision>);

#[derive(Debug, Default)]
struct Decision {
    admitted: OnceLock<Admitted>,
    /// Wakes the task that waits for the admission.
    waker: AtomicWaker,
}

/// The limits of an admitted sender.
#[derive(Debug)]
struct Admitted {
    limit: usize,
    permits: Permits,
    tenant: Tenant,
}

impl Admission {
    /// Admits the sender: messages may have up to `limit` bytes, and long ones need permits from the tenant's quota
    /// `permits`.
    pub fn admit(&self, limit: usize, permits: &Permits, tenant: &Tenant) {
        // Only the first call counts.
        self.0.admitted.get_or_init(|| Admitted { limit, permits: permits.clone(), tenant: *tenant });
        self.0.waker.wake();
    }

    fn poll(&self, cx: &mut Context<'_>) -> Poll<&Admitted> {
        self.0.waker.register(cx.waker());
        self.0.admitted.get().map_or(Poll::Pending, Poll::Ready)
    }
}

/// The position in a stream of messages.
#[derive(Debug, Default)]
pub struct Position {
    header: [u8; HEADER_BYTES],
    /// Bytes of the current header that have been read.
    header_bytes: usize,
    /// Bytes of the current message that are still to be read.
    body_bytes: usize,
}

impl Position {
    /// Moves on over `bytes`, up to the end of the next header. Returns how many bytes that were, and the length of the
    /// message after that header if it is complete.
    pub fn advance(&mut self, bytes: &[u8]) -> (usize, Option<usize>) {
        let skipped = self.body_bytes.min(bytes.len());
        self.body_bytes -= skipped;
        let copied = (HEADER_BYTES - self.header_bytes).min(bytes.len() - skipped);
        self.header[self.header_bytes..self.header_bytes + copied].copy_from_slice(&bytes[skipped..skipped + copied]);
        self.header_bytes += copied;
        if self.header_bytes < HEADER_BYTES {
            return (skipped + copied, None);
        }
        let [_, length @ ..] = self.header;
        (self.header_bytes, self.body_bytes) = (0, u32::from_be_bytes(length) as usize);
        (skipped + copied, Some(self.body_bytes))
    }

    fn is_between(&self) -> bool {
        self.body_bytes == 0
    }
}

/// An HTTP body that is read only as far as its sender's admission and quota allow.
pub struct LimitedBody<B> {
    body: B,
    admission: Admission,
    position: Position,
    is_first: bool,
    /// The permit for the message that is being read.
    permit: Option<Permit>,
    held: Option<HeldBytes>,
    retry: Pin<Box<Sleep>>,
    on_too_long: Arc<OnTooLong>,
}

/// Called when a sender's message is too long.
pub type OnTooLong = dyn Fn(&str) + Send + Sync;

/// Bytes that were received, but may not be passed on yet.
struct HeldBytes {
    bytes: Bytes,
    /// The position after the last header that was read.
    at: usize,
    /// The length of the message after that header.
    length: usize,
}

impl<B> LimitedBody<B> {
    /// `on_too_long` is called when a message is too long.
    pub fn new(body: B, admission: Admission, on_too_long: Arc<OnTooLong>) -> Self {
        let retry = Box::pin(tokio::time::sleep(Duration::ZERO));
        let position = Position::default();
        Self { body, admission, position, is_first: true, permit: None, held: None, retry, on_too_long }
    }

    /// Passes on `bytes`, which have been checked up to `at`, up to the first message that may not be read yet.
    fn pass_on(&mut self, mut bytes: Bytes, mut at: usize, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        while at < bytes.len() {
            let begins = at + self.position.body_bytes.min(bytes.len() - at);
            let (passed, begun) = self.position.advance(&bytes[at..]);
            at += passed;
            let Some(length) = begun else { continue };
            match self.may_read(length, cx) {
                Poll::Ready(may) => may?,
                Poll::Pending => {
                    let held = bytes.split_off(begins);
                    self.held = Some(HeldBytes { bytes: held, at: at - begins, length });
                    return if bytes.is_empty() { Poll::Pending } else { Poll::Ready(Ok(bytes)) };
                }
            }
        }
        Poll::Ready(Ok(bytes))
    }

    /// Whether a message of `length` bytes may be read; pending until the sender is admitted and the quota has room.
    fn may_read(&mut self, length: usize, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        // The previous message has been read to its end.
        self.permit = None;
        let too_long = |limit: usize| {
            let text = format!("a message of {length} bytes, where {limit} may be");
            (self.on_too_long)(&text);
            Poll::Ready(Err(Status::out_of_range(text)))
        };
        let admitted = match self.admission.poll(cx) {
            Poll::Ready(admitted) => admitted,
            Poll::Pending if !self.is_first => return Poll::Pending,
            Poll::Pending if length > FIRST_LIMIT => return too_long(FIRST_LIMIT),
            Poll::Pending => {
                self.is_first = false;
                return Poll::Ready(Ok(()));
            }
        };
        if length > admitted.limit {
            return too_long(admitted.limit);
        }
        if length > SHORT_BYTES {
            loop {
                self.permit = admitted.permits.take(&admitted.tenant, length);
                if self.permit.is_some() {
                    break;
                }
                self.retry.as_mut().reset(tokio::time::Instant::now() + RETRY_INTERVAL);
                ready!(self.retry.poll_unpin(cx));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<B: Body<Data = Bytes, Error = Status> + Unpin> Body for LimitedBody<B> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let passed_on = if let Some(HeldBytes { bytes, at, length }) = this.held.take() {
            match this.may_read(length, cx) {
                Poll::Ready(Ok(())) => this.pass_on(bytes, at, cx),
                Poll::Ready(Err(status)) => Poll::Ready(Err(status)),
                Poll::Pending => {
                    this.held = Some(HeldBytes { bytes, at, length });
                    Poll::Pending
                }
            }
        } else {
            if this.position.is_between() {
                this.permit = None;
            }
            match ready!(Pin::new(&mut this.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(bytes) => this.pass_on(bytes, 0, cx),
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                ended => return Poll::Ready(ended),
            }
        };
        passed_on.map(|bytes| Some(bytes.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.held.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http_body_util::{BodyExt, StreamBody};
    use tonic::Code;

    use super::*;

    fn message(length: usize) -> Vec<u8> {
        [&[0][..], &u32::try_from(length).unwrap().to_be_bytes(), &vec![7; length]].concat()
    }

    fn tenant(n: u8) -> Tenant {
        Tenant::at([10, 0, 0, n].into())
    }

    /// A body with `messages` in parts of `part` bytes, and the number of refused messages.
    fn limited_body(
        messages: &[u8],
        part: usize,
        admission: &Admission,
    ) -> (impl Body<Data = Bytes, Error = Status> + Unpin + use<>, Arc<AtomicUsize>) {
        let parts: Vec<_> = messages.chunks(part).map(|part| Ok(Frame::data(Bytes::copy_from_slice(part)))).collect();
        let refused = Arc::new(AtomicUsize::new(0));
        let count = refused.clone();
        let count = move |_: &str| {
            count.fetch_add(1, Ordering::Relaxed);
        };
        let body = StreamBody::new(futures::stream::iter(parts));
        (LimitedBody::new(body, admission.clone(), Arc::new(count)), refused)
    }

    #[tokio::test]
    async fn only_one_short_message_is_read_before_admission() {
        for part in [1, 3, 4096, 1 << 20] {
            let (first, second) = (message(FIRST_LIMIT), message(2 * FIRST_LIMIT));
            let both = [first.clone(), second].concat();
            let admission = Admission::default();
            let (body, refused) = limited_body(&both, part, &admission);
            let (mut body, mut read) = (std::pin::pin!(body), Vec::new());
            while let Poll::Ready(frame) = futures::poll!(body.frame()) {
                read.extend(frame.unwrap().unwrap().into_data().unwrap());
            }
            assert!(read.starts_with(&first) && read.len() < first.len() + HEADER_BYTES, "the second waits");
            admission.admit(2 * FIRST_LIMIT, &Permits::new(READ_QUOTA), &tenant(1));
            read.extend(body.collect().await.unwrap().to_bytes());
            assert_eq!((read == both, refused.load(Ordering::Relaxed)), (true, 0));

            let (body, refused) = limited_body(&message(FIRST_LIMIT + 1), part, &Admission::default());
            let status = body.collect().await.unwrap_err();
            assert_eq!((status.code(), refused.load(Ordering::Relaxed)), (Code::OutOfRange, 1));
        }
    }

    #[tokio::test]
    async fn an_admitted_sender_may_send_long_messages_in_turn() {
        let (admission, permits) = (Admission::default(), Permits::new(Limits { tenant: 3 << 20, all: 3 << 20 }));
        admission.admit(2 << 20, &permits, &tenant(1));
        let long = [message(2 << 20), message(2 << 20), message(1)].concat();
        let (body, _) = limited_body(&long, 5000, &admission);
        assert_eq!(body.collect().await.unwrap().to_bytes().len(), long.len());
        assert_eq!(permits.used(), 0);
        let (body, refused) = limited_body(&message((2 << 20) + 1), 5000, &admission);
        assert_eq!(body.collect().await.unwrap_err().code(), Code::OutOfRange);
        assert_eq!(refused.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn a_long_message_waits_for_the_quota_of_its_own_tenant_only() {
        let (mine, other) = (Admission::default(), Admission::default());
        let permits = Permits::new(Limits { tenant: 2 << 20, all: 8 << 20 });
        mine.admit(2 << 20, &permits, &tenant(1));
        other.admit(2 << 20, &permits, &tenant(2));
        let permit = permits.take(&tenant(1), 1).unwrap();
        let long = message(2 << 20);
        let (body, _) = limited_body(&long, 4096, &mine);
        let mut waits = std::pin::pin!(body.collect());
        assert!(futures::poll!(&mut waits).is_pending());
        let (body, _) = limited_body(&long, 4096, &other);
        assert_eq!(body.collect().await.unwrap().to_bytes(), long);
        drop(permit);
        assert_eq!(waits.await.unwrap().to_bytes(), long);
    }
}
