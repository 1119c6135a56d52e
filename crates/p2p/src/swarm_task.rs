//! The swarm's task: tracks and publishes the relay's addresses, and opens and closes connections.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, SwarmEvent};
use libp2p::{Multiaddr, Swarm, identify, ping};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use waystation_cluster::membership::Membership;
use waystation_observe::log_limiter::LogLimiter;
use waystation_platform::time;
use waystation_wire::p2p::peer_record::LEGACY;

use super::addresses::{Addresses, NODE_INFO_KEY};
use super::autonat::{DialCommand, DialResult};
use super::boxed::Boxed;
use super::context::SWEEP_INTERVAL;
use super::ip::ip_of;
use super::observed_addresses::ObservedAddresses;
use super::protocols::Protocols;
use super::swarm::{Behaviour, BehaviourEvent};

pub struct SwarmTask {
    pub swarm: Swarm<Boxed<Behaviour>>,
    pub addresses: Arc<Addresses>,
    pub listening: Vec<Multiaddr>,
    pub observed: ObservedAddresses,
    pub membership: Membership,
    pub idle_timeout: Duration,
    pub protocols: Protocols,
    pub to_close: mpsc::Receiver<ConnectionId>,
    pub to_dial: mpsc::Receiver<DialCommand>,
    /// The connections that are being opened, and who waits for them.
    pub dials: HashMap<ConnectionId, oneshot::Sender<DialResult>>,
}

impl SwarmTask {
    pub async fn run(&mut self) {
        // Idle connections are closed at most a fifth of the time-out late.
        let mut idle_check = tokio::time::interval(SWEEP_INTERVAL.min(self.idle_timeout / 5));
        let mut warnings = LogLimiter::once_a_minute();
        loop {
            tokio::select! {
                event = self.swarm.select_next_some() => self.event(event, &mut warnings).await,
                Some(connection) = self.to_close.recv() => drop(self.swarm.close_connection(connection)),
                Some(command) = self.to_dial.recv() => self.dial(command),
                _ = idle_check.tick() => self.close_idle(),
            }
        }
    }

    fn close_idle(&mut self) {
        for connection in self.swarm.behaviour().0.streams.idle(self.idle_timeout) {
            self.swarm.close_connection(connection);
        }
    }

    fn dial(&mut self, DialCommand { peer, addresses, result }: DialCommand) {
        let options = DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(addresses);
        let options = options.allocate_new_port().build();
        let id = options.connection_id();
        self.dials.insert(id, result);
        if let Err(error) = self.swarm.dial(options) {
            self.end_dial(id, Err(error));
        }
    }

    /// Reports the result of a dial, unless nobody waits for it any more.
    fn end_dial(&mut self, id: ConnectionId, dialled: DialResult) {
        if let Some(result) = self.dials.remove(&id) {
            drop(result.send(dialled));
        }
    }

    async fn event(&mut self, event: SwarmEvent<BehaviourEvent>, warnings: &mut LogLimiter) {
        match event {
            SwarmEvent::NewListenAddr { address, .. } if !self.listening.contains(&address) => {
                self.listening.push(address);
                self.update_addresses().await;
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                self.listening.retain(|known| *known != address);
                self.update_addresses().await;
            }
            SwarmEvent::ListenerError { error, .. } => {
                if let Some(left_out) = warnings.pass("listener", Instant::now()) {
                    tracing::warn!(%error, left_out, "non-fatal error on RELAY_P2P_LISTEN");
                }
            }
            SwarmEvent::ListenerClosed { addresses, reason, .. } => {
                tracing::error!(?addresses, ?reason, "a port of RELAY_P2P_LISTEN closed: restart to reopen it");
            }
            SwarmEvent::ConnectionEstablished { connection_id: id, .. } => {
                if let Some(connection) = self.swarm.behaviour().0.streams.connection(id).cloned() {
                    self.end_dial(id, Ok(connection));
                }
            }
            SwarmEvent::OutgoingConnectionError { connection_id: id, error, .. } => self.end_dial(id, Err(error)),
            SwarmEvent::Behaviour(BehaviourEvent::Identify(identify::Event::Received {
                info, connection_id, ..
            })) => {
                let Some(connection) = self.swarm.behaviour().0.streams.connection(connection_id).cloned() else {
                    return;
                };
                let is_named_rust_libp2p = info.agent_version.starts_with("rust-libp2p");
                connection.is_named_rust_libp2p.store(is_named_rust_libp2p, Ordering::Relaxed);
                let is_named_go_libp2p =
                    ["kubo", "go-ipfs", "go-libp2p"].iter().any(|name| info.agent_version.contains(name));
                connection.is_named_go_libp2p.store(is_named_go_libp2p, Ordering::Relaxed);
                self.protocols.identified(&connection, info.protocols);
                connection.record_format_probe.identify_received();
                // libp2p's identify passes on only records in this format.
                if info.signed_peer_record.is_some() {
                    connection.record_format_probe.set(LEGACY);
                }
                let from = connection.address.and_then(|_| ip_of(&connection.remote));
                let now = time::monotonic();
                if from.is_some_and(|from| self.observed.report(&info.observed_addr, from, &self.listening, now)) {
                    self.update_addresses().await;
                }
            }
            SwarmEvent::Behaviour(BehaviourEvent::Ping(ping::Event { peer, connection: id, result })) => {
                let connection = self.swarm.behaviour().0.streams.connection(id);
                if connection.is_some_and(|connection| connection.record_ping(&result, time::monotonic())) {
                    tracing::debug!("disconnecting peer {peer}, which answers no ping");
                    self.swarm.close_connection(id);
                }
            }
            _ => {}
        }
    }

    /// Updates the relay's external addresses after a change: in the swarm, for peers that ask, and for the other
    /// nodes.
    pub async fn update_addresses(&mut self) {
        self.addresses.update(&self.listening, self.observed.confirmed());
        // Identify tells all peers the same.
        let own = self.addresses.for_everybody();
        let known: Vec<_> = self.swarm.external_addresses().cloned().collect();
        known.iter().filter(|address| !own.contains(address)).for_each(|gone| self.swarm.remove_external_address(gone));
        for address in own.into_iter().filter(|address| !known.contains(address)) {
            tracing::info!("external address: {address}");
            self.swarm.add_external_address(address);
        }
        if let Err(error) = self.membership.publish(NODE_INFO_KEY, &self.addresses.to_node_info()).await {
            tracing::warn!(%error, "could not publish this node's libp2p addresses to the cluster");
        }
    }
}
