//! The interface of a node to federated clusters, with faults: it loses or changes offers of blobs, and withholds
//! answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use waystation::cluster::federation_api::{Answers, Caller, ClusterName, FederationClient};
use waystation::cluster::links::{AskError, LinkRefused, RemoteHalf};
use waystation::cluster::proto::{CircuitOpen, MailMoved, MailMoving, PullPage, PullRequest, frame::Body, reply};
use waystation::cluster::quota::Tenant;
use waystation::domain::ids::StoreId;
use waystation::domain::offload::StorageCapacity;

use super::TestNode;

type ChangeOffers = dyn FnMut(&mut Vec<MailMoving>) + Send;
type ChangeAnswers = dyn FnMut(&mut Vec<MailMoved>) + Send;
type Fails = dyn FnMut(&Body) -> bool + Send;

/// Passes everything on to the real client that is not to fail.
pub struct FakeFederation {
    real: Arc<dyn FederationClient>,
    offers: Mutex<Box<ChangeOffers>>,
    answers: Arc<Mutex<Box<ChangeAnswers>>>,
    is_asked: Mutex<fn(&Body) -> bool>,
    fails: Mutex<Box<Fails>>,
    never_answers: AtomicBool,
    is_patient: AtomicBool,
    is_relinking: AtomicBool,
    is_link_awaited: AtomicBool,
    /// Clusters that answer neither offers nor requests.
    silent: Mutex<Vec<ClusterName>>,
    /// Number of offers to them.
    unanswered: AtomicUsize,
    /// Clusters that seem to have no storage capacity left.
    full: Mutex<Vec<ClusterName>>,
}

impl FakeFederation {
    /// Takes the place of the node's client, and changes offers and the answers to them so.
    pub fn install(
        node: &TestNode,
        offers: impl FnMut(&mut Vec<MailMoving>) + Send + 'static,
        answers: impl FnMut(&mut Vec<MailMoved>) + Send + 'static,
    ) -> Arc<Self> {
        let client = &node.node().cluster.federation.client;
        let fake = Arc::new(Self {
            real: client.get().unwrap(),
            offers: Mutex::new(Box::new(offers)),
            answers: Arc::new(Mutex::new(Box::new(answers))),
            is_asked: Mutex::new(|_| true),
            fails: Mutex::new(Box::new(|_| false)),
            never_answers: AtomicBool::new(false),
            is_patient: AtomicBool::new(false),
            is_relinking: AtomicBool::new(false),
            is_link_awaited: AtomicBool::new(false),
            silent: Mutex::default(),
            unanswered: AtomicUsize::new(0),
            full: Mutex::default(),
        });
        client.replace(fake.clone());
        fake
    }

    /// Takes the place of the node's client, and changes nothing yet.
    pub fn transparent(node: &TestNode) -> Arc<Self> {
        Self::install(node, |_| (), |_| ())
    }

    /// Takes the place of the node's client, and loses all offers.
    pub fn losing_offers(node: &TestNode) -> Arc<Self> {
        Self::install(node, |offers| offers.clear(), |_| ())
    }

    /// Takes the place of the node's client, and loses all answers to offers.
    pub fn losing_answers(node: &TestNode) -> Arc<Self> {
        Self::install(node, |_| (), |answers| answers.clear())
    }

    /// Changes offers and the answers to them so from now on.
    pub fn change(
        &self,
        offers: impl FnMut(&mut Vec<MailMoving>) + Send + 'static,
        answers: impl FnMut(&mut Vec<MailMoved>) + Send + 'static,
    ) {
        *self.answers.lock() = Box::new(answers);
        *self.offers.lock() = Box::new(offers);
    }

    /// Changes neither offers nor answers from now on.
    pub fn repair(&self) {
        self.change(|_| (), |_| ());
    }

    /// Passes only such requests on. The others time out.
    pub fn ask_only(&self, is_asked: fn(&Body) -> bool) {
        *self.is_asked.lock() = is_asked;
    }

    /// Lets all requests wait for ever, so that whatever depends on one hangs.
    pub fn never_answer(&self) {
        self.never_answers.store(true, Ordering::Relaxed);
    }

    /// Lets no request time out, however long a test holds it back.
    pub fn be_patient(&self) {
        self.is_patient.store(true, Ordering::Relaxed);
    }

    /// Refuses requests and reads as if a draining node had just ended the link, for as long as the test wants.
    pub fn set_relinking(&self, is_relinking: bool) {
        self.is_relinking.store(is_relinking, Ordering::Relaxed);
    }

    /// Whether the node has noticed that.
    pub fn is_link_awaited(&self) -> bool {
        self.is_link_awaited.load(Ordering::Relaxed)
    }

    /// Answers such requests with an error.
    pub fn fail(&self, fails: impl FnMut(&Body) -> bool + Send + 'static) {
        *self.fails.lock() = Box::new(fails);
    }

    /// Lets new offers and requests to that cluster time out. Those in flight are still answered, so wait for
    /// [`unanswered`](Self::unanswered) to rise before relying on the silence.
    pub fn silence(&self, cluster: &ClusterName) {
        self.silent.lock().push(cluster.clone());
    }

    /// Number of offers to silent clusters.
    pub fn unanswered(&self) -> usize {
        self.unanswered.load(Ordering::Relaxed)
    }

    /// Hides the storage capacity of these clusters, and of no others.
    pub fn seem_full(&self, clusters: &[ClusterName]) {
        *self.full.lock() = clusters.to_vec();
    }
}

impl FederationClient for FakeFederation {
    fn linked_clusters(&self) -> Vec<ClusterName> {
        self.real.linked_clusters()
    }

    fn all_clusters(&self) -> Vec<ClusterName> {
        self.real.all_clusters()
    }

    fn serving_clusters(&self) -> Vec<ClusterName> {
        self.real.serving_clusters()
    }

    fn is_relinking(&self, cluster: &ClusterName) -> bool {
        let is_relinking = self.is_relinking.load(Ordering::Relaxed);
        self.is_link_awaited.fetch_or(is_relinking, Ordering::Relaxed);
        is_relinking || self.real.is_relinking(cluster)
    }

    fn send(&self, cluster: &ClusterName, store: Option<&StoreId>, body: Body) -> Result<(), LinkRefused> {
        self.real.send(cluster, store, body)
    }

    fn ask(
        &self,
        cluster: &ClusterName,
        store: Option<&StoreId>,
        body: Body,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<reply::Body, AskError>> {
        if self.is_relinking.load(Ordering::Relaxed) {
            return async { Err(LinkRefused::Gone.into()) }.boxed();
        }
        if self.never_answers.load(Ordering::Relaxed) {
            return std::future::pending().boxed();
        }
        if !(self.is_asked.lock())(&body) {
            return async { Err(AskError::TimedOut) }.boxed();
        }
        if (self.fails.lock())(&body) {
            return async { Err(AskError::Failed("as the test wants it".to_owned())) }.boxed();
        }
        if self.silent.lock().contains(cluster) {
            return tokio::time::sleep(timeout).map(|()| Err(AskError::TimedOut)).boxed();
        }
        let timeout = if self.is_patient.load(Ordering::Relaxed) { Duration::from_secs(3600) } else { timeout };
        self.real.ask(cluster, store, body, timeout)
    }

    fn pull(
        &self,
        cluster: &ClusterName,
        store: &StoreId,
        what: PullRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PullPage, AskError>> {
        if self.is_relinking.load(Ordering::Relaxed) {
            return async { Err(LinkRefused::Gone.into()) }.boxed();
        }
        self.real.pull(cluster, store, what, timeout)
    }

    fn storage_capacities(&self) -> Vec<(ClusterName, StorageCapacity)> {
        let full = self.full.lock();
        self.real.storage_capacities().into_iter().filter(|(cluster, _)| !full.contains(cluster)).collect()
    }

    fn knows(&self, cluster: &ClusterName) -> bool {
        self.real.knows(cluster)
    }

    fn public_url(&self, cluster: &ClusterName) -> Option<String> {
        self.real.public_url(cluster)
    }

    fn offload(
        &self,
        cluster: &ClusterName,
        mut blobs: Vec<MailMoving>,
        timeout: Duration,
    ) -> BoxFuture<'static, Answers> {
        let offered = blobs.len();
        if self.silent.lock().contains(cluster) {
            self.unanswered.fetch_add(1, Ordering::Relaxed);
            return tokio::time::sleep(timeout).map(|()| (Vec::new(), Some(AskError::TimedOut))).boxed();
        }
        (self.offers.lock())(&mut blobs);
        let offer = self.real.offload(cluster, blobs, timeout);
        let change = self.answers.clone();
        async move {
            let (mut answers, error) = offer.await;
            (change.lock())(&mut answers);
            let error = error.or_else(|| (answers.len() < offered).then_some(AskError::TimedOut));
            (answers, error)
        }
        .boxed()
    }

    fn circuit(
        &self,
        cluster: &ClusterName,
        open: CircuitOpen,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Result<RemoteHalf, i32>, AskError>> {
        self.real.circuit(cluster, open, timeout)
    }

    fn notify(&self, caller: Caller, about: &StoreId, body: Body) -> Result<(), LinkRefused> {
        self.real.notify(caller, about, body)
    }

    fn reply(&self, caller: Caller, ask: u64, body: reply::Body) {
        self.real.reply(caller, ask, body);
    }

    fn identity(&self, cluster: &ClusterName) -> Option<String> {
        self.real.identity(cluster)
    }

    fn caller_identity(&self, caller: Caller) -> Option<String> {
        self.real.caller_identity(caller)
    }

    fn cluster_with(&self, identity: &str) -> Option<ClusterName> {
        self.real.cluster_with(identity)
    }

    fn tenant(&self, caller: Caller) -> Option<Tenant> {
        self.real.tenant(caller)
    }
}
