//! Requests to a cluster whose answers the test decides.

use std::collections::VecDeque;

use futures::FutureExt;
use futures::future::ready;
use parking_lot::Mutex;

use super::*;
use crate::cluster::proto::{Done, OwnersFound};

/// Long, so that a busy machine does not fail a test.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A client with one federated cluster, which has room for blobs.
#[derive(Default)]
pub struct FakeClient {
    /// Whether the link to the cluster is up. Otherwise it has just ended.
    is_linked: bool,
    /// The answers to the next requests. Further requests time out.
    answers: Mutex<VecDeque<Result<reply::Body, AskError>>>,
    /// Until when the last request is waited for.
    until: Mutex<Option<Instant>>,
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

    fn takes_copies(&self, _: &ClusterName) -> Option<bool> {
        Some(false)
    }

    fn tenant(&self, _: Caller) -> Option<Tenant> {
        None
    }
}

fn eu() -> ClusterName {
    ClusterName("http://eu:7446".into())
}

fn federation(answers: impl IntoIterator<Item = Result<reply::Body, AskError>>) -> (FederationApi, Arc<FakeClient>) {
    let (federation, answers) = (FederationApi::default(), Mutex::new(answers.into_iter().collect()));
    let client = Arc::new(FakeClient { answers, ..FakeClient::default() });
    federation.client.fill(client.clone());
    (federation, client)
}

#[tokio::test]
async fn a_request_whose_link_ends_is_repeated_on_the_next_one() {
    let done = reply::Body::Done(Done::default());
    let (_, client) = federation([Err(AskError::Broken), Err(LinkRefused::Gone.into()), Ok(done.clone())]);
    let locate = Body::Locate(Locate::default());
    assert_eq!(ask_until(&*client, &eu(), &locate, Instant::now() + TIMEOUT).await, Ok(done));
}

#[tokio::test]
async fn a_cluster_that_a_full_link_does_not_reach_is_asked_again_and_counts_as_busy() {
    let (full, done) = (|| Err(AskError::from(LinkRefused::Full)), reply::Body::Done(Done::default()));
    let (_, client) = federation([full(), Ok(done.clone()), full()]);
    let locate = Body::Locate(Locate::default());
    assert_eq!(ask_until(&*client, &eu(), &locate, Instant::now() + TIMEOUT).await, Ok(done));
    assert_eq!(ask_until(&*client, &eu(), &locate, Instant::now()).await, Err(AskError::Busy));
}

#[tokio::test]
async fn a_busy_cluster_is_not_silent_because_the_last_repeat_has_timed_out() {
    let (_, client) = federation([Err(AskError::Busy), Err(AskError::TimedOut)]);
    let locate = Body::Locate(Locate::default());
    assert_eq!(ask_until(&*client, &eu(), &locate, Instant::now() + TIMEOUT).await, Err(AskError::Busy));
}

#[tokio::test]
async fn a_cluster_has_as_much_time_if_a_lookup_has_waited_for_its_permit() {
    let ((federation, client), permits) = (federation([]), Semaphore::new(0));
    let (eu, vault) = (eu(), Principal::vault("v"));
    let mut answer = std::pin::pin!(federation.locate(&eu, &vault, &permits));
    assert!(futures::poll!(&mut answer).is_pending());
    std::thread::sleep(Duration::from_millis(20));
    let permitted = Instant::now();
    permits.add_permits(1);
    assert_eq!(answer.await, ClusterAnswer::Silent);
    assert!(*client.until.lock() >= Some(permitted + CLUSTER_TIMEOUT));
}

#[tokio::test]
async fn a_name_is_not_free_while_the_link_to_the_cluster_that_owns_it_is_opened_again() {
    let key = Bytes::from_static(b"k");
    let owners = reply::Body::Owners(OwnersFound { keys: vec![key.clone()] });
    let (federation, _) = federation([Ok(owners)]);
    assert_eq!(
        federation.owner(federation.reachable_clusters(), &Principal::vault("v"), |_| {}).await,
        Ok(Some((eu(), key)))
    );
}
