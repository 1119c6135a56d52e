//! Passes an operator's commands to the federated clusters, and carries out theirs.
//!
//! Blocks and releases would also arrive as copies. They are sent here so that the operator learns where they hold.

use anyhow::{bail, ensure};
use bytes::Bytes;
use futures::future::join_all;
use prost::Message;

use super::nodes::{QUERY_TIMEOUT, UNKNOWN_QUERY, decode, query};
use super::proto::NodeFailure;
use super::service::Service;
use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::links::AskError;
use waystation_cluster::proto::SharedRecord;
use waystation_cluster::proto::admin_query::Request;
use waystation_cluster::replicated_records::Release;

const NOT_LISTED: &str = "it does not list this cluster, or has not reached it yet";

impl Service {
    /// All federated clusters, whether their link is up or not.
    pub(super) fn regions(&self) -> Vec<ClusterName> {
        self.parts.cluster.federation.client.get().map(|client| client.all_clusters()).unwrap_or_default()
    }

    /// Puts a query to a federated cluster, which may need a whole timeout for its own nodes.
    pub(super) async fn ask_region<M: Message + Default>(
        &self,
        region: &ClusterName,
        kind: fn(Bytes) -> Request,
        request: &impl Message,
    ) -> Result<M, NodeFailure> {
        let client = self.parts.cluster.federation.client.get().ok_or_else(|| failure(region, "this node stops"))?;
        let answer = client.ask(region, None, query(kind, request), QUERY_TIMEOUT * 3 / 2).await;
        answer.and_then(decode).map_err(|error| match error {
            AskError::Failed(why) => failure(region, &why),
            _ => failure(region, "no answer"),
        })
    }

    /// Sends a block or a release to all nodes and federated clusters, and returns those that have not confirmed it.
    pub(super) async fn store_everywhere(&self, kind: fn(Bytes) -> Request, record: &SharedRecord) -> Vec<NodeFailure> {
        let regions = self.regions();
        let asked = join_all(regions.iter().map(|region| self.ask_region::<()>(region, kind, record)));
        let ((_, failures), answers) = tokio::join!(self.ask_all::<()>(kind, record), asked);
        failures.into_iter().chain(answers.into_iter().filter_map(Result::err)).collect()
    }

    /// Carries out the command of a federated cluster. No other query of the admin port is open to it.
    pub(super) async fn answer_region(&self, request: Option<Request>, is_listed: bool) -> anyhow::Result<Vec<u8>> {
        let record = match request {
            Some(Request::PurgeSender(step)) => return self.purge_for_region(Message::decode(step)?).await,
            Some(Request::Block(record) | Request::Release(record)) => SharedRecord::decode(record)?,
            Some(Request::AddressKeys(keys)) => {
                ensure!(is_listed, NOT_LISTED);
                return Ok(self.add_address_keys(&Vec::decode(keys)?).await?.encode_to_vec());
            }
            Some(Request::Inspect(query)) => {
                ensure!(is_listed, NOT_LISTED);
                return Ok(self.inspect_for_region(Message::decode(query)?).await?.encode_to_vec());
            }
            _ => bail!(UNKNOWN_QUERY),
        };
        ensure!(is_listed, NOT_LISTED);
        let (cluster, release) = (&self.parts.cluster, Release::of(&record));
        if let Err(refusal) = cluster.records.blocks.check(&record) {
            // A release that would take the name from nobody here leaves its operator nothing to do.
            let Some(release) = release else { bail!(refusal) };
            let owner = cluster.claims.binding_here(&release.name).await?;
            ensure!(owner.is_none_or(|owner| !release.voids(&owner.key, owner.bound_at)), refusal);
            return Ok(Vec::new());
        }
        let kind = if release.is_some() { Request::Release } else { Request::Block };
        let (_, failures) = self.ask_all::<()>(kind, &record).await;
        ensure!(failures.is_empty(), describe(&failures));
        Ok(Vec::new())
    }
}

/// The failure of a federated cluster. The text is cut short, because that cluster may have written it.
pub(super) fn failure(region: &ClusterName, error: &str) -> NodeFailure {
    NodeFailure { node_id: region.to_string(), error: error[..error.floor_char_boundary(512)].to_owned() }
}

/// Describes the failures of this cluster's nodes for another cluster.
pub(super) fn describe(failures: &[NodeFailure]) -> String {
    Vec::from_iter(failures.iter().map(|failure| format!("node {}: {}", failure.node_id, failure.error))).join("; ")
}
