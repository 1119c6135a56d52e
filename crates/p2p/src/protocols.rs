//! Maps each libp2p protocol to the service that handles its streams, and keeps strangers from them.

use std::sync::Arc;

use libp2p::{PeerId, Stream, StreamProtocol, ping};

use waystation_config::Service;
use waystation_platform::time;

use super::admission::Gate;
use super::autonat::{self, AutoNat};
use super::circuit::{Circuits, HOP};
use super::connections::Connections;
use super::context::Context;
use super::directory::{DIRECTORY, Directory};
use super::gif::{GIF, GifSearch};
use super::gossip::{self, Gossip};
use super::mailbox::{MAILBOX, Mailboxes};
use super::refusal::StreamRefusal;
use super::rendezvous::{RENDEZVOUS, Rendezvous};
use super::streams::{Connection, ConnectionFuture, KeepAlive, NotAdmitted, RequestKind, RequestPermit, Services};
use super::turn_credentials::{TURN_CREDENTIALS, TurnCredentials};

/// The libp2p services of a node.
#[derive(Clone)]
pub struct Protocols {
    pub gate: Arc<Gate>,
    pub circuits: Circuits,
    pub rendezvous: Arc<Rendezvous>,
    /// Profiles, searched by display name.
    pub directory: Arc<Directory>,
    /// Credentials for the TURN server; `None` if no TURN server is configured.
    pub turn_credentials: Option<Arc<TurnCredentials>>,
    /// gossipsub; `None` if no topics are configured.
    pub gossip: Option<Arc<Gossip>>,
    /// The way to the mailbox service; `None` if the node does not offer that.
    pub mailboxes: Option<Arc<Mailboxes>>,
    pub gifs: Arc<GifSearch>,
    pub autonat: Arc<AutoNat>,
    pub connections: Arc<Connections>,
    pub context: Context,
}

impl Protocols {
    /// The protocols that peers may open streams for.
    #[must_use]
    pub fn supported(&self) -> Arc<[StreamProtocol]> {
        let turn_credentials = self.turn_credentials.as_ref().map(|_| TURN_CREDENTIALS);
        let gossip = self.gossip.iter().flat_map(|_| gossip::PROTOCOLS);
        let always = [ping::PROTOCOL_NAME, HOP, RENDEZVOUS, DIRECTORY, GIF].into_iter().chain(autonat::PROTOCOLS);
        always.chain(turn_credentials).chain(gossip).chain(self.mailboxes.as_ref().map(|_| MAILBOX)).collect()
    }

    /// Handles a request in a task of its own, unless the connection has too many of its kind. A stream that the service
    /// refuses is reset without an answer.
    fn handle(
        &self,
        connection: &Arc<Connection>,
        kind: RequestKind,
        request: impl Future<Output = Result<(), StreamRefusal>> + Send + 'static,
    ) {
        let metrics = self.context.metrics.clone();
        let refuse = move |refusal: StreamRefusal| metrics.refuse(&metrics.p2p.streams_refused, &refusal, None);
        let Some(permit) = RequestPermit::acquire(connection, kind) else { return refuse(StreamRefusal::Busy) };
        // Peers repeat AutoNAT requests, and keep a gossipsub stream open, as long as they are connected. A rendezvous
        // stream may stay open too, so that service counts each request as use.
        let is_use = !matches!(kind, RequestKind::AutoNat | RequestKind::Gossip | RequestKind::Rendezvous);
        let keep_alive = is_use.then(|| KeepAlive::new(connection));
        self.context.spawn(async move {
            request.await.unwrap_or_else(refuse);
            drop((permit, keep_alive));
        });
    }

    /// Subscribes at a peer that supports gossipsub, once it is admitted.
    pub fn identified(&self, connection: &Arc<Connection>, mut protocols: Vec<StreamProtocol>) {
        let Some(gossip) = self.gossip.clone() else { return };
        protocols.retain(|protocol| gossip::PROTOCOLS.contains(protocol));
        if !connection.is_stranger() {
            gossip.identified(connection, &protocols);
        } else if !protocols.is_empty()
            && let Some(permit) = RequestPermit::acquire(connection, RequestKind::Greeting)
        {
            let (gate, connection) = (self.gate.clone(), connection.clone());
            self.context.spawn(async move {
                if gate.standing(&connection).wait(Service::P2p).await {
                    gossip.identified(&connection, &protocols);
                }
                drop(permit);
            });
        }
    }

    /// Serves a stream if its peer turns out to be admitted. A gossipsub stream waits for that, unread, as long as the
    /// connection lasts, because js-libp2p would open no other.
    fn serve_once_admitted(&self, connection: Arc<Connection>, protocol: StreamProtocol, stream: Stream) {
        let (this, metrics) = (self.clone(), self.context.metrics.clone());
        let kind = if gossip::PROTOCOLS.contains(&protocol) { RequestKind::Gossip } else { RequestKind::Admission };
        let Some(permit) = RequestPermit::acquire(&connection, kind) else {
            return metrics.refuse(&metrics.p2p.streams_refused, &StreamRefusal::Busy, None);
        };
        self.context.spawn(async move {
            let admitted = this.gate.admit(&connection, service_of(&protocol)).await;
            if let Err(why) = admitted.and(connection.admission(Service::P2p)) {
                metrics.refuse(&metrics.p2p.streams_refused, &why, None);
                if protocol == HOP {
                    return Circuits::deny(stream, why == NotAdmitted::Unavailable).await;
                }
                if kind != RequestKind::Gossip || !this.gate.standing(&connection).wait(Service::P2p).await {
                    return;
                }
            }
            drop(permit);
            this.serve(&connection, protocol, stream);
        });
    }

    fn serve(&self, connection: &Arc<Connection>, protocol: StreamProtocol, stream: Stream) {
        let peer = connection.clone();
        if protocol == HOP {
            self.handle(connection, RequestKind::Circuit, self.circuits.clone().hop(peer, stream));
        } else if protocol == RENDEZVOUS {
            self.handle(connection, RequestKind::Rendezvous, self.rendezvous.clone().handle(peer, stream));
        } else if protocol == DIRECTORY {
            self.handle(connection, RequestKind::Directory, self.directory.clone().handle(peer, stream));
        } else if protocol == GIF {
            self.handle(connection, RequestKind::Gif, self.gifs.clone().handle(peer, stream));
        } else if autonat::PROTOCOLS.contains(&protocol) {
            self.handle(connection, RequestKind::AutoNat, self.autonat.clone().handle(peer, protocol, stream));
        } else if protocol == TURN_CREDENTIALS
            && let Some(turn_credentials) = self.turn_credentials.clone()
        {
            self.handle(connection, RequestKind::TurnCredentials, turn_credentials.handle(peer, stream));
        } else if protocol == MAILBOX
            && let Some(mailboxes) = self.mailboxes.clone()
        {
            self.handle(connection, RequestKind::Mailbox, mailboxes.handle(peer, stream));
        } else if let Some(gossip) = self.gossip.as_ref().filter(|_| gossip::PROTOCOLS.contains(&protocol)) {
            self.handle(connection, RequestKind::Gossip, gossip.clone().handle(peer, protocol, stream));
        }
    }
}

/// The service that a peer's token must list for this protocol, in addition to libp2p.
fn service_of(protocol: &StreamProtocol) -> Service {
    if *protocol == TURN_CREDENTIALS { Service::Turn } else { Service::P2p }
}

impl Services for Protocols {
    fn inbound_stream(&self, connection: &Arc<Connection>, protocol: StreamProtocol, stream: Stream) {
        let needed = [Service::P2p, service_of(&protocol)];
        // A mailbox stream is checked later, because it may carry a token of its own.
        if !self.gate.is_required || protocol == MAILBOX || needed.iter().all(|of| connection.admission(*of).is_ok()) {
            self.serve(connection, protocol, stream);
        } else {
            self.serve_once_admitted(connection.clone(), protocol, stream);
        }
    }

    fn connected(&self, connection: &Arc<Connection>) {
        if self.gate.is_required {
            // This makes the peer a stranger before any service can find its connection.
            self.gate.standing(connection);
        }
        self.connections.add(connection, time::now());
        let total = self.context.metrics.p2p.connections.inc() + 1;
        tracing::debug!("peer connected: {} (total connections: {total})", connection.peer);
    }

    fn disconnected(&self, connection: &Arc<Connection>) {
        self.connections.remove(connection);
        self.circuits.disconnected(connection);
        if let Some(gossip) = &self.gossip {
            gossip.disconnected(connection);
        }
        // The connection is counted until its reservation and subscriptions are gone too, so that the metrics agree.
        self.context.metrics.p2p.connections.dec();
        tracing::debug!("peer disconnected: {}", connection.peer);
    }

    fn connections_of(&self, peer: &PeerId) -> Vec<Arc<Connection>> {
        self.connections.of_peer(peer)
    }

    fn keeps_open(&self, connection: &Connection) -> bool {
        self.gossip.as_ref().is_some_and(|gossip| gossip.is_subscribed(connection))
            || self.rendezvous.is_registered(connection)
    }

    fn spawn(&self, future: ConnectionFuture) {
        self.context.spawn(future);
    }
}
