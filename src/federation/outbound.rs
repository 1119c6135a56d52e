//! Opens a link to a federated cluster and keeps it: connects, sends a hello, and retries with backoff when the link
//! breaks.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream;
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::{self, MissedTickBehavior, interval};
use tonic::Request;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::transport::Uri;
use tonic::transport::server::Connected;
use tower::{ServiceExt, service_fn};

use super::Inner;
use super::auth::{Changes, Rejected, Side};
use super::cluster::FederatedCluster;
use super::connection::{PINGS_PER_TIMEOUT, connect, endpoint, for_one_call};
use super::frames::is_vault_response;
use super::proto::{Batch, Frame, Ping, frame};
use super::queue::Queue;
use super::read_limits::{Admission, BATCH_LIMIT, ClusterCodec, LimitedBody, OnTooLong};
use crate::cluster::links::stream::Origin;
use crate::domain::causes::with_selected_causes;
use crate::runtime::backoff::Backoff;

const LINK: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Link");

/// Shortest and longest wait between two attempts. The longest and the time-out for TCP (5 s) are less than the grace
/// period of vaults (15 s): a cluster that comes back soon is linked again before requests for its vaults end.
const RETRY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));

/// A link counts as stable after the longest wait between two attempts.
const STABLE_UPTIME: Duration = RETRY.1;

/// Longest error text that is kept, in bytes.
const MAX_ERROR_BYTES: usize = 512;

#[derive(Debug, thiserror::Error)]
enum CallError {
    #[error("no connection")]
    Connect(#[from] tonic::transport::Error),
    #[error("no answer in time")]
    TimedOut(#[from] tokio::time::error::Elapsed),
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
}

/// Keeps a link to a federated cluster until that is removed or this node stops.
pub async fn run(inner: Arc<Inner>, cluster: Arc<FederatedCluster>) {
    let stop = inner.supervisor.token();
    tokio::select! {
        never = keep_link(&inner, &cluster) => match never {},
        () = cluster.ending.cancelled() => {}
        () = stop.cancelled() => {}
    }
    cluster.set_ended();
}

async fn keep_link(inner: &Arc<Inner>, cluster: &Arc<FederatedCluster>) -> Infallible {
    let mut retry_pace = RetryPace::new();
    let mut files = inner.settings.auth.changes();
    loop {
        let mut since = None;
        files.mark_seen();
        let error = match call(inner, cluster, &mut since).await {
            Err(error) => error,
            Ok(never) => match never {},
        };
        let retries_soon = retry_pace.ended(since.map(|since| since.elapsed()));
        if matches!(error, CallError::Draining) {
            tracing::info!(cluster = %cluster.name, "the linked node of a federated cluster is draining; reconnecting");
            // Another node of the cluster answers at once, if there is one.
            if retries_soon {
                continue;
            }
        } else {
            let error = describe(&error);
            if let Some(left_out) = inner.may_log("link") {
                tracing::warn!(cluster = %cluster.name, error, left_out, "no link to a federated cluster; will retry");
            }
            cluster.failed(error);
        }
        wait_to_retry(&mut retry_pace.backoff, &mut files).await;
    }
}

/// Decides how soon to call again.
struct RetryPace {
    backoff: Backoff,
    may_retry_soon: bool,
}

impl RetryPace {
    fn new() -> Self {
        Self { backoff: Backoff::new(RETRY.0, RETRY.1), may_retry_soon: true }
    }

    /// Records that a call has ended; `uptime` is how long its link was up, `None` if it never was. Returns whether to
    /// call again soon: after a stable link, and once after one that was up at all. A cluster that keeps ending links
    /// before they are stable is called less and less often.
    fn ended(&mut self, uptime: Option<Duration>) -> bool {
        let was_stable = uptime > Some(STABLE_UPTIME);
        let retries_soon = was_stable || (uptime.is_some() && self.may_retry_soon);
        if retries_soon {
            self.backoff.reset();
            self.may_retry_soon = was_stable;
        }
        retries_soon
    }
}

/// Waits before the next attempt. A change of certificate files ends the wait, because it may have fixed the cause.
async fn wait_to_retry(backoff: &mut Backoff, files: &mut Changes) {
    let delay = backoff.next(rand::random());
    tokio::select! {
        () = tokio::time::sleep(delay) => {}
        () = files.next() => backoff.reset(),
    }
}

/// tonic's text for every error outside the protocol.
const GENERIC_ERROR: &str = "transport error";

/// An error with its causes; the outermost error says little.
fn describe(error: &(dyn Error + 'static)) -> String {
    // A status repeats its message, and adds its code.
    let mut text =
        with_selected_causes(error, |cause| !cause.is::<tonic::Status>() && cause.to_string() != GENERIC_ERROR);
    text.truncate(text.floor_char_boundary(MAX_ERROR_BYTES));
    text
}

/// Opens a link and serves it until it ends; sets `since` when the link is up.
async fn call(
    inner: &Arc<Inner>,
    cluster: &Arc<FederatedCluster>,
    since: &mut Option<Instant>,
) -> Result<Infallible, CallError> {
    let timeout = inner.settings.config.peer_timeout;
    let origin: Arc<Mutex<Origin>> = Arc::default();
    let connector = {
        let inner = inner.clone();
        let cluster = cluster.clone();
        let origin = origin.clone();
        service_fn(move |_: Uri| {
            let inner = inner.clone();
            let cluster = cluster.clone();
            let origin = origin.clone();
            async move {
                let stream = connect(&inner, &cluster.url).await?;
                *origin.lock() = stream.connect_info();
                io::Result::Ok(TokioIo::new(stream))
            }
        })
    };
    let channel = time::timeout(timeout, endpoint(timeout).connect_with_connector(connector)).await??;
    let (queue, batches) = Queue::new(inner.metrics.clone());
    let hello = Batch { hello: Some(inner.hello()), frames: Vec::new() };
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
    let origin = origin.lock().clone();
    inner.admit(Side::Calling, &hello, &origin.shown, false).await?;
    admission.admit(BATCH_LIMIT, &inner.inbound.reading, &inner.settings.auth.tenant(origin.address, &origin.shown));
    let relay_id = &hello.relay_id;
    let region = &hello.region;
    tracing::info!(cluster = %cluster.name, relay = relay_id, region, "linked to a federated cluster");
    cluster.up(queue.clone(), hello.clone());
    *since = Some(Instant::now());
    let _link = LinkUp::begin(inner, cluster);
    let mut pings = interval(timeout / PINGS_PER_TIMEOUT);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reports = std::pin::pin!(inner.report_capacity(&queue));
    let mut invalidated = std::pin::pin!(inner.invalidated(Side::Calling, &origin.shown));
    let mut comparing = std::pin::pin!(inner.warn_of_same_cluster(cluster, &hello));
    let mut last_received = Instant::now();
    loop {
        tokio::select! {
            batch = answers.message() => {
                last_received = Instant::now();
                let frames = batch?.ok_or(CallError::Closed)?.frames;
                inner.metrics.federation.frames_received.inc_by(frames.len() as u64);
                for frame in frames {
                    if matches!(frame.body, Some(frame::Body::Leaving(_))) {
                        return Err(CallError::Draining);
                    }
                    handle_frame(inner, cluster, frame);
                }
            }
            _ = pings.tick() => {
                if last_received.elapsed() >= timeout {
                    return Err(CallError::Silent(timeout.as_secs()));
                }
                ping(inner, cluster);
            }
            rejected = &mut invalidated => {
                cluster.distrust();
                return Err(rejected.into());
            }
            () = &mut reports => return Err(CallError::Closed),
            never = &mut comparing => match never {},
        }
    }
}

/// A link that is up. The services are notified when it begins and when it ends.
struct LinkUp<'a> {
    inner: &'a Arc<Inner>,
    cluster: &'a FederatedCluster,
}

impl<'a> LinkUp<'a> {
    /// Begins now; ends when this is dropped.
    fn begin(inner: &'a Arc<Inner>, cluster: &'a FederatedCluster) -> Self {
        inner.cluster.federation.handlers().for_each(|service| service.cluster_up(&cluster.name));
        Self { inner, cluster }
    }
}

impl Drop for LinkUp<'_> {
    fn drop(&mut self) {
        self.cluster.unlink();
        if !self.inner.supervisor.token().is_cancelled() {
            self.inner.cluster.federation.handlers().for_each(|service| service.cluster_down(&self.cluster.name));
        }
    }
}

fn handle_frame(inner: &Inner, cluster: &FederatedCluster, frame: Frame) {
    match frame.body {
        Some(frame::Body::Reply(reply)) => {
            if let Some(body) = reply.body {
                cluster.pending_requests.complete(reply.ask, body);
            }
        }
        Some(frame::Body::Capacity(capacity)) => cluster.set_capacity(capacity),
        Some(frame::Body::Mail(mail)) => {
            let about = mail.node.parse();
            let body = mail.frame.and_then(|frame| frame.body);
            if let (Ok(about), Some(body), Some(service)) = (about, body, inner.cluster.federation.mailbox.get()) {
                service.cluster_frame(&cluster.name, Some(about), body);
            }
        }
        Some(frame::Body::Vault(vault)) => {
            let body = vault.frame.and_then(|frame| frame.body).filter(is_vault_response);
            match (body, inner.cluster.federation.vault.get()) {
                (Some(body), Some(service)) => service.cluster_frame(&cluster.name, None, body),
                _ => inner.metrics.drop_one("federation", "unfit_frame"),
            }
        }
        Some(frame::Body::Ping(_) | frame::Body::Leaving(_)) | None => {
            inner.metrics.drop_one("federation", "unknown_frame")
        }
    }
}

fn ping(inner: &Arc<Inner>, cluster: &Arc<FederatedCluster>) {
    let cluster = cluster.clone();
    let begun = Instant::now();
    let answer = cluster.ask(frame::Body::Ping(Ping {}), inner.settings.config.peer_timeout);
    inner.supervisor.spawn_quiet(async move {
        if answer.await.is_ok() {
            cluster.set_round_trip(begun.elapsed());
        }
    });
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;
    use crate::config::Pins;
    use crate::federation::auth::ClusterAuth;
    use crate::security::federation_tls::FederationTls;
    use crate::security::reload::{Check, Reload, Reloaded};

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn a_cluster_is_called_again_soon_unless_its_links_keep_ending() {
        let mut retry_pace = RetryPace::new();
        let mut waits = |uptimes: &[Option<u64>]| {
            let calls = uptimes.iter().map(|uptime| {
                let retries_soon = retry_pace.ended(uptime.map(Duration::from_millis));
                (retries_soon, retry_pace.backoff.next(1.0).as_millis())
            });
            calls.collect::<Vec<_>>()
        };
        let failed = waits(&[None; 6]);
        assert_eq!(failed, [250, 500, 1000, 2000, 4000, 5000].map(|wait| (false, wait)));
        // Links that are up for a moment: once, and then again and again.
        assert_eq!(
            waits(&[Some(10), Some(10), None, Some(10)]),
            [(true, 250), (false, 500), (false, 1000), (false, 2000)]
        );
        // Stable links.
        assert_eq!(
            waits(&[Some(6_000), Some(6_000), Some(10), Some(10)]),
            [(true, 250), (true, 250), (true, 250), (false, 500)]
        );
    }

    #[tokio::test]
    async fn a_change_of_certificate_files_ends_the_wait() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["cert.pem", "key.pem", "ca.pem"].map(|name| dir.path().join(name));
        let write = || {
            let key = KeyPair::generate().unwrap();
            let certificate = CertificateParams::new(vec!["relay".to_owned()]).unwrap().self_signed(&key).unwrap();
            let texts = [certificate.pem(), key.serialize_pem(), certificate.pem()];
            files.iter().zip(texts).for_each(|(file, text)| std::fs::write(file, text).unwrap());
        };
        write();
        let tls = Reloaded::new("certificates", files.to_vec(), FederationTls::from_files).unwrap();
        let auth = ClusterAuth::Certificates(tls.clone(), Pins::new());
        let (mut backoff, mut changes) = (Backoff::new(HOUR, HOUR), auth.changes());
        let mut waiting = std::pin::pin!(wait_to_retry(&mut backoff, &mut changes));
        assert!(futures::poll!(&mut waiting).is_pending());
        write();
        assert_eq!(tls.check(), Check::Changed);
        waiting.await;
    }
}
