//! The console's calls to the admin port. All of them only read, and none asks for ids or addresses of clients.

use std::time::Duration;

use anyhow::Context;
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::drain_watch::DrainWatch;
use super::series;
use crate::cli::admin::{Client, Connector, Target, describe, is_changed};
use waystation_admin::proto::{
    ClusterStatusRequest, DescribeNodeRequest, DescribeNodeResponse, ListMembersRequest, ListMembersResponse,
    ListMetricsRequest, ListMetricsResponse, ListPeersRequest, ListProblemsRequest, ListProblemsResponse, Peer,
};
use waystation_domain::causes::with_causes;

/// Timeout for connecting and one round of calls. The node waits up to four seconds for other nodes.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A node that takes longer to list its members, which it has in memory, may have been paused.
const STALL: Duration = Duration::from_millis(500);

/// The node's answers to one round of calls.
#[derive(Debug, Default)]
pub struct Reading {
    pub cluster_id: String,
    pub members: ListMembersResponse,
    pub metrics: ListMetricsResponse,
    pub problems: ListProblemsResponse,
    pub federated: Vec<Peer>,
    /// Whether the node may have been paused during the calls.
    pub has_stalled: bool,
}

/// Why a call has failed.
#[derive(Debug)]
pub struct Failure {
    /// A sentence for the operator.
    pub reason: String,
    /// `None` unless the node has answered, and has turned the console away.
    pub refusal: Option<Refusal>,
    /// Whether the node has stopped at the end of a drain.
    pub has_drained: bool,
}

impl Failure {
    fn drained() -> Self {
        Self { reason: "the node was drained".to_owned(), refusal: None, has_drained: true }
    }
}

/// What the node does not accept.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    NoToken,
    Token,
    Role,
}

/// The admin port of the node that the console shows.
pub struct AdminPort {
    target: Target,
    connection: Mutex<Option<Connection>>,
    drain: Mutex<Option<DrainWatch>>,
}

#[derive(Clone)]
struct Connection {
    client: Client,
    cluster_id: String,
}

impl AdminPort {
    pub fn new(target: Target) -> Self {
        Self { target, connection: Mutex::default(), drain: Mutex::default() }
    }

    /// Reads the state of the cluster.
    pub async fn read(&self) -> Result<Reading, Failure> {
        let failure = match self.explained(self.try_read()).await {
            // A node that closes its links no longer knows how the others are.
            Ok(_) if self.drain.lock().await.as_ref().is_some_and(DrainWatch::has_drained) => {
                return Err(Failure::drained());
            }
            Ok(reading) => return Ok(reading),
            Err(failure) => failure,
        };
        let watch = self.drain.lock().await.take();
        let has_drained = match watch {
            Some(watch) => watch.had_drained().await,
            None => false,
        };
        self.disconnect().await;
        Err(if has_drained { Failure::drained() } else { failure })
    }

    /// Reads the sessions, mailboxes and changed settings of a node.
    pub async fn describe(&self, node_id: &str) -> Result<DescribeNodeResponse, Failure> {
        let mut description = self.explained(self.try_describe(node_id)).await?;
        if let Some(config) = &mut description.config {
            config.settings.retain(is_changed);
        }
        Ok(description)
    }

    /// Closes the connection. The next call reads the token and the certificates again, which may have been replaced.
    pub async fn disconnect(&self) {
        self.connection.lock().await.take();
        self.drain.lock().await.take();
    }

    async fn explained<T>(&self, calls: impl Future<Output = anyhow::Result<T>>) -> Result<T, Failure> {
        let outcome = tokio::time::timeout(TIMEOUT, calls).await.ok();
        let outcome = outcome.with_context(|| format!("no answer within {} seconds", TIMEOUT.as_secs()));
        outcome.flatten().map_err(|error| {
            let refusal = match error.downcast_ref().map(Status::code) {
                Some(Code::Unauthenticated) if self.target.has_token() => Some(Refusal::Token),
                Some(Code::Unauthenticated) => Some(Refusal::NoToken),
                Some(Code::PermissionDenied) => Some(Refusal::Role),
                _ => None,
            };
            Failure { reason: with_causes(describe(error, &self.target).as_ref()), refusal, has_drained: false }
        })
    }

    async fn connection(&self) -> anyhow::Result<Connection> {
        let mut connection = self.connection.lock().await;
        if let Some(open) = &*connection {
            return Ok(open.clone());
        }
        let mut client = Connector::new(&self.target)?.connect().await?;
        let cluster_id = client.cluster_status(ClusterStatusRequest {}).await?.into_inner().cluster_id;
        Ok(connection.insert(Connection { client, cluster_id }).clone())
    }

    async fn try_read(&self) -> anyhow::Result<Reading> {
        let Connection { mut client, cluster_id } = self.connection().await?;
        let [mut for_metrics, mut for_problems, mut for_peers] = std::array::from_fn(|_| client.clone());
        let begun = Instant::now();
        let ((members, has_stalled), metrics, problems, peers) = tokio::join!(
            async { (client.list_members(ListMembersRequest {}).await, begun.elapsed() > STALL) },
            for_metrics.list_metrics(ListMetricsRequest { names: series::metric_names() }),
            for_problems.list_problems(ListProblemsRequest {}),
            for_peers.list_peers(ListPeersRequest {}),
        );
        let federated = match peers {
            // Federation is switched off.
            Err(status) if status.code() == Code::FailedPrecondition => Vec::new(),
            peers => peers?.into_inner().peers,
        };
        let members = members?.into_inner();
        let metrics = metrics?.into_inner();
        let problems = problems?.into_inner();
        self.watch_drain(&mut client, &members).await?;
        Ok(Reading { cluster_id, members, metrics, problems, federated, has_stalled })
    }

    /// Watches the run of the node that has listed these members, unless that run is watched already.
    async fn watch_drain(&self, client: &mut Client, members: &ListMembersResponse) -> Result<(), Status> {
        let generation = members.members.iter().find(|member| member.is_self).map(|member| member.generation);
        let mut watch = self.drain.lock().await;
        if let Some(generation) = generation
            && watch.as_ref().is_none_or(|watch| watch.generation != generation)
        {
            *watch = Some(DrainWatch::start(client, generation).await?);
        }
        Ok(())
    }

    async fn try_describe(&self, node_id: &str) -> anyhow::Result<DescribeNodeResponse> {
        let mut client = self.connection().await?.client;
        Ok(client.describe_node(DescribeNodeRequest { node_id: node_id.to_owned() }).await?.into_inner())
    }
}
