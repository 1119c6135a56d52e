//! The Stop protocol of circuit relay version 2: offers circuits to their targets. The source may be at this node, at
//! another node, or in a federated cluster.

use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};
use libp2p::{PeerId, Stream, StreamProtocol};
use tracing::Span;

use crate::framing::{self, FrameError};
use crate::streams::KeepAlive;
use waystation_cluster::links::{CircuitHandler, RemoteHalf};
use waystation_cluster::proto::CircuitOpen;
use waystation_cluster::quota::CallingRelay;
use waystation_observe::metrics::{P2pMetrics, count};
use waystation_wire::p2p::circuit::{MAX_MESSAGE_BYTES, Status, accepts_circuit, stop_connect};

use super::Circuits;
use super::quota::{CircuitPermit, Origin};
use super::refusal::{CircuitRefusal, Refused};
use super::remote::{circuit_request, peer_id};
use super::span;
use super::splice::{CircuitEnd, CircuitLimits, splice};

const STOP: StreamProtocol = StreamProtocol::new("/libp2p/circuit/relay/0.2.0/stop");

const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Idle time-out of circuits from federated clusters. These share a limit on their number, and peers that still use a
/// circuit send something now and then.
const FEDERATED_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// The half of a circuit that leads to its target.
pub enum TargetHalf {
    /// At this node, over this connection.
    Local(Stream, KeepAlive),
    /// At another node of the cluster.
    Node(Box<RemoteHalf>),
    /// In a federated cluster.
    Federation(Box<RemoteHalf>),
}

impl TargetHalf {
    /// Where the target is, as a metric label.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Local(..) => "here",
            Self::Node(_) => "node",
            Self::Federation(_) => "region",
        }
    }

    /// Copies data between `stream` and this half until the circuit ends.
    pub async fn splice(
        self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        limits: &CircuitLimits,
        circuits: &Circuits,
    ) -> CircuitEnd {
        let (backlog, counter) = (&circuits.inner.backlog, &circuits.inner.context.metrics.p2p.circuit_bytes);
        match self {
            Self::Local(half, _) => splice(stream, half, limits, backlog, counter).await,
            Self::Node(half) | Self::Federation(half) => splice(stream, *half, limits, backlog, counter).await,
        }
    }
}

/// Counts the end of a circuit when dropped. The metric label is `gone`, for a connection that ended first, unless
/// [`EndMetric::set`] has set another.
pub struct EndMetric<'a>(&'a P2pMetrics, &'static str);

impl<'a> EndMetric<'a> {
    pub fn new(metrics: &'a P2pMetrics) -> Self {
        Self(metrics, "gone")
    }

    /// Counts the end of the circuit under this metric label.
    pub fn set(mut self, label: &'static str) {
        self.1 = label;
    }
}

impl Drop for EndMetric<'_> {
    fn drop(&mut self) {
        count(&self.0.circuits_ended, self.1);
    }
}

impl Circuits {
    /// Offers the circuit to the target, if the target has a reservation at this node.
    pub(super) async fn stop(
        &self,
        source: PeerId,
        target: PeerId,
        limits: &CircuitLimits,
    ) -> Result<TargetHalf, Refused> {
        let connection = self.inner.reservations.lock().connection_of(&target);
        let connection = connection.ok_or((Status::NoReservation, CircuitRefusal::NoReservation))?;
        let offer = async {
            let unreachable = |_| (Status::ConnectionFailed, CircuitRefusal::StopFailed);
            let mut stream = connection.open(STOP).await.map_err(unreachable)?;
            let broken = |_| (Status::ConnectionFailed, CircuitRefusal::StopBroken);
            let message = stop_connect(&source.to_bytes(), limits.announced());
            framing::write(&mut stream, &message).await.map_err(broken)?;
            let response = framing::read(&mut stream, MAX_MESSAGE_BYTES).await.map_err(|error| match error {
                FrameError::Length(_) => (Status::ConnectionFailed, CircuitRefusal::StopMalformed),
                FrameError::Stream(_) => (Status::ConnectionFailed, CircuitRefusal::StopBroken),
            })?;
            if accepts_circuit(&response) {
                Ok(stream)
            } else {
                Err((Status::ConnectionFailed, CircuitRefusal::StopRefused))
            }
        };
        let slow = Err((Status::ConnectionFailed, CircuitRefusal::StopSlow));
        let stream = tokio::time::timeout(STOP_TIMEOUT, offer).await.unwrap_or(slow)?;
        Ok(TargetHalf::Local(stream, KeepAlive::new(&connection)))
    }

    /// Connects a circuit that arrives from another node or cluster, and copies its data until it ends. `caller`: the
    /// relay of another cluster that requests it.
    async fn accept(&self, caller: Option<CallingRelay>, request: &CircuitOpen, mut source: RemoteHalf) {
        let span = span::accept(&request.traceparent);
        let connected = self.connect_remote(caller, request, &span).await;
        span::end(span, connected.as_ref().map(|(half, ..)| half));
        match connected {
            Ok((target, limits, permit)) => {
                source.answer(Status::Ok as i32).await;
                let connection = match &target {
                    TargetHalf::Local(_, keep_alive) => Some(keep_alive.connection().clone()),
                    TargetHalf::Node(_) | TargetHalf::Federation(_) => None,
                };
                let this = self.clone();
                let relay = async move {
                    let metrics = &this.inner.context.metrics.p2p;
                    let _permit = permit;
                    let end_metric = EndMetric::new(metrics);
                    end_metric.set(target.splice(source, &limits, &this).await.label());
                };
                match connection {
                    Some(connection) => self.spawn_on(&connection, Box::pin(relay)),
                    None => relay.await,
                }
            }
            Err((status, refusal)) => {
                let metrics = &self.inner.context.metrics;
                metrics.refuse(&metrics.p2p.circuits_refused, &refusal, None);
                source.answer(status as i32).await;
            }
        }
    }

    /// Connects the half of a remote circuit that leads to the target.
    async fn connect_remote(
        &self,
        caller: Option<CallingRelay>,
        open: &CircuitOpen,
        span: &Span,
    ) -> Result<(TargetHalf, CircuitLimits, CircuitPermit), Refused> {
        let source = peer_id(&open.source)?;
        let target = peer_id(&open.target)?;
        let (origin, is_federated) = match &caller {
            Some(caller) => (Origin::Cluster(caller.clone()), true),
            None if open.crossed => (Origin::ClusterViaNode, true),
            // The node that the source asked has charged it for the circuit.
            None => (Origin::Uncharged, false),
        };
        // Another cluster's claim about the source is no proof, so only the target can make the circuit a trusted one.
        let limits = self.limits_between(if is_federated { &target } else { &source }, &target);
        let idle = limits.idle.into_iter().chain(is_federated.then_some(FEDERATED_IDLE_TIMEOUT)).min();
        let limits = CircuitLimits { idle, ..limits };
        if self.sends_peers_away() {
            return Err((Status::ConnectionFailed, CircuitRefusal::Draining));
        }
        let permit = self.permit(source, target, origin)?;
        let half = match caller {
            // Another node of this cluster has forwarded the circuit already.
            None => self.stop(source, target, &limits).await?,
            Some(_) => {
                let open = CircuitOpen { crossed: true, ..circuit_request(source, target, span) };
                self.connect_in_cluster(&open, source, target, &limits).await?
            }
        };
        Ok((half, limits, permit))
    }
}

impl CircuitHandler for Circuits {
    fn circuit(&self, caller: Option<CallingRelay>, open: CircuitOpen, half: RemoteHalf) {
        let this = self.clone();
        self.inner.context.spawn(async move { this.accept(caller, &open, half).await });
    }
}
