//! Announces this node's clients to nodes of earlier releases, and receives the frames of all other TURN servers.

use std::sync::Arc;
use std::time::Duration;

use waystation_cluster::FrameHandler;
use waystation_cluster::links::Links;
use waystation_cluster::proto::{frame::Body, reply};
use waystation_domain::ids::NodeRun;
use waystation_platform::time;

use super::queries;
use super::shared::Shared;

/// Longest pause before another attempt to send to a node whose link was full or down.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Handles the frames of other TURN servers.
pub struct Frames {
    pub shared: Arc<Shared>,
    pub links: Links,
}

impl FrameHandler for Frames {
    fn frame(&self, from: &NodeRun, ask: u64, body: Body) {
        let Self { shared, links } = self;
        match body {
            Body::TurnClients(message) => {
                if !shared.remote_clients.apply(from, &message) {
                    shared.metrics.drop_one("turn_clients", "full");
                }
                shared.count_remote_clients();
            }
            Body::TurnQuery(query) => {
                links.reply(from, ask, reply::Body::TurnFound(queries::answer(shared, &query, time::monotonic())));
            }
            _ => {}
        }
    }

    fn link_up(&self, node: &NodeRun) {
        self.shared.own_clients.resync(node);
    }
}

/// Announces each client that is new or gone. A node whose link is full or down gets its messages later, and delays no
/// other.
pub async fn announce(shared: Arc<Shared>, links: Links) {
    let clients = &shared.own_clients;
    let links = &links;
    let send = |node: NodeRun| async move {
        while let Some(message) = clients.next_message(&node) {
            // This leaves room for other services: all clients of a node could fill the link.
            if links.queue_if_room(&node, Body::TurnClients(message.clone())).is_err() {
                clients.requeue(&node, &message);
                return false;
            }
        }
        true
    };
    clients.pending().run((RETRY_INTERVAL, RETRY_INTERVAL), send).await;
}
