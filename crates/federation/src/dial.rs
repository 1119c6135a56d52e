//! Opens a link to a federated cluster: connects, exchanges hellos and authenticates the other side.
//!
//! A listed URL may lead to a federation port, which speaks gRPC directly, or to a client port, which needs a
//! [WebSocket tunnel](super::tunnel). The direct route is tried first, and the route that works is remembered.

use std::io;
use std::sync::Arc;

use futures::{StreamExt, stream};
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use tokio::time;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::transport::Uri;
use tonic::{Code, Request, Streaming};
use tower::{ServiceExt, service_fn};

use super::Inner;
use super::auth::{Rejected, Side};
use super::cluster::FederatedCluster;
use super::connection::{Address, ConnectError, Route, connect, endpoint, for_one_call};
use super::proto::{Batch, Hello};
use super::queue::Queue;
use super::read_limits::{Admission, BATCH_LIMIT, ClusterCodec, LimitedBody, OnTooLong};
use super::transport::TransportInfo;
use waystation_cluster::quota::Tenant;
use waystation_config::PeerUrl;

const LINK: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Link");

/// The default federation port, as the suffix of an address. Such an address is never tried as a client port.
const FEDERATION_PORT: &str = ":7402";

/// Why a link has ended, or could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("no connection")]
    Http2(#[from] tonic::transport::Error),
    #[error("as a federation port: {0}; as a client port: {1}")]
    Neither(Box<Self>, io::Error),
    #[error("no answer in time")]
    TimedOut(#[from] time::error::Elapsed),
    #[error("refused: {}", .0.message())]
    Refused(#[from] tonic::Status),
    #[error(transparent)]
    Rejected(#[from] Rejected),
    #[error("it was silent for {0} s")]
    Silent(u64),
    #[error("the other side closed it")]
    Closed,
    #[error("the node that answered is draining")]
    Draining,
    #[error("its second address was removed, or another cluster answers there")]
    StandbyGone,
}

/// A link whose other side has authenticated.
pub struct Dialled {
    pub address: Address,
    pub hello: Hello,
    pub queue: Queue,
    pub answers: Streaming<Batch>,
    pub transport: TransportInfo,
    pub tenant: Tenant,
}

/// Opens a link to the URL of `entry`. Until one route has worked, both the direct route and the WebSocket are tried.
pub async fn dial(inner: &Arc<Inner>, entry: &FederatedCluster) -> Result<Dialled, CallError> {
    let by = |route| open(inner, Address { url: entry.url.clone(), route });
    let known = entry.route.get().copied();
    let dialled = match by(known.unwrap_or(Route::Direct)).await {
        Err(direct) if known.is_none() && may_be_client_port(inner, &entry.url, &direct) => {
            by(Route::WebSocket).await.map_err(|error| match error {
                CallError::Connect(ConnectError::Tcp(_)) => direct,
                CallError::Connect(ConnectError::NoWebSocket(error)) => CallError::Neither(Box::new(direct), error),
                error => error,
            })
        }
        dialled => dialled,
    };
    let dialled = dialled.inspect_err(|error| count_refusal(inner, error))?;
    entry.route.get_or_init(|| dialled.address.route);
    Ok(dialled)
}

/// Counts the failure as a refusal if this node has rejected the other side's certificate.
fn count_refusal(inner: &Inner, error: &CallError) {
    match error {
        CallError::Connect(error) => error.count(inner),
        CallError::Neither(direct, _) => count_refusal(inner, direct),
        _ => {}
    }
}

/// Whether this failure of the direct route could mean that the URL leads to a client port, so that the WebSocket route
/// is worth trying.
fn may_be_client_port(inner: &Inner, url: &PeerUrl, error: &CallError) -> bool {
    let is_inconclusive = match error {
        CallError::Connect(ConnectError::Tls(error)) => {
            let tls = error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
            url.tls || matches!(tls, None | Some(rustls::Error::InvalidMessage(_)))
        }
        // The TLS handshake with a proxy succeeds if the federation's authority has also signed the proxy's
        // certificate.
        CallError::Refused(status) => {
            url.tls && !matches!(status.code(), Code::PermissionDenied | Code::ResourceExhausted | Code::Unavailable)
        }
        CallError::Http2(_) | CallError::Closed | CallError::TimedOut(_) => url.tls,
        _ => false,
    };
    is_inconclusive && inner.settings.auth.server().is_some() && !url.address.ends_with(FEDERATION_PORT)
}

/// Opens a link by one route.
async fn open(inner: &Arc<Inner>, address: Address) -> Result<Dialled, CallError> {
    let timeout = inner.settings.config.peer_timeout;
    let stream = connect(inner, &address).await?;
    let transport = stream.info.clone();
    let mut unused = Some(TokioIo::new(stream));
    let connector = service_fn(move |_: Uri| {
        std::future::ready(unused.take().ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionReset)))
    });
    let channel = time::timeout(timeout, endpoint(inner.bulk_timeout()).connect_with_connector(connector)).await??;
    let (queue, batches) = Queue::new(inner.metrics.clone());
    let hello = Batch { hello: Some(inner.link_hello()), frames: Vec::new() };
    let outgoing = stream::once(async { hello }).chain(batches);
    let admission = Admission::default();
    let limited = {
        let inner = inner.clone();
        let admission = admission.clone();
        let too_long: Arc<OnTooLong> = Arc::new(move |detail| inner.refuse("too_long", detail));
        move |response: http::Response<Body>| {
            response.map(|body| Body::new(LimitedBody::new(body, admission.clone(), too_long.clone())))
        }
    };
    let channel = for_one_call(channel).map_response(limited);
    let mut grpc = Grpc::new(channel).max_decoding_message_size(BATCH_LIMIT);
    grpc.ready().await?;
    let calling = grpc.streaming(Request::new(outgoing), LINK, ClusterCodec::<Batch, Batch>::default());
    let mut answers = time::timeout(timeout, calling).await??.into_inner();
    let first = time::timeout(timeout, answers.message()).await??;
    let hello = first.and_then(|batch| batch.hello).ok_or(CallError::Closed)?;
    let origin = &transport.origin;
    inner.admit(Side::Calling, &hello, &origin.shown, false).await?;
    let tenant = inner.settings.auth.tenant(origin.address, &origin.shown);
    admission.admit(BATCH_LIMIT, &inner.inbound.reading, &tenant);
    queue.adapt_to(&hello);
    Ok(Dialled { address, hello, queue, answers, transport, tenant })
}
