//! Push notifications that wake a vault on a phone: one through Expo for every accepted request of a vault with push
//! tokens. Off unless the operator sets a URL, because the service behind it learns which vault is asked, and when.
//!
//! One worker sends the notifications from a bounded queue, so accepting a request never waits for a call. The queue
//! waits while the push service is unavailable, and notifications of expired requests are dropped. The request itself
//! waits for the vault in any case.

mod calls;
mod receipts;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use http::Uri;
use moka::sync::Cache;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::Pairing;
use waystation_config::{Config, Secret};
use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::{Metrics, count};
use waystation_outbound::{Outbound, OutboundError};
use waystation_platform::time;
use waystation_runtime::supervisor::Supervisor;
use waystation_wire::expo::{self, Notification, Ticket};

pub use calls::PUSH_TIMEOUT;
use calls::{CallError, PushClient};
use receipts::{RECEIPT_DELAY, SentNotification, Tickets};

/// Most accepted requests whose notifications are queued.
pub const PUSH_QUEUE: usize = 1_000;

/// Most concurrent calls, as many as Expo's own library makes.
const MAX_CALLS: usize = 6;

/// Most vaults whose tokens are cached. Most of them have none.
const TOKEN_CACHE_VAULTS: u64 = 10_000;

/// How long tokens are cached; a new token is used after this time at the latest.
const TOKEN_CACHE_TTL: Duration = Duration::from_secs(30);

/// Metric labels of the two queues.
const QUEUE: &str = "push";
const RECEIPTS: &str = "push_receipts";

/// The push service that sends the notifications.
#[derive(Debug, Clone)]
pub struct PushService {
    /// The URL to call, over `http` or `https`.
    pub url: Uri,
    /// The bearer token to send, if any.
    pub access_token: Option<Secret>,
    /// The proxy, and the authorities that are trusted.
    pub outbound: Outbound,
    delays: Delays,
}

impl PushService {
    /// Returns the configured push service, or `None` if no URL is set.
    #[must_use]
    pub fn of(config: &Config) -> Option<Self> {
        let url = config.vault.push_url.clone()?;
        let access_token = config.push_access_token.clone();
        Some(Self { url, access_token, outbound: config.outbound(), delays: DELAYS })
    }
}

/// Delays of the worker.
#[derive(Debug, Clone, Copy)]
struct Delays {
    /// The longest pause before the first retry of a call.
    retry: Duration,
    /// The time from a notification to the call for its receipt.
    receipt: Duration,
    /// The interval between checks for due receipts.
    check: Duration,
}

const DELAYS: Delays = Delays { retry: Duration::from_secs(2), receipt: RECEIPT_DELAY, check: Duration::from_secs(60) };

/// Queues push notifications; clones share the queue.
#[derive(Debug, Clone)]
pub struct Push {
    queue: mpsc::Sender<Job>,
    metrics: Arc<Metrics>,
}

#[derive(Debug)]
struct Job {
    vault_id: VaultId,
    request_id: String,
    expires: Millis,
}

impl Push {
    /// Starts the worker, which calls `service` until the node stops.
    ///
    /// # Errors
    /// If the TLS library rejects its configuration, which no setting of the operator can cause.
    pub fn start(
        service: PushService,
        pairing: Pairing,
        metrics: &Arc<Metrics>,
        supervisor: &Supervisor,
    ) -> Result<Self, rustls::Error> {
        let (queue, jobs) = mpsc::channel(PUSH_QUEUE);
        let worker = Worker {
            client: PushClient::new(&service)?,
            receipts_url: receipts_url(&service.url),
            url: service.url,
            delays: service.delays,
            pairing,
            tokens: Cache::builder().max_capacity(TOKEN_CACHE_VAULTS).time_to_live(TOKEN_CACHE_TTL).build(),
            tickets: Tickets::default(),
            failures: Mutex::new(LogLimiter::once_a_minute()),
            metrics: metrics.clone(),
        };
        supervisor.spawn_until_stopped("push", async move { worker.run(jobs).await });
        Ok(Self { queue, metrics: metrics.clone() })
    }

    /// Queues notifications for an accepted request of this vault, which lasts until `expires`. Returns at once. A
    /// request that does not fit the queue is dropped and counted.
    pub fn request_accepted(&self, vault_id: &VaultId, request_id: &str, expires: Millis) {
        let job = Job { vault_id: vault_id.clone(), request_id: request_id.to_owned(), expires };
        if let Err(refused) = self.queue.try_send(job) {
            let reason = match refused {
                mpsc::error::TrySendError::Full(_) => "full",
                mpsc::error::TrySendError::Closed(_) => "closed",
            };
            self.metrics.drop_one(QUEUE, reason);
        }
    }
}

/// The URL of Expo's receipts for notifications sent to `url`; `None` if that is another service.
fn receipts_url(url: &Uri) -> Option<Uri> {
    let path = format!("{}/getReceipts", url.path().strip_suffix("/send")?);
    let mut parts = url.clone().into_parts();
    parts.path_and_query = Some(path.parse().ok()?);
    Uri::from_parts(parts).ok()
}

/// The tokens of a vault, in groups that share one call.
type Tokens = Arc<[Vec<String>]>;

struct Worker {
    url: Uri,
    receipts_url: Option<Uri>,
    client: PushClient,
    delays: Delays,
    pairing: Pairing,
    tokens: Cache<VaultId, Tokens>,
    tickets: Tickets,
    failures: Mutex<LogLimiter>,
    metrics: Arc<Metrics>,
}

impl Worker {
    async fn run(self, jobs: mpsc::Receiver<Job>) {
        let notices = ReceiverStream::new(jobs).for_each_concurrent(MAX_CALLS, |job| self.notify(job));
        tokio::select! {
            () = notices => {}
            () = self.read_receipts() => {}
        }
    }

    /// Sends the notifications of one request.
    async fn notify(&self, job: Job) {
        let mut groups = match self.tokens_of(&job.vault_id).await {
            Ok(known) => known.to_vec(),
            Err(failure) => return self.count_failure(QUEUE, &failure),
        };
        let mut finished = Vec::new();
        let mut is_split = false;
        while let Some(group) = groups.pop() {
            match self.send(&job, &group).await {
                Err(CallError { projects, .. }) if !projects.is_empty() && group.len() > 1 => {
                    groups.extend(split(group, &projects));
                    is_split = true;
                    continue;
                }
                Err(error) => self.count_failure(QUEUE, &error.failure),
                Ok(()) => {}
            }
            finished.push(group);
        }
        if is_split {
            self.tokens.insert(job.vault_id, finished.into());
        }
    }

    /// Sends notifications to one group of tokens in one call, and reads the tickets.
    async fn send(&self, job: &Job, tokens: &[String]) -> Result<(), CallError> {
        let at = time::now();
        let body = || match job.expires.since(time::now()).as_secs() {
            0 => Err(OutboundError { reason: "expired", cause: "the request has expired".to_owned() }),
            ttl => Ok(expo::push_request(
                tokens,
                Notification { vault: job.vault_id.as_str(), request: &job.request_id, ttl },
            )),
        };
        let answer = self.client.post(&self.url, &self.metrics, body).await?;
        let mut tickets = expo::tickets(&answer).into_iter();
        for token in tokens {
            let sent = SentNotification { vault: job.vault_id.clone(), token: token.clone(), at };
            let ticket = tickets.next().unwrap_or(Ticket::Accepted(None));
            match ticket {
                Ticket::Rejected(error) => self.refused(error, &sent).await,
                Ticket::Accepted(ticket) => {
                    self.metrics.vault.push_sent.inc();
                    let awaited = ticket.filter(|_| self.receipts_url.is_some());
                    if awaited.is_some_and(|ticket| !self.tickets.add(ticket, sent, Instant::now())) {
                        self.metrics.drop_one(RECEIPTS, "full");
                    }
                }
            }
        }
        Ok(())
    }

    /// Fetches receipts when they are due, until the node stops.
    async fn read_receipts(&self) {
        let Some(url) = &self.receipts_url else { return std::future::pending().await };
        loop {
            tokio::time::sleep(self.delays.check).await;
            loop {
                let due = self.tickets.due(self.delays.receipt, Instant::now());
                if due.is_empty() {
                    break;
                }
                let body = || Ok(expo::receipts_request(due.iter().map(|(ticket, _)| ticket.as_str())));
                let answer = match self.client.post(url, &self.metrics, body).await {
                    Ok(answer) => answer,
                    Err(error) => {
                        self.count_failure(RECEIPTS, &error.failure);
                        continue;
                    }
                };
                let receipts = expo::receipts(&answer);
                for (ticket, sent) in &due {
                    match receipts.get(ticket).copied() {
                        Some(Some(error)) => self.refused(error, sent).await,
                        Some(None) => {}
                        None => self.metrics.drop_one(RECEIPTS, "missing"),
                    }
                }
            }
        }
    }

    /// Handles a rejected notification. If the phone has lost the app, its token is deleted.
    async fn refused(&self, error: &'static str, sent: &SentNotification) {
        count(&self.metrics.vault.push_errors, error);
        if error != expo::DEVICE_NOT_REGISTERED {
            if let Some(left_out) = self.pass(error) {
                tracing::warn!(error, left_out, "the push service rejected a notification");
            }
            return;
        }
        match self.pairing.forget_push_token(&sent.vault, &sent.token, sent.at, time::now()).await {
            Ok(()) => self.tokens.invalidate(&sent.vault),
            Err(error) => {
                if let Some(left_out) = self.pass("store") {
                    tracing::warn!(%error, left_out, "could not delete an invalid push token from the store");
                }
            }
        }
    }

    fn count_failure(&self, queue: &'static str, failure: &OutboundError) {
        let OutboundError { reason, cause } = failure;
        self.metrics.drop_one(queue, failure.reason);
        if let Some(left_out) = self.pass(failure.reason) {
            tracing::warn!(queue, reason, cause, left_out, "a call to the push service failed");
        }
    }

    fn pass(&self, reason: &'static str) -> Option<u64> {
        self.failures.lock().pass(reason, Instant::now())
    }

    async fn tokens_of(&self, vault: &VaultId) -> Result<Tokens, OutboundError> {
        if let Some(tokens) = self.tokens.get(vault) {
            return Ok(tokens);
        }
        let tokens = self.pairing.push_tokens(vault, time::now()).await;
        let tokens = tokens.map_err(|error| OutboundError::new("store", &error))?;
        let tokens: Tokens = if tokens.is_empty() { Arc::default() } else { vec![tokens].into() };
        self.tokens.insert(vault.clone(), tokens.clone());
        Ok(tokens)
    }
}

/// Splits a call's tokens into one group per project, as the service has reported them. Tokens that it did not report
/// get a call each.
fn split(tokens: Vec<String>, projects: &[Vec<String>]) -> Vec<Vec<String>> {
    let mut groups = vec![Vec::new(); projects.len()];
    let mut alone = Vec::new();
    for token in tokens {
        match projects.iter().position(|project| project.contains(&token)) {
            Some(project) => groups[project].push(token),
            None => alone.push(vec![token]),
        }
    }
    groups.retain(|group| !group.is_empty());
    // Split a single group into single tokens, or a service that reports one project as several would be called for
    // ever.
    if groups.len() + alone.len() == 1 {
        return groups.into_iter().flatten().map(|token| vec![token]).collect();
    }
    groups.extend(alone);
    groups
}

#[cfg(test)]
mod tests;
