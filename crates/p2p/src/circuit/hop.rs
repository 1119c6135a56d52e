//! The Hop protocol of circuit relay version 2: peers request reservations, and circuits to other peers.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Either, ready, select};
use libp2p::{PeerId, Stream};
use tracing::Span;

use crate::framing;
use crate::refusal::StreamRefusal;
use crate::streams::{Connection, KeepAlive};
use waystation_cluster::presence::Located;
use waystation_cluster::proto::CircuitOpen;
use waystation_domain::principal::Principal;
use waystation_observe::metrics::count;
use waystation_observe::work::Work;
use waystation_wire::p2p::circuit::{
    HopRequest, Limit, MAX_MESSAGE_BYTES, Status, hop_reservation, hop_status, read_hop,
};

use super::Circuits;
use super::quota::{CircuitPermit, Origin};
use super::refusal::{CircuitRefusal, Refused, ReservationRefusal};
use super::remote::{REMOTE_TIMEOUT, STOP_DELAY, circuit_request, peer_id, remote_refusal};
use super::span;
use super::splice::CircuitLimits;
use super::stop::{EndMetric, TargetHalf};

/// Time-out for reading the request, and for writing the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A circuit that the target has accepted.
struct Circuit {
    source: PeerId,
    target: PeerId,
    /// The half that leads to the target.
    half: TargetHalf,
    limits: CircuitLimits,
    _permit: CircuitPermit,
}

impl Circuits {
    /// Handles a stream of [`super::HOP`]: answers its request, or turns the stream into a circuit.
    pub async fn hop(self, connection: Arc<Connection>, mut stream: Stream) -> Result<(), StreamRefusal> {
        let metrics = &self.inner.context.metrics;
        let message = framing::in_time(framing::read(&mut stream, MAX_MESSAGE_BYTES), REQUEST_TIMEOUT).await?;
        let response = match message.map_or(Err(Status::MalformedMessage), |message| read_hop(&message)) {
            Ok(HopRequest::Reserve) => match self.reserve(&connection) {
                Ok(reservation) => {
                    metrics.work.served(Work::Reservations);
                    hop_reservation(&reservation)
                }
                Err(refusal) => {
                    match (refusal, refusal.fault_of_node()) {
                        (ReservationRefusal::Full, Some(limit)) => metrics.work.limited(Work::Reservations, limit),
                        (_, Some(fault)) => metrics.work.failed(Work::Reservations, fault),
                        (_, None) => {}
                    }
                    metrics.refuse(&metrics.p2p.reservations_refused, &refusal, connection.address);
                    hop_status(refusal.status(), Limit::default())
                }
            },
            Ok(HopRequest::Connect { target }) => match self.connect(&connection, &target).await {
                Ok(circuit) => {
                    let this = self.clone();
                    let keep_alive = KeepAlive::new(&connection);
                    let relay = async move {
                        this.relay(stream, circuit).await;
                        drop(keep_alive);
                    };
                    self.spawn_on(&connection, Box::pin(relay));
                    return Ok(());
                }
                Err((status, refusal)) => {
                    metrics.refuse(&metrics.p2p.circuits_refused, &refusal, connection.address);
                    hop_status(status, Limit::default())
                }
            },
            Err(status) => {
                let is_unexpected = status == Status::UnexpectedMessage;
                let refusal = if is_unexpected { StreamRefusal::Unexpected } else { StreamRefusal::Malformed };
                metrics.refuse(&metrics.p2p.streams_refused, &refusal, None);
                hop_status(status, Limit::default())
            }
        };
        framing::respond(stream, &response, REQUEST_TIMEOUT).await;
        Ok(())
    }

    /// Answers the request of a peer that is not admitted. A temporary refusal has the status of a full relay.
    pub(crate) async fn deny(mut stream: Stream, is_temporary: bool) {
        let request = framing::in_time(framing::read(&mut stream, MAX_MESSAGE_BYTES), REQUEST_TIMEOUT).await;
        let Ok(Ok(request)) = request else { return };
        let status = match read_hop(&request) {
            Ok(HopRequest::Reserve) if is_temporary => Status::ReservationRefused,
            Ok(_) if is_temporary => Status::ResourceLimitExceeded,
            _ => Status::PermissionDenied,
        };
        framing::respond(stream, &hop_status(status, Limit::default()), REQUEST_TIMEOUT).await;
    }

    /// Connects the peer of `connection` to `target`, at whichever node that has its reservation.
    async fn connect(&self, connection: &Connection, target: &[u8]) -> Result<Circuit, Refused> {
        let span = span::open();
        let circuit = self.connect_within(&span, connection, target).await;
        span::end(span, circuit.as_ref().map(|circuit| &circuit.half));
        circuit
    }

    async fn connect_within(&self, span: &Span, connection: &Connection, target: &[u8]) -> Result<Circuit, Refused> {
        let inner = &self.inner;
        if connection.relayed {
            return Err((Status::PermissionDenied, CircuitRefusal::Relayed));
        }
        let source = connection.peer;
        let target = peer_id(target)?;
        if source == target {
            return Err((Status::PermissionDenied, CircuitRefusal::Itself));
        }
        let address = self.charged_address(connection);
        if address.is_some_and(|address| inner.requests.check(address).is_err()) {
            return Err((Status::ResourceLimitExceeded, CircuitRefusal::AddressRate));
        }
        let limits = self.limits_between(&source, &target);
        if self.sends_peers_away() {
            return Err((Status::ResourceLimitExceeded, CircuitRefusal::Draining));
        }
        let origin = address.map_or(Origin::Uncharged, Origin::Address);
        let permit = self.permit(source, target, origin)?;
        let request = circuit_request(source, target, span);
        let in_cluster = self.connect_in_cluster(&request, source, target, &limits);
        let federated = async {
            let half = inner.federation.connect(&request, target).await;
            half.unwrap_or(Err((Status::NoReservation, CircuitRefusal::NoReservation))).map(TargetHalf::Federation)
        };
        let half = or_elsewhere(in_cluster.boxed(), federated.boxed()).await?;
        Ok(Circuit { source, target, half, limits, _permit: permit })
    }

    /// Connects the half that leads to the target, if the target has a reservation in this cluster.
    pub(super) async fn connect_in_cluster(
        &self,
        request: &CircuitOpen,
        source: PeerId,
        target: PeerId,
        limits: &CircuitLimits,
    ) -> Result<TargetHalf, Refused> {
        let here = self.stop(source, target, limits);
        or_elsewhere(here.boxed(), self.connect_at_other_node(request, target).boxed()).await
    }

    /// Has a node that holds the target connect the circuit, and another one if that fails: presence may be out of
    /// date, the node may be draining, and the target may have reservations at several nodes.
    async fn connect_at_other_node(&self, request: &CircuitOpen, target: PeerId) -> Result<TargetHalf, Refused> {
        let presence = &self.inner.context.cluster.presence;
        let principal = Principal::peer(&target.to_base58());
        let located = presence.locate(&principal).await;
        let Located::At { run, .. } = &located else { return self.connect_at(&located, request).await };
        let elsewhere = async {
            let located = presence.locate_elsewhere(&principal, run).await;
            self.connect_at(&located, request).await
        };
        or_elsewhere(self.connect_at(&located, request).boxed(), elsewhere.boxed()).await
    }

    async fn connect_at(&self, located: &Located, request: &CircuitOpen) -> Result<TargetHalf, Refused> {
        let run = match located {
            Located::At { run, .. } => run,
            Located::Absent => return Err((Status::NoReservation, CircuitRefusal::NoReservation)),
            // The target will soon reconnect to another node, so the source may retry.
            Located::Lost(_) => return Err((Status::ConnectionFailed, CircuitRefusal::Lost)),
            Located::Unreachable => return Err((Status::ConnectionFailed, CircuitRefusal::Unreachable)),
        };
        match self.inner.context.cluster.links.circuit(run, request.clone(), REMOTE_TIMEOUT).await {
            Ok(half) => half.map(|half| TargetHalf::Node(Box::new(half))).map_err(remote_refusal),
            Err(error) => {
                tracing::debug!(node = %run, %error, "could not connect a circuit through another node");
                Err((Status::ConnectionFailed, CircuitRefusal::NodeFailed))
            }
        }
    }

    /// Tells the source that the circuit is open, and copies its data until it ends.
    async fn relay(&self, mut stream: Stream, circuit: Circuit) {
        let metrics = &self.inner.context.metrics.p2p;
        let end_metric = EndMetric::new(metrics);
        let Circuit { source, target, half, limits, _permit } = circuit;
        let response = hop_status(Status::Ok, limits.announced());
        if !matches!(tokio::time::timeout(REQUEST_TIMEOUT, framing::write(&mut stream, &response)).await, Ok(Ok(()))) {
            return;
        }
        count(&metrics.circuits_opened, half.label());
        tracing::debug!("circuit opened: {source} -> {target} (through relay)");
        let end = half.splice(stream, &limits, self).await;
        end_metric.set(end.label());
        tracing::debug!("circuit closed: {source} -> {target}");
    }
}

/// The half of a circuit that is being connected.
type Connecting<'a> = BoxFuture<'a, Result<TargetHalf, Refused>>;

/// Connects a circuit by `first`, and by `elsewhere` if that fails or takes longer than [`STOP_DELAY`]. Stock targets
/// refuse circuits on a connection on which they no longer count on a reservation, and accept them on another.
async fn or_elsewhere<'a>(mut first: Connecting<'a>, elsewhere: Connecting<'a>) -> Result<TargetHalf, Refused> {
    match tokio::time::timeout(STOP_DELAY, &mut first).await {
        Ok(Ok(half)) => Ok(half),
        Ok(refused) => first_connected(ready(refused).boxed(), elsewhere).await,
        Err(_) => first_connected(first, elsewhere).await,
    }
}

/// Waits until one of both connects the circuit. If neither does, the error is that of `first`, or that of `elsewhere` if
/// the target has no reservation at the first.
async fn first_connected<'a>(first: Connecting<'a>, elsewhere: Connecting<'a>) -> Result<TargetHalf, Refused> {
    let refusal = |first: Refused, elsewhere| if first.0 == Status::NoReservation { elsewhere } else { first };
    match select(first, elsewhere).await {
        Either::Left((Err(error), elsewhere)) => elsewhere.await.map_err(|other| refusal(error, other)),
        Either::Right((Err(other), first)) => first.await.map_err(|error| refusal(error, other)),
        Either::Left((half, _)) | Either::Right((half, _)) => half,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_target_is_absent_only_if_nobody_has_it_whoever_answers_first() {
        const ABSENT: Refused = (Status::NoReservation, CircuitRefusal::NoReservation);
        const SLOW: Refused = (Status::ConnectionFailed, CircuitRefusal::StopSlow);
        let at_once = |error| -> Connecting<'static> { ready(Err(error)).boxed() };
        let later = |error| -> Connecting<'static> { tokio::task::yield_now().map(move |()| Err(error)).boxed() };
        for (first, elsewhere, told) in [(ABSENT, ABSENT, ABSENT), (SLOW, ABSENT, SLOW), (ABSENT, SLOW, SLOW)] {
            assert_eq!(first_connected(at_once(first), later(elsewhere)).await.err(), Some(told));
            assert_eq!(first_connected(later(first), at_once(elsewhere)).await.err(), Some(told));
        }
    }
}
