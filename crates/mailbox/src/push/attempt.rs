//! Runs one attempt to wake a device by Web Push.
//!
//! The attempt checks that the blobs are still unacknowledged, looks up the mailbox's subscription, waits in the queue
//! of the push service, and sends the push. Its [`Outcome`] tells the schedule whether and when to try again.

use std::sync::Arc;
use std::time::Duration;

use super::WebPush;
use super::answer::PushError;
use super::blobs::{Blobs, LASTING};
use super::client::{Endpoint, Push};
use super::queues::Turn;
use super::schedule::{Backoff, Job, Outcome};
use super::subscriptions::SubscriptionLookup;
use waystation_cluster::proto::{PushSubscription, SharedRecord};
use waystation_domain::mailbox::{BlobPosition, MailboxKey};
use waystation_observe::metrics::count;
use waystation_platform::time;
use waystation_security::limiter::DigestKey;
use waystation_security::web_push::{DeviceKeys, VapidKey};
use waystation_store::{MAX_PAGE_BLOBS, MessageState, PageLimit, StoreError};

/// Maximum time that a push waits in a queue. Its job then starts over, because the device may have subscribed at
/// another service meanwhile.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);

/// If a push has waited this long in a queue, its blobs and its subscription are checked again before it is sent.
const RECHECK_AFTER: Duration = Duration::from_millis(500);

/// Whether a push waits in the queue of its service or skips the queue. A node that is about to stop has no time to
/// wait.
#[derive(Clone, Copy)]
pub enum Queueing {
    Wait,
    Jump,
}

impl WebPush {
    /// Runs one attempt, and returns the job along with its outcome.
    pub(super) async fn work(&self, job: Job, queueing: Queueing) -> (Job, Outcome) {
        let (Ok(outcome) | Err(outcome)) = self.attempt(&job, queueing).await;
        (job, outcome)
    }

    /// Runs the steps of an attempt. `Err` is not a failure, but only lets `?` end the attempt early with an outcome.
    /// The larger futures are boxed, so that a queued push takes little memory.
    async fn attempt(&self, job: &Job, queueing: Queueing) -> Result<Outcome, Outcome> {
        let (subscription, record) = Box::pin(self.subscription_to_wake(job)).await?;
        let (endpoint_key, begun) = (DigestKey::of(&[subscription.endpoint.as_bytes()]), time::monotonic());
        if job.backoff.is_some_and(|backoff| backoff.endpoint == endpoint_key && backoff.until > begun) {
            return Err(Outcome::TooEarly);
        }
        if matches!(queueing, Queueing::Wait) && self.or_retry(Box::pin(self.has_only_retries(job)).await)? {
            return Err(Outcome::Needless);
        }
        let sent = match self.client.endpoint(&subscription.endpoint) {
            // This node may not call the endpoint's address, so the push is dropped. The node that accepted the
            // subscription may have had more networks in `RELAY_WEB_PUSH_ALLOWED_NETWORKS`.
            None => Err(PushError::Private),
            Some(endpoint) if endpoint.is_dead() => Err(PushError::Gone),
            Some(endpoint) => {
                let turn = self.take_turn(&endpoint, &subscription, queueing).await?;
                let is_stale = time::monotonic().since(begun) >= RECHECK_AFTER;
                if is_stale && Box::pin(self.subscription_to_wake(job)).await?.0 != subscription {
                    return Err(Outcome::Queued);
                }
                Box::pin(self.send(job, &endpoint, &subscription, turn)).await?
            }
        };
        count(&self.context.metrics.mailbox.pushes, sent.as_ref().map_or_else(PushError::label, |()| "sent"));
        match sent {
            Ok(()) | Err(PushError::Rejected(_) | PushError::Private) => Ok(Outcome::Done),
            Err(PushError::Gone) => {
                self.or_retry(Box::pin(self.subscriptions.end(record)).await).map(|()| Outcome::Done)
            }
            Err(error @ (PushError::Throttled(_, wait) | PushError::Failed(_, wait))) => {
                let (until, is_throttled) = (time::monotonic().plus(wait), error.throttling().is_some());
                Ok(Outcome::Failed(Backoff { endpoint: endpoint_key, until, is_throttled }))
            }
        }
    }

    /// Returns the mailbox's subscription and its record, or the job's outcome if no push should be sent now.
    async fn subscription_to_wake(&self, job: &Job) -> Result<(Box<PushSubscription>, SharedRecord), Outcome> {
        if !self.or_retry(self.is_unacknowledged(job.mailbox, &job.blobs).await)? {
            return Err(Outcome::Needless);
        }
        let _permit = self.look_ups.acquire().await;
        match self.or_retry(self.subscriptions.find(job.mailbox).await)? {
            SubscriptionLookup::Subscription(subscription, record) => Ok((subscription, record)),
            SubscriptionLookup::Nothing => Err(Outcome::Needless),
            SubscriptionLookup::Unknown => Err(Outcome::Retry),
        }
    }

    /// Whether all the job's blobs were retries of messages that another store has seen acknowledged.
    async fn has_only_retries(&self, job: &Job) -> Result<bool, StoreError> {
        let Some(messages) = &job.blobs.messages else { return Ok(false) };
        let _permit = self.look_ups.acquire().await;
        Ok(self.acks.delete_retries(job.mailbox, messages.to_vec()).await?
            && !self.is_unacknowledged(job.mailbox, &job.blobs).await?)
    }

    /// Whether any of `blobs` still waits, in this node's store or where it has moved. If they were too many to list,
    /// any blob in their range counts.
    async fn is_unacknowledged(&self, mailbox: MailboxKey, blobs: &Blobs) -> Result<bool, StoreError> {
        let _permit = self.reads.acquire().await;
        let (store, at) = (&self.store.blobs, self.context.moment());
        if let Some(messages) = &blobs.messages {
            let states = store.message_states(mailbox, messages.to_vec(), at).await?;
            return Ok(states.iter().any(|state| matches!(state, MessageState::Live(_) | MessageState::Forwarded)));
        }
        let first = BlobPosition { rank: 0, id: *blobs.range.start() };
        if store.get(mailbox, first, at).await?.is_some() {
            return Ok(true);
        }
        let next = store.page(mailbox, Some(first), PageLimit { blobs: 1, bytes: 1 }, at).await?;
        if next.blobs.iter().any(|blob| blobs.range.contains(&blob.position.id)) {
            return Ok(true);
        }
        // A full page of forwarding entries may lack those in the range.
        let moved = self.store.moved_blobs(mailbox, MAX_PAGE_BLOBS).await?;
        Ok(moved.len() == MAX_PAGE_BLOBS || moved.iter().any(|it| !it.ack_pending && blobs.range.contains(&it.id)))
    }

    /// Waits until the push service's rate limit allows this push.
    async fn take_turn(
        &self,
        endpoint: &Endpoint,
        subscription: &PushSubscription,
        queueing: Queueing,
    ) -> Result<Turn, Outcome> {
        let route = self.queues.route(&endpoint.origin(), subscriber(subscription));
        let turn = match queueing {
            Queueing::Jump => route.jump(),
            Queueing::Wait => {
                tokio::time::timeout(QUEUE_TIMEOUT, self.queues.wait(&route)).await.map_err(|_| Outcome::Queued)?
            }
        };
        turn.ok_or(Outcome::Busy)
    }

    /// Sends the push, and reports the response to the rate limiter of its service. The outer error means that nothing
    /// was sent; the inner result is the service's response.
    async fn send(
        &self,
        job: &Job,
        endpoint: &Endpoint,
        subscription: &PushSubscription,
        turn: Turn,
    ) -> Result<Result<(), PushError>, Outcome> {
        let lifetime = job.blobs.expires.since(time::monotonic());
        if lifetime.is_zero() {
            return Err(Outcome::Needless);
        }
        let is_fair = self.context.terms.load().is_fair;
        let _permit =
            self.slots.take(&endpoint.host, subscriber(subscription).clone(), is_fair).ok_or(Outcome::Busy)?;
        let key = VapidKey::from_private(&subscription.vapid_key).map(Arc::new).or_else(|| self.key());
        let (key, device) = key.zip(DeviceKeys::new(&subscription.p256dh, &subscription.auth)).ok_or(Outcome::Retry)?;
        let push = Push { device, key, lifetime, is_collapsible: self.has_missed_last_push(job.mailbox).await };
        let sent = self.client.send(endpoint, &push).await;
        let was_throttled = job.backoff.is_some_and(|backoff| backoff.is_throttled);
        match sent.as_ref().map_err(PushError::throttling) {
            Ok(()) => {
                turn.accepted();
                self.last_pushed.insert(job.mailbox, *job.blobs.range.end());
            }
            Err(Some(_)) if was_throttled => turn.throttled_again(),
            Err(Some(wait)) => turn.throttled(job.mailbox, wait),
            Err(None) => {}
        }
        Ok(sent.inspect_err(|error| self.log_failure(&endpoint.host, error)))
    }

    /// Whether the blob that caused the previous push is still unacknowledged, which suggests that the device is
    /// offline. Only then is the next push made collapsible, because Google throttles collapsible pushes to one in
    /// three minutes after the first 20.
    async fn has_missed_last_push(&self, mailbox: MailboxKey) -> bool {
        let Some(blob) = self.last_pushed.get(&mailbox) else { return false };
        self.is_unacknowledged(mailbox, &Blobs::one(blob, LASTING)).await.unwrap_or(false)
    }

    /// Logs a failed push, at most once a minute for each host and kind of error.
    fn log_failure(&self, host: &str, error: &PushError) {
        let kind = DigestKey::of(&[host.as_bytes(), error.label().as_bytes()]);
        if !matches!(error, PushError::Gone) && self.warnings.check(kind).is_ok() {
            tracing::warn!(host, %error, "a push service has not accepted a push");
        }
    }

    /// Logs a store error, and turns it into [`Outcome::Retry`].
    fn or_retry<T>(&self, result: Result<T, StoreError>) -> Result<T, Outcome> {
        result.inspect_err(|error| self.context.store_failed("push", error)).map_err(|_| Outcome::Retry)
    }
}

/// Returns the identity by which pushes are shared fairly: the digest of the token subject or key that subscribed.
/// Subscriptions from earlier releases lack the digest, so the device's encryption key stands in for it.
fn subscriber(subscription: &PushSubscription) -> &bytes::Bytes {
    subscription.subscriber.first().unwrap_or(&subscription.p256dh)
}
