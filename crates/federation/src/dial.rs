//! Opens a link to a federated cluster: connects, exchanges hellos and authenticates the other side.
//!
//! A listed URL may lead to a federation port, which speaks gRPC directly, or to a client port, which needs a
//! [WebSocket tunnel](super::tunnel). All possible routes are tried, and the one that works is remembered.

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
use super::connection::{Address, ConnectError, Route, connect, endpoint, for_one_call, uri_of};
use super::outbound::describe;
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
    #[error("{0}")]
    NoRoute(String),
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

/// Opens a link to the URL of `entry`. Until one route has worked, each is tried until a relay answers.
pub async fn dial(inner: &Arc<Inner>, entry: &FederatedCluster) -> Result<Dialled, CallError> {
    let mut failures = Vec::new();
    for route in entry.route.get().map_or_else(|| routes(inner, &entry.url), |known| vec![*known]) {
        // A port that accepts no TCP connection accepts no WebSocket either.
        if let Some((Route { by_websocket: false, .. }, CallError::Connect(ConnectError::Tcp(_)))) = failures.last()
            && route.by_websocket
        {
            continue;
        }
        match open(inner, entry, route).await {
            Ok(dialled) => {
                entry.route.get_or_init(|| route);
                return Ok(dialled);
            }
            Err(error) if is_from_relay(&error) => return Err(error),
            Err(error) => failures.push((route, error)),
        }
    }
    let texts = failures.iter().map(|(route, error)| {
        if let CallError::Connect(error) = error {
            error.count(inner);
        }
        let port = if route.by_websocket { "as a client port: " } else { "as a federation port: " };
        format!("{}{}", if failures.len() > 1 { port } else { "" }, describe(error))
    });
    Err(CallError::NoRoute(texts.collect::<Vec<_>>().join("; ")))
}

/// The routes by which a URL may be reached. Those past the proxy remain, because many proxies allow only some hosts
/// and ports.
fn routes(inner: &Inner, url: &PeerUrl) -> Vec<Route> {
    let has_proxy = inner.settings.outbound.has_proxy_for(&uri_of(url));
    let may_be_client_port = inner.settings.auth.server().is_some() && !url.address.ends_with(FEDERATION_PORT);
    let is_possible = |route: &Route| {
        let fits = if url.path.is_some() { route.by_websocket } else { may_be_client_port || !route.by_websocket };
        fits && (has_proxy || !route.by_proxy)
    };
    let all = [true, false].map(|by_proxy| [false, true].map(|by_websocket| Route { by_websocket, by_proxy }));
    all.into_iter().flatten().filter(is_possible).collect()
}

/// Whether a relay has answered, so that another route would end in the same way. A proxy may refuse too, but only a
/// status that was sent as such has metadata.
fn is_from_relay(error: &CallError) -> bool {
    match error {
        CallError::Refused(status) => {
            matches!(status.code(), Code::PermissionDenied | Code::ResourceExhausted) && !status.metadata().is_empty()
        }
        _ => matches!(error, CallError::Rejected(_) | CallError::Connect(ConnectError::NotServed)),
    }
}

/// Opens a link by one route.
async fn open(inner: &Arc<Inner>, entry: &FederatedCluster, route: Route) -> Result<Dialled, CallError> {
    let address = Address { url: entry.url.clone(), route };
    let timeout = inner.settings.config.peer_timeout;
    let stream = connect(inner, &address).await?;
    let transport = stream.info.clone();
    let mut unused = Some(TokioIo::new(stream));
    let connector = service_fn(move |_: Uri| {
        std::future::ready(unused.take().ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionReset)))
    });
    let channel = time::timeout(timeout, endpoint(inner.bulk_timeout()).connect_with_connector(connector)).await??;
    let (queue, batches) = Queue::new(inner.metrics.clone(), inner.cluster.links.budget());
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
    let answer = time::timeout(timeout, calling).await?;
    let mut answers = answer.inspect_err(|refusal| inner.learn_from_refusal(entry, refusal.details()))?.into_inner();
    let first = time::timeout(timeout, answers.message()).await??;
    let hello = first.and_then(|batch| batch.hello).ok_or(CallError::Closed)?;
    let origin = &transport.origin;
    inner.admit(Side::Calling, &hello, &origin.shown, false).await?;
    inner.learn_from_hello(entry, &hello);
    let tenant = inner.settings.auth.tenant(origin.address, &origin.shown);
    admission.admit(BATCH_LIMIT, &inner.inbound.reading, &tenant);
    Ok(Dialled { address, hello, queue, answers, transport, tenant })
}
