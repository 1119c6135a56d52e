//! Passes calls on to the other nodes of the cluster, and answers those that they pass on.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use prost::Message;
use tonic::Status;

use super::proto::{
    DescribeNodeRequest, DescribeNodeResponse, GetConfigResponse, ListMailboxesRequest, ListMetricsRequest,
    ListMetricsResponse, ListSessionsRequest, NodeFailure, NodeMetrics,
};
use super::service::Service;
use waystation_cluster::links::{AdminHandler, AskError};
use waystation_cluster::proto::admin_query::Request;
use waystation_cluster::proto::{AdminQuery, frame::Body, reply};
use waystation_cluster::remote::Target;
use waystation_cluster::roll::{DOWN, Roll};
use waystation_cluster::view::Member;

/// Timeout for the metrics of another node. One that hangs must not hold up those of the rest.
const METRICS_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for the description of another node, which may wait two seconds for a count of its mailboxes.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(4);

/// Timeout for any other query. Long work is done in steps of about a second.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const UNKNOWN_QUERY: &str = "only a later release knows this query";

impl Service {
    /// Returns the metrics of all live nodes.
    pub(super) async fn metrics_of_all(&self, request: &ListMetricsRequest) -> ListMetricsResponse {
        let cluster = &self.parts.cluster;
        let view = cluster.nodes();
        let mut response = ListMetricsResponse { nodes: vec![self.own_metrics(request)], ..Default::default() };
        let body = query(Request::ListMetrics, request);
        let mut answers = cluster.links.ask_each(view.others(), &body, METRICS_TIMEOUT);
        while let Some((run, answer)) = answers.next().await {
            match answer.and_then(decode) {
                Ok(metrics) => response.nodes.push(metrics),
                Err(_) => response.silent_nodes.push(run.node.to_string()),
            }
        }
        response.nodes.sort_by(|one, other| one.node_id.cmp(&other.node_id));
        response.silent_nodes.sort();
        response
    }

    /// Returns the description of a live node, which may be this one.
    pub(super) async fn description_of(&self, request: &DescribeNodeRequest) -> Result<DescribeNodeResponse, Status> {
        let cluster = &self.parts.cluster;
        let view = cluster.nodes();
        let member = view.members.values().find(|member| member.run.node.as_str() == request.node_id);
        let member = member.ok_or_else(|| Status::not_found("no live node has that id"))?;
        if member.run == view.me {
            return Ok(self.own_description().await);
        }
        let answer = cluster.links.ask(&member.run, query(Request::DescribeNode, request), DESCRIPTION_TIMEOUT).await;
        answer.and_then(decode).map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Puts a query to a live node, which may be this one.
    pub(super) async fn ask<M: Message + Default>(
        &self,
        node: &Member,
        kind: fn(Bytes) -> Request,
        request: &impl Message,
    ) -> Result<M, NodeFailure> {
        let cluster = &self.parts.cluster;
        let answer = if node.run == cluster.me {
            self.answer_here(kind(request.encode_to_vec().into()))
                .await
                .map(|answer| reply::Body::AdminAnswer(answer.into()))
                .map_err(|error| AskError::Failed(error.to_string()))
        } else {
            cluster.links.ask(&node.run, query(kind, request), QUERY_TIMEOUT).await
        };
        answer.and_then(decode).map_err(|error| NodeFailure {
            node_id: node.run.node.to_string(),
            error: if let AskError::Failed(why) = error { why } else { error.to_string() },
        })
    }

    /// Puts a query to all live nodes. Returns the answers, and why the other nodes have given none.
    pub(super) async fn ask_all<M: Message + Default>(
        &self,
        kind: fn(Bytes) -> Request,
        request: &impl Message,
    ) -> (Vec<(Member, M)>, Vec<NodeFailure>) {
        let view = self.parts.cluster.nodes();
        let (mut answers, mut failures) = (Vec::new(), Vec::new());
        let asked = join_all(view.members.values().map(|node| self.ask(node, kind, request))).await;
        for (node, answer) in view.members.values().zip(asked) {
            match answer {
                Ok(answer) => answers.push((node.clone(), answer)),
                Err(failure) => failures.push(failure),
            }
        }
        (answers, failures)
    }

    /// Returns the nodes and databases that are down and may have data.
    pub(super) fn absent_nodes(&self) -> Vec<NodeFailure> {
        self.failures_in(&Roll { in_doubt: BTreeSet::new(), ..self.parts.cluster.roll.now() })
    }

    /// Names each store or region that is missing in a roll, and says why. A database with a live node is named by it.
    pub(super) fn failures_in<A>(&self, roll: &Roll<A>) -> Vec<NodeFailure> {
        let view = self.parts.cluster.nodes();
        let unlisted = self.parts.cluster.roll.now().in_doubt;
        let failure = |target: Target| {
            let error = match (&target, roll.absent.get(&target)) {
                (Target::Store(_), Some(why)) if *why == DOWN => "it is down",
                (_, Some(_)) => "no answer",
                (Target::Store(_), None) => "it has just started, or has lost data that may still come back",
                (Target::Cluster(_), None) if unlisted.contains(&target) => "it holds blobs, and is no longer listed",
                (Target::Cluster(_), None) => "no answer from all of its stores, or one of them has lost data",
            };
            let node = target.store().and_then(|store| view.node_of(store));
            let node_id = node.map_or_else(|| target.to_string(), |node| node.run.node.to_string());
            NodeFailure { node_id, error: error.to_owned() }
        };
        roll.missing().into_iter().map(failure).collect()
    }

    fn answer_here(&self, request: Request) -> BoxFuture<'_, anyhow::Result<Vec<u8>>> {
        Box::pin(async move {
            Ok(match request {
                Request::ListMetrics(request) => self.own_metrics(&Message::decode(request)?).encode_to_vec(),
                Request::DescribeNode(_) => self.own_description().await.encode_to_vec(),
                Request::Compact(step) => self.compact_step(Message::decode(step)?).await?.encode_to_vec(),
                Request::ListSenders(request) => self.own_senders(&Message::decode(request)?).await.encode_to_vec(),
                Request::PurgeSender(step) => self.purge_step(Message::decode(step)?).await?.encode_to_vec(),
                Request::Block(record) | Request::Release(record) => {
                    self.parts.cluster.records.merge(&Message::decode(record)?).await.map(|_| Vec::new())?
                }
                Request::Inspect(query) => self.inspect_node(&Message::decode(query)?).await.encode_to_vec(),
                Request::DismissRegion(request) => {
                    self.dismiss_region_here(Message::decode(request)?).await?.encode_to_vec()
                }
                Request::AddressKeys(_) => anyhow::bail!("this query is only for federated clusters"),
                Request::ReloadConfig(_) => {
                    self.parts.settings.reload().await.map_err(anyhow::Error::msg)?.encode_to_vec()
                }
            })
        })
    }

    fn own_metrics(&self, request: &ListMetricsRequest) -> NodeMetrics {
        let cluster = &self.parts.cluster;
        NodeMetrics {
            node_id: cluster.me.node.to_string(),
            generation: cluster.me.generation.0,
            store_id: cluster.store.to_string(),
            values: self.parts.metrics.values(&request.names),
            unlinked_nodes: cluster.links.unlinked().iter().map(ToString::to_string).collect(),
            vitals: Some(self.vitals()),
        }
    }

    async fn own_description(&self) -> DescribeNodeResponse {
        DescribeNodeResponse {
            // Only a page token can be refused, and this request has none.
            sessions: self.sessions(&ListSessionsRequest::default()).ok(),
            mailboxes: Some(self.mailboxes(&ListMailboxesRequest::default()).await),
            senders: Some(self.own_senders(&Default::default()).await),
            config: Some(GetConfigResponse { settings: self.settings() }),
        }
    }
}

impl AdminHandler for Service {
    fn answer(self: Arc<Self>, query: AdminQuery) -> BoxFuture<'static, reply::Body> {
        Box::pin(async move {
            let Some(request) = query.request else { return reply::Body::Failed(UNKNOWN_QUERY.to_owned()) };
            to_reply(self.answer_here(request).await)
        })
    }

    fn answer_cluster(self: Arc<Self>, query: AdminQuery, is_listed: bool) -> BoxFuture<'static, reply::Body> {
        Box::pin(async move { to_reply(self.answer_region(query.request, is_listed).await) })
    }
}

fn to_reply(answer: anyhow::Result<Vec<u8>>) -> reply::Body {
    answer.map_or_else(|error| reply::Body::Failed(error.to_string()), |answer| reply::Body::AdminAnswer(answer.into()))
}

pub(super) fn query(kind: fn(Bytes) -> Request, request: &impl Message) -> Body {
    Body::AdminQuery(AdminQuery { request: Some(kind(request.encode_to_vec().into())) })
}

pub(super) fn decode<M: Message + Default>(reply: reply::Body) -> Result<M, AskError> {
    match reply {
        reply::Body::AdminAnswer(answer) => M::decode(answer).map_err(|error| AskError::Failed(error.to_string())),
        _ => Err(AskError::Failed("its reply is of another kind".to_owned())),
    }
}
