//! Handles the frames of callers: passes them to the services, and answers look-ups of libp2p peers and of the owners
//! of names.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tonic::{Code, Streaming};

use super::Inner;
use super::callers::Call;
use super::frames::{has_short_names, is_copy_request, is_mailbox_request, is_vault_request};
use super::inbound::InboundLink;
use super::proto::{Batch, Frame, Mail, Vault, frame};
use super::queue::Queue;
use super::reassembly::Reassembly;
use super::transport::TransportInfo;
use waystation_cluster::convert;
use waystation_cluster::federation_api::Caller;
use waystation_cluster::links::pending_requests;
use waystation_cluster::presence::Located;
use waystation_cluster::proto::{self, Locate, OwnersFound, OwnersQuery, frame::Body, reply};

/// Most names in one query for owners.
const MAX_NAMES: usize = 256;

/// Reads frames from a caller until it disconnects, or is silent for longer than the timeout in its hello allows. If
/// the hello states no timeout, only the server's HTTP/2 pings can detect that the caller is gone.
pub async fn read(
    inner: Arc<Inner>,
    link: InboundLink,
    queue: Queue,
    call: Call,
    TransportInfo { origin, progress, .. }: TransportInfo,
    mut batches: Streaming<Batch>,
) {
    let stop = inner.supervisor.token();
    let (caller, hello) = (link.caller, &call.hello);
    let receive = async {
        let tenant = inner.settings.auth.tenant(origin.address, &origin.shown);
        let mut reassembly = Reassembly::new(&inner, &queue, tenant, progress.clone());
        loop {
            match batches.message().await {
                Ok(Some(batch)) => {
                    let Ok(frames) = reassembly.frames(batch).await else { return };
                    frames.into_iter().for_each(|frame| handle_frame(&inner, caller, frame));
                }
                Err(status) if status.code() == Code::ResourceExhausted => {
                    return inner.refuse("too_many_parts", status.message());
                }
                Ok(None) | Err(_) => return,
            }
        }
    };
    tokio::select! {
        () = receive => {}
        () = progress.silent(Duration::from_millis(hello.timeout_ms.into())), if hello.timeout_ms > 0 => {}
        never = inner.send_reports(&queue) => match never {},
        () = inner.report_capacity(&queue) => {}
        () = inner.disconnect_on_drain(&queue) => {}
        _ = inner.dismissed(&call) => {}
        () = stop.cancelled() => {}
    }
    drop(link);
    inner.metrics.federation.callers.dec();
    tracing::info!(caller = caller.0, "a node of another cluster disconnected");
    inner.cluster.federation.handlers().for_each(|service| service.caller_gone(caller));
}

fn handle_frame(inner: &Arc<Inner>, caller: Caller, Frame { ask, body }: Frame) {
    let Some(link) = inner.inbound.get(caller) else { return };
    if matches!(body, Some(frame::Body::Mail(_) | frame::Body::Vault(_))) && !inner.inbound.begin_request(&link, ask) {
        inner.metrics.drop_one("federation", "busy");
        return link.reply(ask, pending_requests::busy());
    }
    match body {
        Some(frame::Body::Ping(_)) => link.pong(ask),
        Some(frame::Body::Mail(mail)) => handle_mail(inner, caller, ask, mail),
        Some(frame::Body::Vault(vault)) => handle_vault(inner, caller, ask, vault),
        // Only the clusters that call the sender use its capacity.
        Some(frame::Body::Capacity(_)) => {}
        Some(_) | None => {
            inner.metrics.drop_one("federation", "unknown_frame");
        }
    }
}

fn handle_mail(inner: &Arc<Inner>, caller: Caller, ask: u64, Mail { node, frame }: Mail) {
    let body = frame
        .and_then(|frame| frame.body)
        .filter(|body| (is_mailbox_request(body) || is_copy_request(body)) && has_short_names(body));
    match (body, inner.cluster.federation.mailbox.get()) {
        (Some(Body::OwnersQuery(_) | Body::MoveRows(_)), _) if ask == 0 => refuse(inner, caller, ask),
        (Some(body), _) if is_copy_request(&body) => match inner.cluster.federation.copies.get() {
            Some(copies) if ask != 0 => copies.caller_frame(caller, ask, None, body),
            _ => refuse(inner, caller, ask),
        },
        (Some(Body::OwnersQuery(query)), _) => {
            inner.supervisor.spawn_quiet(answer_owners(inner.clone(), caller, ask, query));
        }
        (Some(Body::MoveRows(moved)), _) => inner.supervisor.spawn_quiet(place_rows(inner.clone(), caller, ask, moved)),
        (Some(body), Some(service)) => service.caller_frame(caller, ask, node.parse().ok(), body),
        _ => refuse(inner, caller, ask),
    }
}

fn handle_vault(inner: &Arc<Inner>, caller: Caller, ask: u64, Vault { frame }: Vault) {
    let body = frame.and_then(|frame| frame.body).filter(|body| is_vault_request(body) && has_short_names(body));
    match (body, inner.cluster.federation.vault.get()) {
        // Without a request number nobody waits for the answer, and no quota limits such requests.
        (Some(Body::Locate(_) | Body::PairingClaim(_) | Body::PairingQuery(_)), _) if ask == 0 => {
            refuse(inner, caller, ask);
        }
        (Some(Body::ForwardAnswer(_) | Body::Find(_)), _) if ask == 0 => refuse(inner, caller, ask),
        (Some(Body::VaultRank(_) | Body::VaultTombstones(_)), _) if ask != 0 => refuse(inner, caller, ask),
        (Some(Body::Locate(locate)), _) if locate.principal.as_ref().is_some_and(|p| p.kind() == proto::Kind::Peer) => {
            inner.supervisor.spawn_quiet(locate_peer(inner.clone(), caller, ask, locate));
        }
        (Some(body), Some(service)) => service.caller_frame(caller, ask, None, body),
        _ => refuse(inner, caller, ask),
    }
}

fn refuse(inner: &Inner, caller: Caller, ask: u64) {
    inner.metrics.drop_one("federation", "unfit_frame");
    inner.inbound.reply(caller, ask, reply::Body::Failed("unfit_frame".to_owned()));
}

async fn answer_owners(inner: Arc<Inner>, caller: Caller, ask: u64, query: OwnersQuery) {
    let claims = &inner.cluster.claims;
    let asked = query.principals.iter().take(MAX_NAMES).map(|principal| async move {
        match convert::principal_from(Some(principal)) {
            Some(principal) => claims.owner_of(&principal).await.map(Option::unwrap_or_default),
            None => Ok(Bytes::new()),
        }
    });
    let reply = match try_join_all(asked).await {
        Ok(keys) => reply::Body::Owners(OwnersFound { keys }),
        // The caller would take any other error for names without an owner, and let strangers read their mailboxes.
        Err(_) => pending_requests::busy(),
    };
    inner.inbound.reply(caller, ask, reply);
}

/// Takes over rows from the last node of the caller's cluster.
async fn place_rows(inner: Arc<Inner>, caller: Caller, ask: u64, moved: proto::MoveRows) {
    let reply = match inner.cluster.services.rows.get() {
        Some(handler) => handler.place_rows(moved).await,
        None => pending_requests::busy(),
    };
    inner.inbound.reply(caller, ask, reply);
}

/// Answers whether a libp2p peer has a reservation in this cluster.
async fn locate_peer(inner: Arc<Inner>, caller: Caller, ask: u64, locate: Locate) {
    let Some(principal) = convert::principal_from(locate.principal.as_ref()) else { return };
    inner.metrics.federation.lookups_answered.inc();
    let presence = &inner.cluster.presence;
    let located = |standing: proto::Standing| {
        reply::Body::Located(proto::Located { standing: standing.into(), ..proto::Located::default() })
    };
    let body = match presence.session(&principal) {
        Some((_, liveness)) => located(convert::liveness(liveness)),
        None => match presence.locate(&principal).await {
            Located::At { liveness, .. } => located(convert::liveness(liveness)),
            Located::Absent | Located::Lost(_) => located(proto::Standing::Unspecified),
            Located::Unreachable => reply::Body::Failed("a node is silent".to_owned()),
        },
    };
    inner.inbound.reply(caller, ask, body);
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures::{StreamExt, stream};
    use http_body_util::StreamBody;
    use tokio::time::Instant;
    use tonic::Status;
    use tonic::codec::Codec;

    use super::*;
    use crate::drain::tests::federation;
    use crate::proto::Hello;
    use crate::read_limits::ClusterCodec;
    use waystation_cluster::quota::Tenant;
    use waystation_config::{Config, FederationConfig};
    use waystation_observe::metrics::Metrics;

    const INTERVAL: Duration = Duration::from_secs(60);

    /// Serves a caller that sends nothing after its hello, until the link ends or has carried ten reports. Returns
    /// whether it has ended, and the time that has passed.
    async fn serve_silent_caller(hello: Hello) -> (bool, Duration) {
        let defaults = Config::from_pairs([("RELAY_FEDERATION_CALLERS", "*")]).unwrap().federation;
        let config = FederationConfig { peer_timeout: INTERVAL, capacity_interval: INTERVAL, ..defaults };
        let metrics = Metrics::new();
        let inner = federation(config, &metrics).inner;
        let (queue, reports) = Queue::unlimited(metrics);
        let link = inner.inbound.register(Tenant::at(Ipv4Addr::LOCALHOST.into()), Default::default(), &queue).unwrap();
        let body = StreamBody::new(stream::pending::<Result<hyper::body::Frame<Bytes>, Status>>());
        let silent = Streaming::new_request(ClusterCodec::<Batch, Batch>::default().decoder(), body, None, None);
        let (call, begun) = (Call { hello, shown: Default::default(), is_beside_link: false }, Instant::now());
        tokio::select! {
            () = read(inner, link, queue, call, TransportInfo::default(), silent) => (true, begun.elapsed()),
            count = reports.take(10).count() => (count < 10, begun.elapsed()),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_may_be_silent_for_longer_than_the_time_out_of_the_node_that_it_calls() {
        assert_eq!(serve_silent_caller(Hello::default()).await, (false, 9 * INTERVAL));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_caller_is_disconnected_at_the_timeout_in_its_hello() {
        let hello = Hello { timeout_ms: 90_000, ..Hello::default() };
        assert_eq!(serve_silent_caller(hello).await, (true, Duration::from_secs(90)));
    }
}
