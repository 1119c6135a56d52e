//! The gRPC server that nodes of other clusters call.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::either::Either;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};
use tower::util::MapRequestLayer;
use waystation_runtime::simulator::Port;

use super::auth::Side;
use super::callers::Call;
use super::connection::{CONNECTION_WINDOW, STREAM_WINDOW};
use super::flow_control::{Window, remote_half};
use super::identity::Names;
use super::progress::TIMEOUTS_PER_ANSWER;
use super::proto::federation_server::{Federation, FederationServer};
use super::proto::{Batch, CircuitCall, Hello, OffloadPart, PullRequest};
use super::queue::Queue;
use super::read_limits::{Admission, BATCH_LIMIT, LimitedBody, OnTooLong};
use super::transport::{Transport, TransportInfo};
use super::{Inner, offload, requests};
use waystation_cluster::links::accept;
use waystation_cluster::links::circuits::{PART_LIMIT, PARTS};
use waystation_cluster::links::response_permit::{WithPermits, until_sent};
use waystation_cluster::links::stream::NodeStream;
use waystation_cluster::proto::{CircuitPart, PullPage, circuit_part::Part};
use waystation_cluster::quota::{CallingRelay, Permit, Permits, Tenant};
use waystation_config::FederationAuth;
use waystation_security::federation_tls::handshake_error_label;
use waystation_security::quota::Quota;

/// Most concurrent calls on one connection, authenticated or not. Further ones wait.
const MAX_STREAMS: u32 = 320;

/// Most circuits of one relay. They share a connection, on which a further one must be refused rather than wait.
const RELAY_CIRCUITS: usize = MAX_STREAMS as usize - 64;

/// Most calls of one connection that are cancelled before this node has seen them. After the network has stalled, all
/// that callers have given up arrive at once. By default, the 21st would end the connection with all its circuits.
const MAX_CANCELLED: usize = 4 * MAX_STREAMS as usize;

/// Size at which a page for a caller ends, and the number of positions that it may ask for at a time.
const LARGE_PAGE_BYTES: u32 = 8 << 20;
const PAGE_POSITIONS: usize = 16;

/// Size at which a page ends while the quota of large pages is used up.
const PAGE_BYTES: u32 = 1 << 20;

/// Largest page for a caller that wants only a small one.
const SMALL_PAGE_BYTES: u32 = 32 << 10;

/// The HTTP/2 windows of a call and of a connection if federation has no authentication. They are small because any
/// stranger can fill them, whereas otherwise a caller must first pass the TLS handshake.
const INSECURE_WINDOWS: (u32, u32) = (1 << 20, 4 << 20);

/// Longest message with an offered blob: the largest body, and the data around it.
const OFFER_LIMIT: usize = 17 << 20;

/// Serves the port until the node stops.
///
/// # Errors
/// When the gRPC server fails.
pub async fn serve(inner: Arc<Inner>, listener: TcpListener) -> Result<(), tonic::transport::Error> {
    let stop = inner.supervisor.token();
    let refused = {
        let inner = inner.clone();
        move |from, error: &io::Error| {
            let reason = handshake_error_label(error);
            let detail = format!("{error} (from {from})");
            inner.refuse(reason, &detail);
            // Load balancers check the port by connecting and closing, which gives other errors.
            if error.kind() == io::ErrorKind::InvalidData {
                inner.report_refusal(reason, &detail);
            }
        }
    };
    let tls = {
        let inner = inner.clone();
        move || inner.settings.auth.server()
    };
    let admit = {
        let inner = inner.clone();
        move |from, stream: NodeStream| {
            if let Either::Left(tcp) = stream.tcp() {
                inner.use_bbr(tcp);
            }
            let tenant = inner.settings.auth.tenant(Some(from), &stream.shown());
            Ok(stream.with_permit(inner.inbound.connections.take(&tenant, 1).ok_or_else(accept::quota_exceeded)?))
        }
    };
    let accepted = accept::accepted(Port::Regions, listener, tls, admit, &inner.supervisor, refused);
    let accepted = accepted.map_ok(|stream| {
        let origin = stream.connect_info();
        Transport::new(stream, origin, None)
    });
    let tunnelled = inner.tunnels.incoming.lock().take().map(ReceiverStream::new);
    let accepted = stream::select(accepted, stream::iter(tunnelled).flatten().map(Ok));
    let (stream_window, connection_window) = match inner.settings.config.proof {
        FederationAuth::Insecure => INSECURE_WINDOWS,
        _ => (STREAM_WINDOW, CONNECTION_WINDOW),
    };
    let keepalive = inner.bulk_timeout();
    let too_long: Arc<OnTooLong> = {
        let inner = inner.clone();
        Arc::new(move |detail| inner.refuse("too_long", detail))
    };
    let limited = move |mut request: http::Request<tonic::body::Body>| {
        let admission = Admission::default();
        request.extensions_mut().insert(admission.clone());
        request.map(|body| tonic::body::Body::new(LimitedBody::new(body, admission, too_long.clone())))
    };
    let service = FederationServer::new(Service { inner, relay_circuits: Quota::default() })
        .max_decoding_message_size(BATCH_LIMIT)
        .max_encoding_message_size(BATCH_LIMIT);
    let serving = tonic::transport::Server::builder()
        .layer(MapRequestLayer::new(limited))
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(connection_window)
        .max_concurrent_streams(MAX_STREAMS)
        .http2_max_pending_accept_reset_streams(Some(MAX_CANCELLED))
        .http2_keepalive_interval(Some(keepalive))
        .http2_keepalive_timeout(Some(keepalive))
        .add_service(WithPermits(service))
        .serve_with_incoming(accepted);
    stop.run_until_cancelled(serving).await.unwrap_or(Ok(()))
}

struct Service {
    inner: Arc<Inner>,
    relay_circuits: Quota<CallingRelay>,
}

#[tonic::async_trait]
impl Federation for Service {
    type LinkStream = BoxStream<'static, Result<Batch, Status>>;

    async fn link(&self, request: Request<Streaming<Batch>>) -> Result<Response<Self::LinkStream>, Status> {
        let inner = &self.inner;
        let (requester, mut batches) = Requester::of(request);
        let hello = self.first(&requester, &mut batches).await?.and_then(|batch| batch.hello);
        // The caller may belong to a listed cluster that has just come back, and that has yet to vouch for it.
        inner.called().iter().filter(|cluster| !cluster.is_up()).for_each(|cluster| cluster.needed.notify_one());
        let (call, CallingRelay(tenant, _)) = self.admit(hello, &requester, false).await?;
        let hello = &call.hello;
        // A WebSocket usually comes through a proxy, whose own congestion control then governs the line.
        let spread_pages = requester.transport.is_tunnelled || inner.lacks_bbr.load(Ordering::Relaxed);
        let greeting = Hello { spread_pages, ..inner.link_hello() };
        let greeting = stream::iter([Batch { hello: Some(greeting), frames: Vec::new() }]);
        if inner.is_own(hello) {
            return Ok(Response::new(greeting.map(Ok).boxed()));
        }
        if inner.has_left() {
            return Err(Status::unavailable("this node has left service"));
        }
        let (queue, outgoing) = Queue::new(inner.metrics.clone(), inner.cluster.links.budget());
        if spread_pages {
            queue.expect_spread_pages();
        }
        let names = Names::of(hello);
        let link =
            inner.inbound.register(tenant, names, &queue).ok_or_else(|| self.quota_exceeded("links", &tenant))?;
        requester.admission.admit(BATCH_LIMIT, &inner.inbound.reading, &tenant);
        inner.metrics.federation.callers.inc();
        let caller = link.caller.0;
        tracing::info!(caller, relay = hello.relay_id, region = hello.region, "a node of another cluster connected");
        inner.supervisor.spawn_quiet(requests::read(inner.clone(), link, queue, call, requester.transport, batches));
        Ok(Response::new(greeting.chain(outgoing).map(Ok).boxed()))
    }

    async fn pull(&self, request: Request<PullRequest>) -> Result<Response<PullPage>, Status> {
        let (requester, PullRequest { hello, node, what, small_only }) = Requester::of(request);
        let (_, CallingRelay(tenant, _)) = self.admit(hello, &requester, true).await?;
        let permit = self.permit("pulls", &self.inner.inbound.pulls, &tenant)?;
        let store = node.parse().map_err(|_| Status::invalid_argument("no node"))?;
        let mut what = what.ok_or_else(|| Status::invalid_argument("no request"))?;
        // A request by position need not have a byte limit.
        let asked = if what.bytes == 0 && !what.at.is_empty() { LARGE_PAGE_BYTES } else { what.bytes };
        let wanted = asked.min(if small_only { SMALL_PAGE_BYTES } else { LARGE_PAGE_BYTES });
        let room =
            (wanted > PAGE_BYTES).then(|| self.inner.inbound.large_pages.take(&tenant, wanted as usize)).flatten();
        what.bytes = if room.is_some() { wanted } else { wanted.min(PAGE_BYTES) };
        what.at.truncate(PAGE_POSITIONS);
        let service = self.inner.cluster.links.mailbox_handler();
        let service = service.ok_or_else(|| Status::unavailable("this node is starting or has stopped"))?;
        let page = service.pull(Some(store), what).await.map_err(Status::unavailable)?;
        let length = page.encoded_len();
        if small_only && length > SMALL_PAGE_BYTES as usize {
            return Err(Status::failed_precondition("the page is not small"));
        }
        let counted = self.inner.cluster.links.budget().level(&self.inner.metrics.transit.page_bytes).hold(length);
        Ok(until_sent(page, (permit, counted, room.filter(|_| length > PAGE_BYTES as usize))))
    }

    type OffloadStream = offload::Answers;

    async fn offload(&self, request: Request<Streaming<OffloadPart>>) -> Result<Response<Self::OffloadStream>, Status> {
        let (requester, mut parts) = Requester::of(request);
        let hello = self.first(&requester, &mut parts).await?.and_then(|part| part.hello);
        let (call, CallingRelay(tenant, _)) = self.admit(hello, &requester, true).await?;
        let permit = self.permit("offers", &self.inner.inbound.offers, &tenant)?;
        requester.admission.admit(OFFER_LIMIT, &self.inner.inbound.reading, &tenant);
        Ok(Response::new(offload::answer(&self.inner, permit, call, requester.transport.progress, parts)))
    }

    type CircuitStream = BoxStream<'static, Result<CircuitPart, Status>>;

    async fn circuit(&self, request: Request<Streaming<CircuitCall>>) -> Result<Response<Self::CircuitStream>, Status> {
        let (requester, mut calls) = Requester::of(request);
        let CircuitCall { hello, part } = self.first(&requester, &mut calls).await?.unwrap_or_default();
        let (call, relay @ CallingRelay(tenant, _)) = self.admit(hello, &requester, true).await?;
        let of_relay = self.relay_circuits.take_one(relay.clone(), RELAY_CIRCUITS);
        let of_relay = of_relay.ok_or_else(|| self.quota_exceeded("circuits", &tenant))?;
        let of_tenant = self.permit("circuits", &self.inner.inbound.circuits, &tenant)?;
        requester.admission.admit(PART_LIMIT, &self.inner.inbound.reading, &tenant);
        let Some(Part::Open(open)) = part.and_then(|part| part.part) else {
            return Err(Status::invalid_argument("no request"));
        };
        let handler = self.inner.cluster.links.circuit_handler();
        let handler = handler.ok_or_else(|| Status::unavailable("this node keeps no circuits"))?;
        let window = Window::new();
        let (sender, parts) = mpsc::channel(PARTS);
        let outgoing = window.0.outgoing(parts).map(Ok).boxed();
        let incoming = calls.map(|call| Ok(call?.part.unwrap_or_default()));
        let inner = self.inner.clone();
        let invalidated = async move { drop(inner.dismissed(&call).await) };
        // Data that is still to be sent after a circuit has ended counts for its caller too, so the response keeps the
        // permit.
        let permit = Arc::new((of_relay, of_tenant));
        let half = remote_half(window, sender, incoming, invalidated, permit.clone(), &self.inner.supervisor);
        handler.circuit(Some(relay), open, half);
        Ok(until_sent(outgoing, permit))
    }
}

impl Service {
    /// Waits for the first message of a call.
    async fn first<T>(&self, requester: &Requester, messages: &mut Streaming<T>) -> Result<Option<T>, Status> {
        let timeout = self.inner.bulk_timeout();
        let first =
            requester.transport.progress.watch(timeout, timeout * TIMEOUTS_PER_ANSWER, messages.message()).await;
        first.map_err(|_| Status::deadline_exceeded("no hello in time"))?
    }

    /// Authenticates the sender; returns its call, and who it is.
    async fn admit(
        &self,
        hello: Option<Hello>,
        requester: &Requester,
        beside_link: bool,
    ) -> Result<(Call, CallingRelay), Status> {
        let hello = hello.ok_or_else(|| Status::invalid_argument("no hello"))?;
        let origin = &requester.transport.origin;
        let call = Call { hello, shown: origin.shown.clone(), is_beside_link: beside_link };
        let hello = &call.hello;
        // This comes first, so that a stranger's key is not trusted on first use. An own node only gets a hello.
        if self.inner.check_hello(hello).is_ok() && (beside_link || !self.inner.is_own(hello)) {
            self.inner.check_listed(&call)?;
        }
        let admitted = self.inner.admit(Side::Called, hello, &origin.shown, beside_link).await;
        let relay = admitted.map_err(|rejected| Status::permission_denied(rejected.detail))?;
        let tenant = self.inner.settings.auth.tenant(origin.address, &origin.shown);
        Ok((call, CallingRelay(tenant, relay)))
    }

    fn permit(&self, what: &'static str, permits: &Permits, tenant: &Tenant) -> Result<Permit, Status> {
        permits.take(tenant, 1).ok_or_else(|| self.quota_exceeded(what, tenant))
    }

    /// The error for a tenant whose quota is used up.
    fn quota_exceeded(&self, what: &'static str, tenant: &Tenant) -> Status {
        let text = format!("{tenant} has as many {what} here as it may have, or all have together");
        self.inner.refuse(what, &text);
        Status::resource_exhausted(text)
    }
}

/// The sender of a request.
struct Requester {
    transport: TransportInfo,
    admission: Admission,
}

impl Requester {
    fn of<T>(request: Request<T>) -> (Self, T) {
        let transport = request.extensions().get::<TransportInfo>().cloned().unwrap_or_default();
        let admission = request.extensions().get::<Admission>().cloned().unwrap_or_default();
        (Self { transport, admission }, request.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;
    use crate::drain::tests::federation;
    use waystation_config::Config;
    use waystation_observe::metrics::Metrics;

    // Frame types of HTTP/2 (RFC 9113, section 6).
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, flags][..], &stream.to_be_bytes(), payload].concat()
    }

    #[tokio::test]
    async fn a_connection_outlives_many_calls_that_are_cancelled_before_they_arrive() {
        let federation = federation(Config::from_pairs([]).unwrap().federation, &Metrics::new());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut sent = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat();
        for id in (1..2 * MAX_STREAMS).step_by(2) {
            // The headers are "POST", "http" and "/" (RFC 7541, appendix A), and there are no more.
            sent.extend(frame(HEADERS, 4, id, &[0x83, 0x86, 0x84]));
            sent.extend(frame(RST_STREAM, 0, id, &[0, 0, 0, 8]));
        }
        sent.extend(frame(PING, 0, 0, &[0; 8]));
        stream.write_all(&sent).await.unwrap();
        tokio::spawn(serve(federation.inner.clone(), listener));
        let mut answer = [0; 9];
        while answer[3] != PING {
            stream.read_exact(&mut answer).await.unwrap();
            assert_ne!(answer[3], GOAWAY, "the connection ends");
            stream.read_exact(&mut vec![0; usize::from(answer[2])]).await.unwrap();
        }
    }
}
