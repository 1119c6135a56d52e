//! Finds the nodes or federated clusters that take over from this node, and has them confirm rows.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::kinds::{Kind, Placement};
use super::{Evacuation, rows};
use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::links::{AskError, LinkRefused};
use waystation_cluster::proto::row::Row;
use waystation_cluster::proto::{self, MoveRows, StoredRecord, frame::Body, reply};
use waystation_cluster::remote::Remote;
use waystation_cluster::view::{Member, View};
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::{self, KeyHash};
use waystation_store::RecordKind;

/// Timeout for a node to make a page of rows durable.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a federated cluster, which may first wait for a node of its own in vain.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(30);

/// A receiver of rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub address: Address,
    /// Whether it has the store of this node, and so keeps that in service.
    pub shares_store: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// A node of this cluster, and the hash by which it owns keys.
    Node(NodeRun, KeyHash),
    Cluster(ClusterName),
}

impl Target {
    pub fn is_cluster(&self) -> bool {
        matches!(self.address, Address::Cluster(_))
    }

    fn node_hash(&self) -> Option<KeyHash> {
        match self.address {
            Address::Node(_, hash) => Some(hash),
            Address::Cluster(_) => None,
        }
    }
}

impl Evacuation {
    /// The nodes in service. This one is among them unless it drains, which its own view may show a moment later.
    pub(super) fn nodes_in_service(&self) -> Vec<Target> {
        let view = self.cluster.nodes();
        let serves_here = self.is_in_service();
        let serves = |node: &&Member| !node.info.draining && (serves_here || node.run != view.me);
        let target = |node: &Member| Target {
            address: Address::Node(node.run.clone(), node.hash),
            shares_store: view.shares_store(node),
        };
        view.members.values().filter(serves).map(target).collect()
    }

    /// The federated clusters that are linked and do not drain.
    pub(super) fn clusters_in_service(&self) -> Vec<Target> {
        let clusters = self.cluster.federation.client.get().map(|client| client.storage_capacities());
        let mut names: Vec<_> = clusters.into_iter().flatten().map(|(name, _)| name).collect();
        names.sort();
        names.into_iter().map(|name| Target { address: Address::Cluster(name), shares_store: false }).collect()
    }

    /// Sends each row to the targets of its placement, and returns how many rows none has confirmed. A target that fails
    /// is removed, and the next owner takes its place.
    pub(super) async fn deliver(&self, mut open: Vec<Row>, placement: Placement, targets: &mut Vec<Target>) -> u64 {
        while !open.is_empty() && !targets.is_empty() && placement != Placement::Nowhere {
            let shares = shares(&open, placement, targets, &self.cluster.nodes());
            let sent = targets
                .iter()
                .zip(&shares)
                .map(|(target, share)| self.send(target, share.iter().map(|number| open[*number].clone()).collect()));
            let results = join_all(sent.collect::<Vec<_>>()).await;
            let mut is_confirmed = vec![false; open.len()];
            for ((target, share), result) in std::mem::take(targets).into_iter().zip(shares).zip(results) {
                match result {
                    Ok(()) => {
                        share.into_iter().for_each(|number| is_confirmed[number] = true);
                        targets.push(target);
                    }
                    Err(error) => self.log_refusal(&target.address, &error),
                }
            }
            open = open.into_iter().zip(is_confirmed).filter(|(_, is_done)| !is_done).map(|(row, _)| row).collect();
        }
        open.len() as u64
    }

    async fn send(&self, target: &Target, rows: Vec<Row>) -> Result<(), AskError> {
        match &target.address {
            _ if rows.is_empty() => Ok(()),
            Address::Node(run, _) if *run == self.cluster.me => self.store(rows).await.map_err(AskError::Failed),
            address => {
                let rows = self.convert_purges(address, rows).await?;
                let rows = rows.into_iter().map(|row| proto::Row { row: Some(row) }).collect();
                self.ask(address, Body::MoveRows(MoveRows { rows })).await
            }
        }
    }

    /// Converts the times of the purges among these rows to the receiver's clock.
    async fn convert_purges(&self, to: &Address, rows: Vec<Row>) -> Result<Vec<Row>, AskError> {
        let to = match to {
            Address::Node(run, _) => Remote::Node(run.clone()),
            Address::Cluster(name) => Remote::Cluster(name.clone()),
        };
        let mut converted = Vec::with_capacity(rows.len());
        for row in rows {
            match (rows::kind_of(&row), row) {
                (Kind::Records(RecordKind::Purge), Row::Record(record)) => {
                    let values = self.mailbox.purge_records_for(&to, &record.value).await?;
                    converted
                        .extend(values.into_iter().map(|value| Row::Record(StoredRecord { value, ..record.clone() })));
                }
                (_, row) => converted.push(row),
            }
        }
        Ok(converted)
    }

    async fn ask(&self, to: &Address, body: Body) -> Result<(), AskError> {
        let reply = match to {
            Address::Node(run, _) => self.cluster.links.ask(run, body, NODE_TIMEOUT).await?,
            Address::Cluster(name) => {
                let client = self.cluster.federation.client.get().ok_or(LinkRefused::Gone)?;
                client.ask(name, None, body, CLUSTER_TIMEOUT).await?
            }
        };
        match reply {
            reply::Body::Done(_) => Ok(()),
            _ => Err(AskError::Failed("it has not stored a row".to_owned())),
        }
    }

    fn log_refusal(&self, by: &Address, error: &AskError) {
        let Some(left_out) = self.log.lock().pass("refused", Instant::now()) else { return };
        let receiver = match by {
            Address::Node(run, _) => run.node.to_string(),
            Address::Cluster(name) => name.to_string(),
        };
        tracing::warn!(receiver, %error, left_out, "a node or cluster did not confirm the records of an evacuation");
    }
}

/// Returns for each target the numbers of the rows that it gets. Each row has at least one target.
fn shares(rows: &[Row], placement: Placement, targets: &[Target], view: &View) -> Vec<Vec<usize>> {
    let nodes: Vec<_> = targets.iter().enumerate().filter_map(|(at, target)| Some((at, target.node_hash()?))).collect();
    let mut shares = vec![Vec::new(); targets.len()];
    for (number, row) in rows.iter().enumerate() {
        let mut chosen: Vec<usize> = match (placement, row) {
            (Placement::Owners(count), _) => {
                let owners = placement::owners(rows::hash(row), nodes.iter().map(|(at, hash)| (at, *hash)));
                owners.take(count).copied().collect()
            }
            (Placement::Rendezvous, Row::Record(record)) => {
                let holders = waystation_p2p::nodes_for_registration(record.value.clone(), view);
                nodes.iter().filter(|(_, hash)| holders.contains(hash)).map(|(at, _)| *at).collect()
            }
            (Placement::Rendezvous | Placement::Everywhere | Placement::Nowhere, _) => Vec::new(),
        };
        // Federated clusters own no keys, and the nodes for a registration may have failed.
        if chosen.is_empty() {
            chosen.extend(0..targets.len());
        }
        chosen.into_iter().for_each(|at| shares[at].push(number));
    }
    shares
}

/// Whether one of these nodes keeps the store of this one in service. Only the replicated tables have to move then.
pub fn does_store_stay(targets: &[Target]) -> bool {
    targets.iter().any(|target| target.shares_store)
}
