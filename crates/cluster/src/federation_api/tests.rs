//! Requests to a cluster whose answers the test decides.

use parking_lot::Mutex;

use super::*;
use crate::proto::{Done, OwnersFound};
use crate::testing::{FakeClient, eu};

fn federation(answers: impl IntoIterator<Item = Result<reply::Body, AskError>>) -> (FederationApi, Arc<FakeClient>) {
    let (federation, answers) = (FederationApi::default(), Mutex::new(answers.into_iter().collect()));
    let client = Arc::new(FakeClient { answers, ..FakeClient::default() });
    federation.client.fill(client.clone());
    (federation, client)
}

#[tokio::test(start_paused = true)]
async fn a_request_whose_link_ends_is_repeated_on_the_next_one() {
    let done = reply::Body::Done(Done::default());
    let (_, client) = federation([Err(AskError::Broken), Err(LinkRefused::Gone.into()), Ok(done.clone())]);
    let locate = Body::Locate(Locate::default());
    let begun = Instant::now();
    assert_eq!(ask_until(&*client, &eu(), &locate, begun + CLUSTER_TIMEOUT).await, Ok(done));
    assert_eq!(begun.elapsed(), 2 * RECONNECT_PAUSE);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_a_full_link_does_not_reach_is_asked_again_and_counts_as_busy() {
    let (full, done) = (|| Err(AskError::from(LinkRefused::Full)), reply::Body::Done(Done::default()));
    let (_, client) = federation([full(), Ok(done.clone()), full()]);
    let locate = Body::Locate(Locate::default());
    let begun = Instant::now();
    assert_eq!(ask_until(&*client, &eu(), &locate, begun + CLUSTER_TIMEOUT).await, Ok(done));
    assert_eq!(begun.elapsed(), BUSY_PAUSE);
    assert_eq!(ask_until(&*client, &eu(), &locate, Instant::now()).await, Err(AskError::Busy));
}

#[tokio::test(start_paused = true)]
async fn a_busy_cluster_is_not_silent_because_the_last_repeat_has_timed_out() {
    let (_, client) = federation([Err(AskError::Busy), Err(AskError::TimedOut)]);
    let locate = Body::Locate(Locate::default());
    assert_eq!(ask_until(&*client, &eu(), &locate, Instant::now() + CLUSTER_TIMEOUT).await, Err(AskError::Busy));
}

#[tokio::test(start_paused = true)]
async fn a_cluster_has_as_much_time_if_a_lookup_has_waited_for_its_permit() {
    let ((federation, client), permits) = (federation([]), Semaphore::new(0));
    let (eu, vault) = (eu(), Principal::vault("v"));
    let mut answer = std::pin::pin!(federation.locate(&eu, &vault, &permits));
    assert!(futures::poll!(&mut answer).is_pending());
    sleep(CLUSTER_TIMEOUT / 2).await;
    let permitted = Instant::now();
    permits.add_permits(1);
    assert_eq!(answer.await, ClusterAnswer::Silent);
    assert_eq!(*client.until.lock(), Some(permitted + CLUSTER_TIMEOUT));
}

#[tokio::test(start_paused = true)]
async fn a_name_is_not_free_while_the_link_to_the_cluster_that_owns_it_is_opened_again() {
    let key = Bytes::from_static(b"k");
    let owners = reply::Body::Owners(OwnersFound { keys: vec![key.clone()] });
    let (federation, _) = federation([Ok(owners)]);
    assert_eq!(
        federation.owner(federation.reachable_clusters(), &Principal::vault("v"), |_| {}).await,
        Ok(Some((eu(), key)))
    );
}
