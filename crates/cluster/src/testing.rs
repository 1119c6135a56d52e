//! Stand-ins for nodes and federated clusters, for the tests of this crate and of the services.

#![allow(missing_docs, clippy::unwrap_used, reason = "the rules for tests apply")]

pub mod nodes;

use std::collections::VecDeque;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::federation_api::{Answers, Caller, ClusterName, FederationClient};
use crate::links::{AskError, LinkRefused, RemoteHalf};
use crate::proto::{CircuitOpen, MailMoving, PullPage, PullRequest, frame::Body, reply};
use crate::quota::Tenant;
use waystation_domain::ids::StoreId;
use waystation_domain::offload::StorageCapacity;

/// A client with one federated cluster, which has room for blobs.
#[derive(Default)]
pub struct FakeClient {
    /// Whether the link to the cluster is up. Otherwise it has just ended.
    pub(crate) is_linked: bool,
    /// The answers to the next requests. Further requests time out.
    pub answers: Mutex<VecDeque<Result<reply::Body, AskError>>>,
    /// Until when the last request is waited for.
    pub(crate) until: Mutex<Option<Instant>>,
}

impl FakeClient {
    /// A client whose link is up, and whose requests all time out.
    pub fn linked() -> Self {
        Self { is_linked: true, ..Self::default() }
    }

    /// A client whose cluster is too busy to answer.
    pub fn busy() -> Self {
        let answers = std::iter::repeat_n(Err(AskError::Busy), 100).collect();
        Self { answers: Mutex::new(answers), ..Self::default() }
    }
}

impl FederationClient for FakeClient {
    fn linked_clusters(&self) -> Vec<ClusterName> {
        self.is_linked.then(eu).into_iter().collect()
    }

    fn all_clusters(&self) -> Vec<ClusterName> {
        vec![eu()]
    }

    fn serving_clusters(&self) -> Vec<ClusterName> {
        vec![eu()]
    }

    fn is_relinking(&self, _: &ClusterName) -> bool {
        false
    }

    fn send(&self, _: &ClusterName, _: Option<&StoreId>, _: Body) -> Result<(), LinkRefused> {
        Err(LinkRefused::Gone)
    }

    fn ask(
        &self,
        _: &ClusterName,
        _: Option<&StoreId>,
        _: Body,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<reply::Body, AskError>> {
        *self.until.lock() = Some(Instant::now() + timeout);
        ready(self.answers.lock().pop_front().unwrap_or(Err(AskError::TimedOut))).boxed()
    }

    fn pull(
        &self,
        _: &ClusterName,
        _: &StoreId,
        _: PullRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<PullPage, AskError>> {
        ready(Err(AskError::TimedOut)).boxed()
    }

    fn storage_capacities(&self) -> Vec<(ClusterName, StorageCapacity)> {
        vec![(eu(), StorageCapacity { used: 0, max: 1 << 40 })]
    }

    fn knows(&self, _: &ClusterName) -> bool {
        true
    }

    fn public_url(&self, _: &ClusterName) -> Option<String> {
        None
    }

    fn offload(&self, _: &ClusterName, _: Vec<MailMoving>, _: Duration) -> BoxFuture<'static, Answers> {
        ready((Vec::new(), Some(AskError::TimedOut))).boxed()
    }

    fn circuit(
        &self,
        _: &ClusterName,
        _: CircuitOpen,
        _: Duration,
    ) -> BoxFuture<'static, Result<Result<RemoteHalf, i32>, AskError>> {
        ready(Err(AskError::TimedOut)).boxed()
    }

    fn notify(&self, _: Caller, _: &StoreId, _: Body) -> Result<(), LinkRefused> {
        Err(LinkRefused::Gone)
    }

    fn reply(&self, _: Caller, _: u64, _: reply::Body) {}

    fn identity(&self, cluster: &ClusterName) -> Option<String> {
        Some(cluster.to_string())
    }

    fn caller_identity(&self, _: Caller) -> Option<String> {
        None
    }

    fn cluster_with(&self, _: &str) -> Option<ClusterName> {
        None
    }

    fn tenant(&self, _: Caller) -> Option<Tenant> {
        None
    }
}

/// The federated cluster of a [`FakeClient`].
pub fn eu() -> ClusterName {
    ClusterName("http://eu:7446".into())
}
