//! The queues in which pushes wait until the [rate limiter](super::pace) of their push service lets them go.
//!
//! A *subscriber* is the user or key that made a subscription. Each push first waits in its subscriber's queue for that
//! service, and only the head of this queue joins the service's queue. Subscribers therefore take turns, and a
//! subscriber whose own devices are throttled delays nobody else.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::pace::{self, Pace, Ticket};
use waystation_domain::mailbox::MailboxKey;
use waystation_platform::time;
use waystation_security::limiter::DigestKey;
use waystation_security::quota::Quota;

/// Maximum number of queued pushes: in total, for one service, and for one subscriber at that service. Further pushes
/// go back to the schedule and are retried.
pub const MAX_QUEUED: usize = 4096;
const MAX_OF_SERVICE: usize = 1024;
const MAX_OF_SUBSCRIBER: usize = 256;

/// Maximum number of queues whose state is kept. Each takes about 500 bytes.
const MAX_QUEUES: u64 = 20_000;

pub struct Queues {
    queues: Cache<DigestKey, Arc<Queue>>,
    /// Counts the waiting pushes by queue. The key `None` counts the total.
    waiting: Quota<Option<DigestKey>>,
}

struct Queue {
    key: DigestKey,
    /// The push at the head of the queue holds this lock. The lock is fair, so its waiters form the rest of the queue.
    head: tokio::sync::Mutex<()>,
    pace: Mutex<Pace>,
    answered: Notify,
}

/// The two queues through which a push must pass.
pub struct Route {
    subscriber: Arc<Queue>,
    service: Arc<Queue>,
}

/// The permission to send one push. The push counts as in flight in both of its queues until this is dropped.
pub struct Turn([(Arc<Queue>, Ticket); 2]);

impl Queues {
    pub fn new() -> Self {
        let queues = Cache::builder().max_capacity(MAX_QUEUES).eviction_policy(EvictionPolicy::lru());
        Self {
            queues: queues.time_to_idle(pace::MAX_BACKOFF + pace::RESET_AFTER_IDLE).build(),
            waiting: Quota::default(),
        }
    }

    /// Returns the queues for a subscriber's pushes to the service at `origin`, and creates them if necessary.
    pub fn route(&self, origin: &str, subscriber: &[u8]) -> Route {
        let [service, subscriber] = [&[][..], subscriber].map(|name| {
            let key = DigestKey::of(&[origin.as_bytes(), name]);
            let new = || Queue { key, head: ().into(), pace: Mutex::default(), answered: Notify::new() };
            self.queues.get_with(key, || Arc::new(new()))
        });
        Route { subscriber, service }
    }

    /// Waits until a push may be sent. Returns `None` at once if the push would have to wait and the queues are full.
    pub async fn wait(&self, route: &Route) -> Option<Turn> {
        // Without `unconstrained`, a free lock would look busy when the task has used up its time slice.
        let mut turn = pin!(tokio::task::unconstrained(route.turn()));
        if let std::task::Poll::Ready(turn) = futures::poll!(turn.as_mut()) {
            return Some(turn);
        }
        let limits = [
            (None, MAX_QUEUED, ()),
            (Some(route.service.key), MAX_OF_SERVICE, ()),
            (Some(route.subscriber.key), MAX_OF_SUBSCRIBER, ()),
        ];
        let _permit = self.waiting.take(1, limits).ok()?;
        Some(turn.await)
    }
}

impl Route {
    /// Skips the queues and returns a turn at once, unless throttling requires the push to wait.
    pub fn jump(&self) -> Option<Turn> {
        let is_throttled = |queue: &Queue| {
            let mut pace = queue.pace.lock();
            !pace.wait(time::monotonic()).is_zero() && pace.is_throttled()
        };
        (!is_throttled(&self.subscriber) && !is_throttled(&self.service)).then(|| self.start())
    }

    async fn turn(&self) -> Turn {
        let _first_of_subscriber = self.subscriber.reach_head().await;
        let _first_of_service = self.service.reach_head().await;
        self.start()
    }

    fn start(&self) -> Turn {
        Turn([&self.subscriber, &self.service].map(|queue| (queue.clone(), queue.pace.lock().start(time::monotonic()))))
    }
}

impl Queue {
    /// Waits until the caller is at the head of the queue and the rate limiter allows a push.
    async fn reach_head(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let head = self.head.lock().await;
        loop {
            let wait = self.pace.lock().wait(time::monotonic());
            if wait.is_zero() {
                return head;
            }
            drop(tokio::time::timeout(wait, self.answered.notified()).await);
        }
    }
}

impl Turn {
    pub fn accepted(self) {
        self.0.iter().for_each(|(queue, ticket)| queue.pace.lock().accepted(*ticket));
    }

    pub fn throttled_again(self) {
        self.0.iter().for_each(|(queue, _)| queue.pace.lock().throttled_again(time::monotonic()));
    }

    pub fn throttled(self, mailbox: MailboxKey, retry_after: Duration) {
        let [(subscriber, _), _] = &self.0;
        // A queue backs off after refusals for two different recipients. For a subscriber's queue the recipients are
        // mailboxes, and for a service's queue they are subscribers.
        for ((queue, ticket), recipient) in self.0.iter().zip([DigestKey::of(&[&mailbox.0]), subscriber.key]) {
            queue.pace.lock().throttled(*ticket, recipient, retry_after, time::monotonic());
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        for (queue, ticket) in &self.0 {
            queue.pace.lock().end(*ticket);
            queue.answered.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn refuse(queues: &Queues, origin: &str, subscriber: u8, mailbox: u8) {
        queues.route(origin, &[subscriber]).jump().unwrap().throttled(MailboxKey([mailbox; 32]), pace::MAX_BACKOFF);
    }

    #[tokio::test]
    async fn refusals_hold_back_first_their_subscriber_and_then_their_service() {
        let queues = Queues::new();
        let open =
            || [("a", 1), ("a", 9), ("b", 1)].map(|(origin, user)| queues.route(origin, &[user]).jump().is_some());
        refuse(&queues, "a", 1, 1);
        assert_eq!(open(), [true, true, true]);
        refuse(&queues, "a", 1, 2);
        assert_eq!(open(), [false, true, true]);
        refuse(&queues, "a", 2, 3);
        assert_eq!(open(), [false, false, true]);
    }

    #[tokio::test]
    async fn waiting_pushes_are_bounded_and_do_not_hold_up_a_healthy_service() {
        for (services, subscribers, limit) in [(1, 1, MAX_OF_SUBSCRIBER), (1, 7, MAX_OF_SERVICE), (5, 7, MAX_QUEUED)] {
            let queues = &Queues::new();
            for service in 0..services {
                (1..=2).for_each(|user| refuse(queues, &service.to_string(), user, user));
            }
            let routes = (0..=limit).map(|n| queues.route(&(n % services).to_string(), &[(n % subscribers) as u8]));
            let mut waiting = Vec::from_iter(routes.map(|route| Box::pin(async move { queues.wait(&route).await })));
            waiting.retain_mut(|wait| wait.now_or_never().is_none());
            assert_eq!(waiting.len(), limit);
            assert!(queues.wait(&queues.route("healthy", &[1])).await.is_some());
        }
    }
}
