//! Asks the other nodes of the cluster for their metrics and descriptions, and answers such queries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use prost::Message;
use tonic::Status;

use super::proto::{
    DescribeNodeRequest, DescribeNodeResponse, GetConfigResponse, ListMailboxesRequest, ListMetricsRequest,
    ListMetricsResponse, ListSessionsRequest, NodeMetrics,
};
use super::service::Service;
use crate::cluster::links::{AdminHandler, AskError};
use crate::cluster::proto::admin_query::Request;
use crate::cluster::proto::{AdminQuery, frame::Body, reply};

/// Timeout for the metrics of another node. One that hangs must not hold up those of the rest.
const METRICS_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for the description of another node, which may wait two seconds for a count of its mailboxes.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(4);

impl Service {
    /// Returns the metrics of all live nodes.
    pub(super) async fn metrics_of_all(&self, request: &ListMetricsRequest) -> ListMetricsResponse {
        let cluster = &self.parts.cluster;
        let view = cluster.nodes();
        let (asked, older): (Vec<_>, Vec<_>) = view.others().partition(|member| member.info.answers_admin);
        let mut response = ListMetricsResponse {
            nodes: vec![self.own_metrics(request)],
            silent_nodes: Vec::new(),
            unreported_nodes: older.iter().map(|member| member.run.node.to_string()).collect(),
        };
        let body = query(Request::ListMetrics, request);
        let mut answers = cluster.links.ask_each(asked.into_iter(), &body, METRICS_TIMEOUT);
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
        if !member.info.answers_admin {
            return Err(Status::failed_precondition("that node runs an earlier release: call its own admin port"));
        }
        let answer = cluster.links.ask(&member.run, query(Request::DescribeNode, request), DESCRIPTION_TIMEOUT).await;
        answer.and_then(decode).map_err(|error| Status::unavailable(error.to_string()))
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
            config: Some(GetConfigResponse { settings: self.settings() }),
        }
    }
}

impl AdminHandler for Service {
    fn answer(self: Arc<Self>, query: AdminQuery) -> BoxFuture<'static, reply::Body> {
        Box::pin(async move {
            let answer = match query.request {
                Some(Request::ListMetrics(request)) => match ListMetricsRequest::decode(request) {
                    Ok(request) => self.own_metrics(&request).encode_to_vec(),
                    Err(error) => return reply::Body::Failed(error.to_string()),
                },
                Some(Request::DescribeNode(_)) => self.own_description().await.encode_to_vec(),
                None => return reply::Body::Failed("only a later release knows this query".to_owned()),
            };
            reply::Body::AdminAnswer(answer.into())
        })
    }
}

fn query(kind: fn(Bytes) -> Request, request: &impl Message) -> Body {
    Body::AdminQuery(AdminQuery { request: Some(kind(request.encode_to_vec().into())) })
}

fn decode<M: Message + Default>(reply: reply::Body) -> Result<M, AskError> {
    match reply {
        reply::Body::AdminAnswer(answer) => M::decode(answer).map_err(|error| AskError::Failed(error.to_string())),
        _ => Err(AskError::Failed("its reply is of another kind".to_owned())),
    }
}
