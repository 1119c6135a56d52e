//! The state of a federated cluster that this node calls.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::callers::Mark;
use super::connection::{Address, Route};
use super::identity::Names;
use super::progress::{Progress, TIMEOUTS_PER_ANSWER};
use super::proto::{Capacity, Hello, Report, frame::Body};
use super::pulls::Pulls;
use super::queue::Queue;
use super::side::{SideChannel, Traffic};
use super::status::ClusterStatus;
use waystation_cluster::federation_api::ClusterName;
use waystation_cluster::links::pending_requests::PendingRequests;
use waystation_cluster::links::{AskError, LinkRefused};
use waystation_cluster::proto::reply;
use waystation_config::PeerUrl;
use waystation_domain::clock::Millis;
use waystation_domain::offload::StorageCapacity;
use waystation_observe::metrics::{ClusterLabel, Metrics};
use waystation_platform::time;

/// How long a cluster still counts as serving after its link has ended: another of its nodes may answer at once.
const RECONNECT_GRACE: Duration = Duration::from_secs(5);

/// A federated cluster that this node calls.
pub struct FederatedCluster {
    pub name: ClusterName,
    pub url: PeerUrl,
    /// How the URL is reached, once one route has worked.
    pub route: OnceLock<Route>,
    /// Those for whom nodes at this URL have vouched, the latest first.
    pub marks: Mutex<Vec<Mark>>,
    /// Notified when a URL that was set aside or is down should be called again.
    pub needed: Notify,
    /// Cancelled to end the link for good.
    pub ending: CancellationToken,
    /// Cancelled when the link has ended for good.
    pub ended: CancellationToken,
    /// Cancelled, and replaced, when the certificate shown on the link is no longer valid.
    trust: Mutex<CancellationToken>,
    /// Requests that wait for an answer from this cluster. Each cluster has its own, so that no other can answer them.
    pub pending_requests: PendingRequests,
    /// The pages of mailboxes that this node reads from this cluster.
    pub pulls: Pulls,
    added: bool,
    state: Mutex<State>,
    changes: Arc<watch::Sender<()>>,
    metrics: Arc<Metrics>,
}

/// How this node uses a listed URL.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Role {
    /// The URL has a link of its own, or should have one.
    #[default]
    Called,
    /// The URL leads to the cluster that is already known under this name, whose link may use it to reconnect.
    Standby(ClusterName),
    /// The URL leads to this node's own cluster.
    Own,
}

#[derive(Default)]
struct State {
    role: Role,
    /// The queue of outgoing frames, while the link is up.
    queue: Option<Queue>,
    /// The address of the link while it is up, and the progress of its connection.
    address: Option<Address>,
    progress: Progress,
    /// Cancelled, and replaced, when the link ends.
    broken: CancellationToken,
    /// The channel for each kind of traffic, once it was used.
    channels: HashMap<Traffic, SideChannel>,
    report: Option<Arc<Report>>,
    hello: Option<Hello>,
    capacity: Option<Capacity>,
    round_trip: Option<Duration>,
    last_error: Option<(String, Millis)>,
    /// Whether a warning was recorded: see [`FederatedCluster::warn`].
    warned: bool,
    /// Since when the link is up, or down.
    since: Millis,
    /// Since when it is down, by the monotonic clock.
    down_since: Millis,
    /// When a draining node has last ended the link, by the same clock.
    left_at: Option<Millis>,
}

impl State {
    /// Drops everything that belongs to the link.
    fn unlink(&mut self) {
        (self.queue, self.address, self.channels) = (None, None, HashMap::new());
        std::mem::take(&mut self.broken).cancel();
    }
}

impl FederatedCluster {
    pub fn new(
        name: ClusterName,
        url: PeerUrl,
        added: bool,
        changes: Arc<watch::Sender<()>>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let state = Mutex::new(State { since: time::now(), down_since: time::monotonic(), ..State::default() });
        let this = Self {
            name,
            url,
            route: OnceLock::new(),
            marks: Mutex::default(),
            needed: Notify::new(),
            ending: CancellationToken::new(),
            ended: CancellationToken::new(),
            trust: Mutex::default(),
            pending_requests: PendingRequests::default(),
            pulls: Pulls::default(),
            added,
            state,
            changes,
            metrics,
        };
        this.metrics.federation.up.get_or_create(&this.label()).set(0);
        this
    }

    fn label(&self) -> ClusterLabel {
        ClusterLabel { peer: self.name.to_string() }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changes.send_replace(());
    }

    pub fn role(&self) -> Role {
        self.state.lock().role.clone()
    }

    /// Sets the role. A URL that is set aside loses its `up` metric and last error, because it needs no link.
    pub fn set_role(&self, role: Role) {
        if role != Role::Called {
            self.metrics.federation.up.remove(&self.label());
            self.state.lock().last_error = None;
        }
        self.change(|state| state.role = role);
    }

    /// Resets a URL that was set aside: forgets its hello, and makes its task dial it at once.
    pub fn start_over(&self) {
        self.change(|state| (state.role, state.hello) = (Role::Called, None));
        self.metrics.federation.up.get_or_create(&self.label()).set(0);
        self.needed.notify_one();
    }

    /// Records the hello of the node that has answered.
    pub fn set_hello(&self, hello: Hello) {
        self.change(|state| state.hello = Some(hello));
    }

    pub fn hello(&self) -> Option<Hello> {
        self.state.lock().hello.clone()
    }

    pub fn names(&self) -> Option<Names> {
        self.state.lock().hello.as_ref().map(Names::of)
    }

    pub fn report(&self) -> Option<Arc<Report>> {
        self.state.lock().report.clone()
    }

    pub fn set_report(&self, report: Report) {
        self.change(|state| {
            if let Some(hello) = &mut state.hello {
                hello.members.clone_from(&report.members);
                hello.keys.clone_from(&report.keys);
            }
            state.report = Some(Arc::new(report));
        });
    }

    /// Records that the link is up.
    pub fn up(&self, queue: Queue, address: Address, progress: Progress) {
        self.change(|state| {
            (state.queue, state.address, state.since) = (Some(queue), Some(address), time::now());
            state.progress = progress;
            // Discard the old reports, because the cluster may have restarted.
            (state.capacity, state.report) = (None, None);
        });
        self.metrics.federation.up.get_or_create(&self.label()).set(1);
    }

    /// Records that the link has ended.
    pub fn unlink(&self) {
        self.change(|state| {
            if state.queue.is_some() {
                (state.since, state.down_since) = (time::now(), time::monotonic());
            }
            state.unlink();
        });
        if self.role() == Role::Called {
            self.metrics.federation.up.get_or_create(&self.label()).set(0);
        }
    }

    /// Cancelled once the certificate shown on the link now is no longer valid.
    pub fn trust(&self) -> CancellationToken {
        self.trust.lock().clone()
    }

    /// Records that the certificate shown on the link is no longer valid.
    pub fn distrust(&self) {
        std::mem::take(&mut *self.trust.lock()).cancel();
    }

    /// Records why the link ended, or could not be opened.
    pub fn failed(&self, why: String) {
        self.change(|state| state.last_error = Some((why, time::now())));
        self.metrics.federation.failed.get_or_create(&self.label()).inc();
    }

    /// Records what is wrong with the cluster though its link is up. Returns whether this is the first warning.
    pub fn warn(&self, warning: &str) -> bool {
        let is_first = !std::mem::replace(&mut self.state.lock().warned, true);
        self.change(|state| state.last_error = Some((warning.to_owned(), time::now())));
        is_first
    }

    /// Ends the link for good; returns when it has ended.
    pub async fn end(&self) {
        self.ending.cancel();
        self.ended.cancelled().await;
    }

    /// Records that the link has ended for good.
    pub fn set_ended(&self) {
        self.change(|state| state.unlink());
        let metrics = &self.metrics.federation;
        metrics.up.remove(&self.label());
        metrics.failed.remove(&self.label());
        self.ended.cancel();
    }

    pub fn is_up(&self) -> bool {
        self.state.lock().queue.is_some()
    }

    /// Whether the link is up, or ended only a moment ago, and the cluster is not draining.
    pub fn serves(&self) -> bool {
        let state = self.state.lock();
        let is_linked = state.queue.is_some() || time::monotonic().since(state.down_since) < RECONNECT_GRACE;
        is_linked && !state.capacity.is_some_and(|capacity| capacity.draining)
    }

    /// Records that the linked node ends the link because it drains.
    pub fn node_leaves(&self) {
        self.state.lock().left_at = Some(time::monotonic());
    }

    /// Whether that was a moment ago, the cluster has other nodes in service, and none of them has answered yet.
    pub fn is_relinking(&self) -> bool {
        let left_at = self.state.lock().left_at;
        left_at.is_some_and(|at| time::monotonic().since(at) < RECONNECT_GRACE) && self.serves() && !self.is_up()
    }

    /// How much it stores, if the link is up and the cluster is not draining.
    pub fn storage_capacity(&self) -> Option<StorageCapacity> {
        let state = self.state.lock();
        let capacity = state.capacity.filter(|capacity| !capacity.draining && state.queue.is_some())?;
        Some(StorageCapacity { used: capacity.used, max: capacity.max })
    }

    /// Sends a frame.
    ///
    /// # Errors
    /// [`LinkRefused`], at once.
    pub fn push(&self, body: Body) -> Result<(), LinkRefused> {
        let queue = self.state.lock().queue.clone();
        queue.ok_or(LinkRefused::Gone)?.push(0, body)
    }

    /// Sends a request now. The future of its answer fails when the link ends, because the request or the answer may be
    /// lost with it, and when the link has made no progress for `timeout`.
    pub fn ask(&self, body: Body, timeout: Duration) -> impl Future<Output = Result<reply::Body, AskError>> + use<> {
        let (number, answer) = self.pending_requests.open();
        let (queue, broken, progress) = {
            let state = self.state.lock();
            (state.queue.clone(), state.broken.clone(), state.progress.clone())
        };
        let sent = queue.ok_or(LinkRefused::Gone).and_then(|queue| queue.push(number.get(), body));
        async move {
            sent?;
            let limit = timeout * TIMEOUTS_PER_ANSWER;
            tokio::select! {
                biased;
                answer = progress.watch(timeout, limit, answer.within(limit)) => answer?,
                () = broken.cancelled() => Err(AskError::Broken),
            }
        }
    }

    /// Returns the channel for this traffic. `open` opens it on the first use, and it is dropped with the link.
    ///
    /// # Errors
    /// [`LinkRefused::Gone`] without a link.
    pub fn channel(
        &self,
        traffic: Traffic,
        open: impl FnOnce(&Address) -> SideChannel,
    ) -> Result<SideChannel, LinkRefused> {
        let State { address, channels, .. } = &mut *self.state.lock();
        let address = address.as_ref().ok_or(LinkRefused::Gone)?;
        Ok(channels.entry(traffic).or_insert_with(|| open(address)).clone())
    }

    /// Drops a side channel, so that the next call for its traffic opens a new connection, possibly to another node.
    /// Returns false if the channel has been replaced already.
    pub fn disconnect(&self, side: &SideChannel) -> bool {
        let channels = &mut self.state.lock().channels;
        channels.extract_if(|_, used| used.progress.is_same(&side.progress)).count() > 0
    }

    /// The last measured round trip; zero before the first.
    pub fn round_trip(&self) -> Duration {
        self.state.lock().round_trip.unwrap_or_default()
    }

    pub fn set_capacity(&self, capacity: Capacity) {
        self.change(|state| state.capacity = Some(capacity));
    }

    pub fn set_round_trip(&self, time: Duration) {
        self.change(|state| state.round_trip = Some(time));
        self.metrics.federation.round_trip_seconds.observe(time.as_secs_f64());
    }

    pub fn status(&self) -> ClusterStatus {
        let state = self.state.lock();
        let hello = state.hello.clone().unwrap_or_default();
        let (last_error, last_error_at) = state.last_error.clone().map_or((None, Millis(0)), |(e, at)| (Some(e), at));
        ClusterStatus {
            url: self.name.to_string(),
            added: self.added,
            up: state.queue.is_some(),
            since: state.since,
            relay_id: hello.relay_id,
            cluster_id: hello.cluster_id,
            region: hello.region,
            version: hello.version,
            public_url: hello.public_url,
            capacity: state.capacity,
            round_trip: state.round_trip,
            last_error,
            last_error_at,
            role: state.role.clone(),
            report: state.report.clone().filter(|_| state.queue.is_some()),
            warnings: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use super::*;
    use crate::proto::Ping;

    fn cluster() -> FederatedCluster {
        let (name, url) = (ClusterName("http://eu:7446".into()), PeerUrl::parse("http://eu:7446").unwrap());
        FederatedCluster::new(name, url, false, Arc::new(watch::channel(()).0), Metrics::new())
    }

    #[test]
    fn a_cluster_serves_for_a_moment_after_its_link_has_ended_whatever_the_wall_clock_says() {
        let cluster = cluster();
        cluster.state.lock().since = Millis(0);
        assert!(cluster.serves());
    }

    #[test]
    fn a_cluster_is_relinking_only_if_a_node_has_left_and_others_serve() {
        let cluster = cluster();
        assert!(!cluster.is_relinking());
        cluster.node_leaves();
        assert!(cluster.is_relinking());
        cluster.set_capacity(Capacity { draining: true, ..Capacity::default() });
        assert!(!cluster.is_relinking());
    }

    #[test]
    fn only_the_latest_marks_of_a_cluster_are_remembered() {
        let cluster = cluster();
        cluster.remember((0..1100).map(Mark::Member));
        let marks = cluster.marks.lock();
        assert_eq!((marks.len(), &marks[0]), (1024, &Mark::Member(1099)));
    }

    #[tokio::test]
    async fn a_request_is_not_waited_for_once_its_link_has_ended() {
        let (cluster, (queue, _batches)) = (cluster(), Queue::unlimited(Metrics::new()));
        cluster.up(queue, Address { url: cluster.url.clone(), route: Route::default() }, Progress::default());
        let mut answer = std::pin::pin!(cluster.ask(Body::Ping(Ping {}), Duration::from_secs(3600)));
        assert!(futures::poll!(&mut answer).is_pending());
        cluster.unlink();
        assert_eq!(futures::poll!(&mut answer), Poll::Ready(Err(AskError::Broken)));
    }
}
