//! `waystation admin status`: prints the state of a node and of its cluster, as labelled lines or as JSON.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use serde_json::json;

use super::print::{bytes, duration, printable};
use super::unknown::Counts;
use super::{AdminCli, print_json, problems};
use waystation_admin::names::label;
use waystation_admin::proto::{
    Attachments, ClusterStatusRequest, ClusterStatusResponse, ListMetricsRequest, ListProblemsRequest, MoveIn,
    NodeMetrics, NodeStatusRequest, NodeStatusResponse, Phase,
};
use waystation_domain::text::{counted, counted_doing};

/// The gauge that is 1 while a node can use its database. The console reads it too.
pub const DATABASE_UP: &str = "waystation_postgres_up";
const BLOBS: &str = "waystation_mailbox_blobs";

impl AdminCli {
    pub(super) async fn status(&mut self) -> anyhow::Result<()> {
        let node = self.client.node_status(NodeStatusRequest {}).await?.into_inner();
        let cluster = self.client.cluster_status(ClusterStatusRequest {}).await?.into_inner();
        let problems = self.client.list_problems(ListProblemsRequest {}).await?.into_inner();
        if self.json {
            return print_json(&json!({ "node": node.json(), "cluster": cluster, "problems": problems }));
        }
        let databases = self.database_lines(&node).await;
        for (name, value) in [node_lines(&node), cluster_lines(&cluster), store_lines(&node), databases].concat() {
            say!("{name:<11} {}", printable(&value));
        }
        problems::print(&problems);
        Ok(())
    }

    /// Returns a line for each database, if this node uses PostgreSQL and its cluster has several databases.
    async fn database_lines(&mut self, node: &NodeStatusResponse) -> Lines {
        if node.store.as_ref().is_none_or(|store| store.backend != "postgres") {
            return Lines::new();
        }
        let names = [DATABASE_UP, BLOBS].map(str::to_owned).to_vec();
        let listed = self.client.list_metrics(ListMetricsRequest { names }).await;
        let nodes = listed.map(|answer| answer.into_inner().nodes).unwrap_or_default();
        let mut databases = BTreeMap::<&str, Vec<&NodeMetrics>>::new();
        for node in nodes.iter().filter(|node| node.store_id != node.node_id) {
            databases.entry(&node.store_id).or_default().push(node);
        }
        let several = databases.iter().filter(|_| databases.len() > 1);
        several.map(|(id, nodes)| ("database", describe_database(id, nodes))).collect()
    }
}

fn describe_database(id: &str, nodes: &[&NodeMetrics]) -> String {
    let is_up = |node: &NodeMetrics| node.values.get(DATABASE_UP) == Some(&1.0);
    let state = match nodes.iter().find(|node| is_up(node)) {
        Some(node) => node.values.get(BLOBS).map_or("up".to_owned(), |blobs| counted_doing(blobs, "blobs", "wait")),
        None => "unavailable".to_owned(),
    };
    let names: Vec<_> = nodes.iter().map(|node| node.node_id.as_str()).collect();
    format!("{id}: {state}, nodes {}", names.join(", "))
}

pub(super) fn describe_attachments(attachments: Attachments) -> String {
    format!("{} in {}", bytes(attachments.bytes), counted(attachments.count, "attachments"))
}

type Lines = Vec<(&'static str, String)>;

fn node_lines(node: &NodeStatusResponse) -> Lines {
    let state = match (node.phase(), node.ready) {
        (Phase::Serving, Some(false)) => "not ready".to_owned(),
        (phase, _) => label(phase.as_str_name(), "PHASE_"),
    };
    let known = |field, text: String| (!node.unknown().contains(&field)).then_some(text);
    let waiting = known("blobs", counted_doing(node.blobs, "blobs", "wait"));
    let waiting = waiting.as_deref().unwrap_or("number of waiting blobs unknown");
    let stored = known("blob_bytes", bytes(node.blob_bytes)).unwrap_or_else(|| "unknown".to_owned());
    let quota = format!(" of {}", bytes(node.blob_bytes_max));
    let attached = node.attachments.filter(|attached| attached.count > 0);
    let attached =
        attached.map(|attached| format!(", of which {}", describe_attachments(attached))).unwrap_or_default();
    let peers = [
        (node.p2p_connections, "libp2p connections"),
        (node.reservations, "reservations"),
        (node.circuits, "circuits"),
    ];
    vec![
        ("node", format!("{} {}, {state}", node.node_id, node.version)),
        ("up for", duration(Duration::from_secs(node.uptime_secs))),
        ("clients at", format!("{}, {}", node.listen, counted(node.websockets, "WebSockets"))),
        ("admission", node.admission.clone()),
        (
            "vaults",
            format!("{}, {} for a response", node.vaults, counted_doing(node.pending_requests, "requests", "wait")),
        ),
        ("mailboxes", format!("{}, {waiting}", counted(node.mailbox_sessions, "sessions"))),
        ("peers", peers.map(|(number, noun)| counted(number, noun)).join(", ")),
        ("turn", format!("{}, {} in use", counted(node.allocations, "allocations"), node.allocations_in_use)),
        ("stored", stored + &quota + &attached),
    ]
}

fn cluster_lines(cluster: &ClusterStatusResponse) -> Lines {
    let listed = |counts: &HashMap<String, u32>| {
        let mut counts: Vec<_> = counts.iter().map(|(name, count)| format!("{name} ({count})")).collect();
        counts.sort();
        counts.join(", ")
    };
    let ClusterStatusResponse { cluster_id, serving, draining, .. } = cluster;
    let secured = if cluster.secured { "sealed" } else { "open" };
    let drain = if *draining == 1 { "drains" } else { "drain" };
    vec![
        ("cluster", format!("{cluster_id}: {serving} in service, {draining} {drain} ({secured})")),
        ("links", format!("{} up", cluster.links_up)),
        ("regions", listed(&cluster.regions)),
        ("versions", listed(&cluster.versions)),
    ]
}

fn store_lines(node: &NodeStatusResponse) -> Lines {
    let mut lines = Lines::new();
    let is_readable = node.store_error.is_empty();
    if let Some(store) = &node.store {
        // Mark the value as stale, because after a failover the database may have a different durability.
        let age = if is_readable || store.backend != "postgres" { "" } else { " when it last answered" };
        lines.push(("backend", format!("{} ({}), durability {}{age}", store.backend, store.id, store.durability)));
        lines.extend(store.moving_in.as_ref().map(|progress| ("moving in", describe_move(progress))));
    }
    if !node.records.is_empty() {
        let kinds =
            node.records.iter().map(|kind| format!("{} ({})", counted(kind.count, &kind.kind), bytes(kind.bytes)));
        lines.push(("records", kinds.collect::<Vec<_>>().join(", ")));
    }
    if node.transit_bytes_max > 0 {
        let (used, limit) = (bytes(node.transit_bytes), bytes(node.transit_bytes_max));
        lines.push((
            "in transit",
            format!("{used} of {limit}, {}", counted_doing(node.transit_waiting, "transfers", "wait")),
        ));
    }
    if !is_readable {
        lines.push(("store", node.store_error.clone()));
    }
    lines
}

fn describe_move(MoveIn { records, blobs, blobs_left, error }: &MoveIn) -> String {
    let waits = if error.is_empty() { String::new() } else { format!("; waits: {error}") };
    let [blobs, blobs_left] = [blobs, blobs_left].map(|number| counted(number, "blobs"));
    format!("{} and {blobs} moved, {blobs_left} left{waits}", counted(records, "records"))
}
