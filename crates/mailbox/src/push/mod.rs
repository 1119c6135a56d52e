//! Web Push: the node that has stored a blob wakes the recipient's device, unless the blob is acknowledged in time.
//!
//! Whether the recipient is connected plays no part, because a phone that sleeps looks connected. The sender's task only
//! makes an entry in the schedule, so a push service delays only a sender that has many thousands of pushes waiting.
//!
//! | file | content |
//! |---|---|
//! | `schedule` | when each mailbox is checked |
//! | `blobs` | which blobs are checked |
//! | `attempt` | the steps of one push |
//! | `subscriptions` | where the push for a mailbox goes |
//! | `slots` | how many pushes may be in flight |
//! | `pace`, `queues` | how fast a service gets pushes; where they wait for that |
//! | `client`, `answer` | calls the push service; interprets its answer |
//! | `key` | the VAPID key of the cluster |

mod answer;
mod attempt;
mod blobs;
mod client;
mod key;
mod pace;
mod queues;
mod schedule;
mod slots;
mod subscriptions;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, stream};
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

use super::acks::Acks;
use super::author;
use super::context::Context;
use super::local_store::LocalStore;
use super::parts::Parts;
use super::refusal::BlobRefusal;
use super::session::{MailboxKind, Session};
use attempt::Queueing;
use blobs::{Blobs, LASTING};
use client::PushClient;
use schedule::{Dropped, Outcome, Schedule};
use subscriptions::Subscriptions;
use waystation_cluster::proto::PushSubscription;
use waystation_config::Config;
use waystation_domain::mailbox::{BlobId, MailboxKey, SenderKey};
use waystation_observe::metrics::count;
use waystation_observe::work::Work;
use waystation_platform::time;
use waystation_runtime::join_phase::JoinPhase;
use waystation_security::limiter::{DigestKey, KeyedLimiter};
use waystation_security::web_push::{DeviceKeys, VapidKey, decode_key};
use waystation_wire::vauchi::payload::PushSubscribe;

/// Most jobs at once, and most of them that read the store, which has the blobs of clients to serve.
const MAX_JOBS: usize = slots::MAX_PUSHES + queues::MAX_QUEUED;
const MAX_READS: usize = 4;

/// Most mailboxes whose last push is remembered. The next push to another is not collapsible.
const MAX_REMEMBERED: u64 = 50_000;

/// Most kinds of failure, by host and outcome, that get a line in the log each minute.
const MAX_WARNINGS: usize = 16;

/// How long a handshake waits for a node that has just started to learn the cluster's key.
const KEY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a blob waits while its sender has too many pushes waiting, and how often it checks.
const ROOM_TIMEOUT: Duration = Duration::from_secs(2);
const ROOM_INTERVAL: Duration = Duration::from_millis(50);

/// The time that a node which leaves spends on the pushes that wait, and how many it sends at once.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
const FLUSH_JOBS: usize = 32;

/// Web Push at one node.
pub struct WebPush {
    context: Arc<Context>,
    store: Arc<LocalStore>,
    acks: Arc<Acks>,
    subscriptions: Subscriptions,
    client: PushClient,
    /// The key for new subscriptions, once the node knows it.
    key: watch::Sender<Option<Arc<VapidKey>>>,
    is_key_configured: bool,
    schedule: Mutex<Schedule>,
    /// Is notified when a job is due sooner than all before it.
    rescheduled: Notify,
    reads: Semaphore,
    look_ups: Semaphore,
    slots: slots::Slots,
    queues: queues::Queues,
    /// The newest blob of the last push to each mailbox.
    last_pushed: Cache<MailboxKey, BlobId>,
    warnings: KeyedLimiter<DigestKey>,
}

impl WebPush {
    /// Returns `None` if Web Push is off.
    pub fn new(config: &Config, parts: &Parts) -> Option<Arc<Self>> {
        let settings = &config.web_push;
        Some(Arc::new(Self {
            client: PushClient::new(config, settings.contact.clone()?),
            context: parts.context.clone(),
            store: parts.store.clone(),
            acks: parts.acks.clone(),
            subscriptions: Subscriptions { context: parts.context.clone(), ttl: settings.subscription_ttl },
            key: watch::Sender::new(settings.key.clone()),
            is_key_configured: settings.key.is_some(),
            schedule: Mutex::new(Schedule::new(settings.delay, Duration::from_secs(60) / settings.rate.get())),
            rescheduled: Notify::new(),
            reads: Semaphore::new(MAX_READS),
            look_ups: Semaphore::new(slots::MAX_PUSHES),
            slots: slots::Slots::default(),
            queues: queues::Queues::new(),
            last_pushed: Cache::builder().max_capacity(MAX_REMEMBERED).eviction_policy(EvictionPolicy::lru()).build(),
            warnings: KeyedLimiter::per_minute(NonZeroU32::MIN, MAX_WARNINGS),
        }))
    }

    /// Starts the background tasks. No key is created until `joining` has ended, because the cluster may have one.
    pub fn start(self: &Arc<Self>, joining: JoinPhase) {
        self.context.run("web push", self.clone().run());
        if !self.is_key_configured {
            let this = self.clone();
            self.context.run("web push key", async move {
                joining.ended().await;
                key::follow(&this.context, &this.key).await;
            });
        }
    }

    pub fn reconfigure(&self, config: &Config) {
        self.schedule.lock().spacing = Duration::from_secs(60) / config.web_push.rate.get();
    }

    /// The key with which devices subscribe now.
    pub fn key(&self) -> Option<Arc<VapidKey>> {
        self.key.borrow().clone()
    }

    /// Waits a moment if the node does not know the key yet.
    pub async fn await_key(&self) {
        drop(tokio::time::timeout(KEY_TIMEOUT, self.key.subscribe().wait_for(Option::is_some)).await);
    }

    /// Checks the request of a session, and returns the subscription that it asks for.
    pub fn check(&self, session: &Session, request: &PushSubscribe<'_>) -> Result<PushSubscription, BlobRefusal> {
        self.client
            .endpoint(&request.endpoint)
            .filter(|endpoint| !endpoint.is_dead())
            .ok_or(BlobRefusal::PushEndpoint)?;
        let keys = decode_key(&request.p256dh).zip(decode_key(&request.auth));
        let (p256dh, auth) =
            keys.filter(|(key, auth)| DeviceKeys::new(key, auth).is_some()).ok_or(BlobRefusal::PushKeys)?;
        // The device has subscribed for the key of its handshake, which may since have lost against an older one.
        let key = session.channel.push_key.clone().or_else(|| self.key()).ok_or(BlobRefusal::PushKeyUnknown)?;
        let digests = [session.who.subject.as_ref().map(|subject| subject.key()), session.who.origin().key_digest()];
        Ok(PushSubscription {
            endpoint: request.endpoint.to_string(),
            p256dh: p256dh.into(),
            auth: auth.into(),
            vapid_key: if self.is_key_configured { Bytes::new() } else { Bytes::copy_from_slice(key.private()) },
            author: author::of(session, MailboxKind::Blobs),
            subscriber: digests.iter().flatten().map(|digest| Bytes::copy_from_slice(&digest.0)).collect(),
        })
    }

    /// Replaces the subscription of a mailbox, or removes it. That is durable on return.
    pub async fn set(&self, mailbox: MailboxKey, subscription: Option<&PushSubscription>) -> Result<(), BlobRefusal> {
        let stored = self.subscriptions.set(mailbox, subscription).await;
        self.context.metrics.work.record(Work::Records, &stored);
        stored.map_err(|error| self.context.record_refused("push subscription", &error))
    }

    /// Whether a sender may store a blob that wakes this mailbox's device.
    pub fn has_room(&self, mailbox: MailboxKey, sender: SenderKey) -> bool {
        !self.context.cluster.records.may_be_subscribed(mailbox) || self.schedule.lock().has_room(&mailbox, &sender)
    }

    /// Waits a moment for [`WebPush::has_room`].
    pub async fn wait_for_room(&self, mailbox: MailboxKey, sender: SenderKey) -> Result<(), BlobRefusal> {
        let room = async {
            while !self.has_room(mailbox, sender) {
                tokio::time::sleep(ROOM_INTERVAL).await;
            }
        };
        tokio::time::timeout(ROOM_TIMEOUT, room).await.map_err(|_| BlobRefusal::PushBacklog)
    }

    /// Schedules a push for a blob that a client has just stored here.
    pub fn blob_stored(&self, mailbox: MailboxKey, sender: SenderKey, blob: BlobId, lifetime: Option<Duration>) {
        if !self.context.cluster.records.may_be_subscribed(mailbox) {
            return;
        }
        let now = time::monotonic();
        let blob = Blobs::one(blob, lifetime.map_or(LASTING, |lifetime| now.plus(lifetime)));
        self.with_schedule(|schedule| {
            let was_due = schedule.next_due();
            let added = schedule.add(mailbox, sender, blob, now);
            if added.is_err() {
                self.context.report_drop("pushes", "pushes are dropped, because too many mailboxes wait for one");
            }
            self.count_drop(added);
            if schedule.next_due() != was_due {
                self.rescheduled.notify_one();
            }
        });
    }

    /// Sends the pushes that wait at once, because the node is about to leave.
    pub async fn flush(&self) {
        let jobs = self.with_schedule(Schedule::take_all);
        let mut unsent = jobs.len();
        let outcomes = stream::iter(jobs).map(|job| self.work(job, Queueing::Jump)).buffer_unordered(FLUSH_JOBS);
        let mut outcomes = std::pin::pin!(outcomes.take_until(tokio::time::sleep(FLUSH_TIMEOUT)));
        while let Some((_, outcome)) = outcomes.next().await {
            unsent -= usize::from(matches!(outcome, Outcome::Done | Outcome::Needless));
        }
        (0..unsent).for_each(|_| self.count_drop(Err(Dropped)));
    }

    async fn run(self: Arc<Self>) {
        let mut jobs = FuturesUnordered::new();
        loop {
            let now = time::monotonic();
            let next_due = self.with_schedule(|schedule| {
                let due = std::iter::from_fn(|| schedule.next(now)).take(MAX_JOBS - jobs.len());
                jobs.extend(due.map(|job| self.work(job, Queueing::Wait)));
                schedule.next_due().filter(|_| jobs.len() < MAX_JOBS)
            });
            tokio::select! {
                Some((job, outcome)) = jobs.next() => {
                    let now = time::monotonic();
                    self.count_drop(self.with_schedule(|schedule| schedule.finish(&job, outcome, now, rand::random())));
                }
                () = tokio::time::sleep(next_due.unwrap_or(now).since(now)), if next_due.is_some() => {}
                () = self.rescheduled.notified() => {}
            }
            tokio::task::consume_budget().await;
        }
    }

    fn with_schedule<T>(&self, change: impl FnOnce(&mut Schedule) -> T) -> T {
        let mut schedule = self.schedule.lock();
        let result = change(&mut schedule);
        self.context.metrics.mailbox.pushes_waiting.set(schedule.len() as i64);
        result
    }

    fn count_drop(&self, result: Result<(), Dropped>) {
        if result.is_err() {
            count(&self.context.metrics.mailbox.pushes, "dropped");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::tests::context;
    use waystation_domain::clock::Millis;
    use waystation_store::{Mailboxes, MemoryMailboxes, MemoryRecords, Records};

    #[tokio::test(start_paused = true)]
    async fn a_sender_whose_pushes_do_not_leave_is_refused_and_others_are_not() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let parts = Parts::new(context(records.clone()), &blobs, &records);
        let config = Config::from_pairs([("RELAY_WEB_PUSH_CONTACT", "operator@relay.example")]).unwrap();
        let (push, sender) = (WebPush::new(&config, &parts).unwrap(), SenderKey([1; 16]));
        let mut mailboxes = (0..100_000).map(|number: u32| MailboxKey::blobs(&number.to_string()));
        let refused = mailboxes.find(|mailbox| {
            parts.context.cluster.records.confirm_subscriber(*mailbox);
            let has_room = push.has_room(*mailbox, sender);
            if has_room {
                push.blob_stored(*mailbox, sender, BlobId::first_after(Millis(1)).unwrap(), None);
            }
            !has_room
        });
        assert_eq!(push.wait_for_room(refused.unwrap(), sender).await, Err(BlobRefusal::PushBacklog));
        assert_eq!(push.wait_for_room(refused.unwrap(), SenderKey([2; 16])).await, Ok(()));
    }
}
