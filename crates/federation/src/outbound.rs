//! Keeps a link to a federated cluster: serves it, and retries with backoff when it breaks.

use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::Streaming;

use super::Inner;
use super::auth::{Changes, Side};
use super::cluster::{FederatedCluster, Role};
use super::connection::ConnectError;
use super::connection::PINGS_PER_TIMEOUT;
use super::dial::{CallError, Dialled, dial};
use super::drain::DISCONNECT_TIMEOUT;
use super::frames::{is_vault_response, wrap};
use super::identity::Names;
use super::proto::{Batch, Frame, Ping, frame};
use super::queue::Queue;
use super::reassembly::Reassembly;
use super::side::{SideChannel, Traffic};
use waystation_cluster::proto::{Find, frame::Body, reply};
use waystation_domain::causes::with_selected_causes;
use waystation_platform::backoff::Backoff;

/// How often a URL that was set aside is dialled again, because it may lead to a different cluster by now.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Shortest and longest wait between two attempts. The longest and the time-out for TCP (5 s) are less than the grace
/// period of vaults (15 s): a cluster that comes back soon is linked again before requests for its vaults end.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));

/// A link counts as stable after the longest wait between two attempts.
const STABLE_UPTIME: Duration = BACKOFF.1;

/// How long two clusters may take to vouch for their nodes. A refusal as unlisted is no failure until then.
const MEETING_TIME: Duration = Duration::from_secs(3);

/// Longest error text that is kept, in bytes.
const MAX_ERROR_BYTES: usize = 512;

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
    let (mut turn, mut was_not_served, mut meeting) = (0_usize, false, None);
    // Without a key to show, a new node is recognised by the other nodes of its cluster, so it has to find them first.
    while inner.is_joining() && !inner.has_certificates() {
        cluster.needed.notified().await;
    }
    loop {
        let mut since = None;
        files.mark_seen();
        // Rotate through the cluster's first URL and its standbys.
        let urls = [vec![cluster.clone()], inner.standbys(cluster)].concat();
        let called = call(inner, cluster, &urls[turn % urls.len()], &mut since).await;
        turn = turn.wrapping_add(1);
        let error = match called {
            Err(error) if cluster.role() == Role::Called => error,
            _ => {
                inner.cluster.federation.handlers().for_each(|service| service.cluster_removed(&cluster.name));
                // If only another cluster's report has identified this URL, check it as often as a URL that is down.
                let delay = if cluster.names().is_some() { RECHECK_INTERVAL } else { BACKOFF.1 };
                let _ = timeout(delay, cluster.needed.notified()).await;
                continue;
            }
        };
        let retries_soon = retry_pace.ended(since.map(|since| since.elapsed()));
        meeting.take_if(|_| since.is_some());
        // Only the refusal of an unlisted caller has details. Nobody can vouch for a node before it has joined.
        let is_meeting = matches!(&error, CallError::Refused(status) if !status.details().is_empty())
            && (inner.is_joining() || meeting.get_or_insert_with(Instant::now).elapsed() < MEETING_TIME);
        if is_meeting {
            tracing::debug!(cluster = %cluster.name, "a federated cluster does not know this node yet");
            sleep(BACKOFF.0).await;
            continue;
        } else if matches!(error, CallError::Draining) {
            tracing::info!(cluster = %cluster.name, "the linked node of a federated cluster is draining; reconnecting");
            // Another node of the cluster answers at once, if there is one.
            if retries_soon {
                continue;
            }
        } else {
            // A client port accepts clusters only once its own node has called one, so the first 404 is usual.
            let is_usual = matches!(error, CallError::Connect(ConnectError::NotServed))
                && !std::mem::replace(&mut was_not_served, true);
            let error = describe(&error);
            if !is_usual && let Some(left_out) = inner.may_log("link") {
                tracing::warn!(cluster = %cluster.name, error, left_out, "no link to a federated cluster; will retry");
            }
            cluster.failed(error);
        }
        tokio::select! {
            () = wait_to_retry(&mut retry_pace.backoff, &mut files) => {}
            // The shortest wait still holds, so that callers cannot make this node dial without a pause.
            _ = futures::future::join(sleep(BACKOFF.0), cluster.needed.notified()) => {}
        }
    }
}

/// Decides how soon to call again.
struct RetryPace {
    backoff: Backoff,
    may_retry_soon: bool,
}

impl RetryPace {
    fn new() -> Self {
        Self { backoff: Backoff::new(BACKOFF.0, BACKOFF.1), may_retry_soon: true }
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
    tokio::select! {
        () = backoff.wait() => {}
        () = files.next() => backoff.reset(),
    }
}

/// tonic's text for every error outside the protocol.
const GENERIC_ERROR: &str = "transport error";

/// An error with its causes; the outermost error says little.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    // A status repeats its message, and adds its code.
    let mut text =
        with_selected_causes(error, |cause| !cause.is::<tonic::Status>() && cause.to_string() != GENERIC_ERROR);
    text.truncate(text.floor_char_boundary(MAX_ERROR_BYTES));
    text
}

/// Opens a link at the URL of `via` and serves it until it fails; sets `since` when the link is up. Returns `Ok` if the
/// cluster's URL has been set aside.
async fn call(
    inner: &Arc<Inner>,
    cluster: &Arc<FederatedCluster>,
    via: &FederatedCluster,
    since: &mut Option<Instant>,
) -> Result<(), CallError> {
    let link = Box::pin(dial(inner, via)).await?;
    let is_standby = via.name != cluster.name;
    if is_standby && !cluster.names().is_some_and(|names| names.is_like(&Names::of(&link.hello))) {
        via.start_over();
        return Err(CallError::StandbyGone);
    }
    if !inner.adopt(cluster, &link) {
        return Ok(());
    }
    let Dialled { hello, queue, mut answers, transport, tenant, .. } = link;
    let (relay, region) = (&hello.relay_id, &hello.region);
    tracing::info!(cluster = %cluster.name, via = %via.name, relay, region, "linked to a federated cluster");
    cluster.pulls.adapt_to(&hello, inner.members().len());
    *since = Some(Instant::now());
    let _link = LinkUp::begin(inner, cluster);
    let receiving = async {
        let mut reassembly = Reassembly::new(inner, &queue, tenant, transport.progress.clone());
        while let Some(batch) = answers.message().await? {
            let mut is_leaving = false;
            for frame in reassembly.frames(batch).await? {
                match frame.body {
                    Some(frame::Body::Leaving(_)) => is_leaving = true,
                    Some(frame::Body::Report(report)) => {
                        inner.store_report(cluster, report);
                        if !inner.is_only_link(cluster) {
                            return Ok(());
                        }
                    }
                    _ => handle_frame(inner, cluster, frame),
                }
            }
            if is_leaving {
                cluster.node_leaves();
                cluster.unlink();
                recall_requests(inner, cluster, &queue, &mut answers, &mut reassembly).await;
                return Err(CallError::Draining);
            }
        }
        Err(CallError::Closed)
    };
    let timeout = inner.settings.config.peer_timeout;
    tokio::select! {
        ended = receiving => ended,
        () = transport.progress.silent(timeout) => Err(CallError::Silent(timeout.as_secs())),
        rejected = inner.invalidated(Side::Calling, &transport.origin.shown) => {
            cluster.distrust();
            Err(rejected.into())
        }
        () = via.ending.cancelled(), if is_standby => Err(CallError::StandbyGone),
        () = inner.report_capacity(&queue) => Err(CallError::Closed),
        never = keep_pinging(inner, cluster) => match never {},
        never = inner.warn_of_same_cluster(cluster, &hello) => match never {},
    }
}

/// Ends a link in order, on which nothing else is sent any more: the node at its other end returns the tickets of the
/// requests that no vault has got yet. They would be lost with the link, and the outcome of their requests unknown.
async fn recall_requests(
    inner: &Inner,
    cluster: &FederatedCluster,
    queue: &Queue,
    answers: &mut Streaming<Batch>,
    reassembly: &mut Reassembly<'_>,
) {
    let (ask, reply) = cluster.pending_requests.open();
    queue.hurry();
    if queue.push(ask.get(), wrap(None, Body::Find(Find { recall: true, ..Find::default() }))).is_err() {
        return;
    }
    let reading = async {
        while let Ok(Some(batch)) = answers.message().await
            && let Ok(frames) = reassembly.frames(batch).await
        {
            let is_wanted = |frame: &Frame| matches!(frame.body, Some(frame::Body::Vault(_) | frame::Body::Reply(_)));
            frames.into_iter().filter(is_wanted).for_each(|frame| handle_frame(inner, cluster, frame));
        }
    };
    tokio::select! {
        () = reading => {}
        _ = reply.within(DISCONNECT_TIMEOUT) => {}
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
        SideChannel::open(inner, cluster, Traffic::Pulls(0));
        SideChannel::open(inner, cluster, Traffic::SmallPulls);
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
            if let Some(mut body) = reply.body {
                // Blobs may wait in a cluster that this node cannot ask.
                if let reply::Body::MailHeld(held) = &mut body {
                    held.complete &= !inner.lacks_links.load(Ordering::Relaxed);
                }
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
        Some(_) | None => inner.metrics.drop_one("federation", "unknown_frame"),
    }
}

async fn keep_pinging(inner: &Arc<Inner>, cluster: &Arc<FederatedCluster>) -> Infallible {
    loop {
        ping(inner, cluster);
        sleep(inner.settings.config.peer_timeout / PINGS_PER_TIMEOUT).await;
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
    use crate::auth::ClusterAuth;
    use waystation_config::Pins;
    use waystation_security::federation_tls::FederationTls;
    use waystation_security::reload::{Check, Reload, Reloaded};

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
