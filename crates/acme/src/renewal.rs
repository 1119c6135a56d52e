//! The task that keeps the certificate of one name: it follows the records of the other nodes, and orders when a
//! certificate is due and this node is elected.
//!
//! The election is no lock. The halves of a split cluster may order a certificate each, and the later one wins.

mod attempt;
mod former;
mod report;
mod restart;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::announcement;
use super::authority::Authority;
use super::backoff::Prompt;
use super::challenge::Challenges;
use super::failure::{Cause, Failure};
use super::records::{Attempt, Certificate, Records, Stored};
use super::schedule::Validity;
use super::setup::Setup;
use super::status::{Forced, NameStatus, RenewError};
use former::Scope;
use restart::Restart;
use waystation_cluster::membership::Membership;
use waystation_cluster::view::View;
use waystation_domain::clock::Millis;
use waystation_observe::metrics::Metrics;
use waystation_platform::time;
use waystation_runtime::join_phase::JoinPhase;
use waystation_security::server_certificate::ServerCertificate;

/// Time for which a node that has started leaves it to the others to find it. One without seeds cannot look for them.
const SETTLING: Duration = Duration::from_secs(1);

/// The delay before records are fetched again that a node or the store has not delivered.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Time after which a node orders although a live node, which may have a certificate, does not answer.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest sleep. The clock may be set meanwhile, and a suspended machine does not count the time.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// Timeout of an attempt. Other nodes wait for as long, unless its node dies.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(600);

/// Shortest and longest time between two questions when to renew, whatever the authority asks for; and the time after
/// one without an answer.
const QUESTION_INTERVALS: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(86_400));
const QUESTION_RETRY: Duration = Duration::from_secs(6 * 3600);

/// The parts that the tasks of all names share.
pub(super) struct Shared {
    pub records: Records,
    /// The same records as they were sealed before the cluster had a secret; `None` if it has none.
    pub unprotected: Option<Records>,
    pub authority: Authority,
    pub challenges: Challenges,
    pub setup: Setup,
    pub membership: Membership,
    pub metrics: Arc<Metrics>,
    /// The versions that this node announces, by the tags of its names.
    pub announced: tokio::sync::Mutex<BTreeMap<String, u64>>,
}

pub(super) struct Renewal {
    name: String,
    tag: String,
    shared: Arc<Shared>,
    status: watch::Sender<NameStatus>,
    stored: Stored<Certificate>,
    /// The last usable certificate of the configured authority. It stays whatever becomes of the records.
    current: Option<Arc<ServerCertificate>>,
    /// The certificate that was in effect before it, which may be of another authority.
    former: Option<Arc<ServerCertificate>>,
    is_authority_noted: bool,
    /// Whether the other nodes were asked for their certificates since the start.
    has_asked_others: bool,
    attempt: Stored<Attempt>,
    restart: Option<Restart>,
    /// Why this node cannot read or write the records.
    store_error: Option<String>,
    /// Since when some live node does not answer.
    incomplete_since: Option<Instant>,
    /// When to ask the authority for the time of the renewal.
    next_question: Millis,
}

impl Renewal {
    /// Reads this node's copies, so that it has a certificate before it has met any other node.
    pub(super) async fn load(name: String, shared: Arc<Shared>, status: watch::Sender<NameStatus>) -> Self {
        let stored = shared.records.here(&name).await.unwrap_or_default();
        let mut renewal = Self {
            tag: announcement::tag(&shared.records.id::<Certificate>(&name)),
            attempt: shared.records.here(&name).await.unwrap_or_default(),
            stored: Stored::default(),
            current: None,
            former: None,
            is_authority_noted: false,
            has_asked_others: false,
            restart: None,
            store_error: None,
            incomplete_since: None,
            next_question: Millis(0),
            name,
            shared,
            status,
        };
        renewal.take(stored);
        if !renewal.has_valid() {
            renewal.store_error = renewal.find_former(Scope::ThisNode).await.err().map(|failure| failure.text);
        }
        renewal.report().await;
        renewal
    }

    /// Runs forever.
    pub(super) async fn run(mut self, joining: JoinPhase, mut forced: mpsc::Receiver<Forced>) {
        joining.ended().await;
        self.has_asked_others = self.catch_up().await;
        self.report().await;
        let found = self.pending().map(|attempt| attempt.count);
        tokio::time::sleep(SETTLING).await;
        if !self.has_asked_others {
            self.catch_up().await;
            self.has_asked_others = true;
        }
        if let Some(count) = found {
            self.restart_after(count);
        }
        let mut views = self.shared.membership.watch();
        let mut request = forced.try_recv().ok();
        loop {
            let view = views.borrow_and_update().clone();
            let stepped = self.step(&view, request.take()).await;
            let sleep = *stepped.as_ref().unwrap_or(&RETRY_PAUSE);
            self.store_error = stepped.err().map(|failure| failure.text);
            self.report().await;
            tokio::select! {
                () = tokio::time::sleep(sleep.min(self.longest_sleep())) => {}
                Ok(()) = views.changed() => {}
                Some(asked) = forced.recv() => request = Some(asked),
            }
        }
    }

    /// Fetches what the other nodes have. Returns whether all of them have answered.
    async fn catch_up(&mut self) -> bool {
        let fetching =
            async { Ok(self.fetch().await? & (self.has_valid() || self.find_former(Scope::AllNodes).await?)) };
        let fetched: Result<bool, Failure> = fetching.await;
        self.store_error = fetched.as_ref().err().map(|failure| failure.text.clone());
        fetched == Ok(true)
    }

    /// The task wakes when the certificate becomes valid: the authority's clock may be ahead.
    fn longest_sleep(&self) -> Duration {
        let wait = self.current.as_ref().map(|current| current.not_before.since(time::now()));
        wait.filter(|wait| !wait.is_zero()).unwrap_or(MAX_SLEEP).min(MAX_SLEEP)
    }

    /// Does what is due, and returns the time until something else may be.
    async fn step(&mut self, view: &View, request: Option<Forced>) -> Result<Duration, Failure> {
        if let Some(request) = request {
            // The operator may have stopped waiting.
            drop(request.send(self.force().await));
            return Ok(Duration::ZERO);
        }
        let has_news = announcement::has_news(view, &self.tag, self.version());
        if self.store_error.is_some() || has_news || self.has_unread_records().await {
            self.fetch().await?;
        }
        self.note_authority().await?;
        let is_complete = self.has_valid() || self.find_former(Scope::AllNodes).await? || self.in_effect().is_some();
        let is_behind = !is_complete || announcement::has_news(view, &self.tag, self.version());
        let idle = if is_behind { RETRY_PAUSE } else { MAX_SLEEP };
        if self.own_turn(view).is_none_or(|(at, _)| at > time::now()) {
            if announcement::is_elected(view, &self.tag) {
                self.look_after().await?;
            }
            return Ok(self.own_turn(view).map_or(idle, |(at, _)| at.since(time::now()).min(idle)));
        }
        if !self.fetch().await? {
            return Ok(RETRY_PAUSE);
        }
        if let Some((_, prompt)) = self.own_turn(view).filter(|(at, _)| *at <= time::now()) {
            // The record of the attempt has the failure.
            drop(self.try_once(prompt).await?);
        }
        Ok(Duration::ZERO)
    }

    /// Whether another node has sent newer records. It may have died before it could announce them.
    async fn has_unread_records(&self) -> bool {
        let records = &self.shared.records;
        records.here::<Attempt>(&self.name).await.is_ok_and(|here| here.version > self.attempt.version)
            || records.here::<Certificate>(&self.name).await.is_ok_and(|here| here.version > self.stored.version)
    }

    async fn force(&mut self) -> Result<(), RenewError> {
        let failed = |failure: Failure| RenewError::Failed(failure.text);
        self.fetch().await.map_err(failed)?;
        if self.ordering_node(&self.shared.membership.view()).is_some() {
            return Err(RenewError::Busy);
        }
        let outcome = self.try_once(Prompt::Operator).await.flatten();
        self.report().await;
        outcome.map_err(failed)
    }

    /// Fetches the newest records. Returns whether it is safe to order by them.
    async fn fetch(&mut self) -> Result<bool, Failure> {
        // A certificate that is stored between the two fetches makes the attempt void. In the other order it is missed.
        let (attempt, has_all_attempts) = self.shared.records.newest(&self.name).await?;
        let (stored, has_all_certificates) = self.shared.records.newest(&self.name).await?;
        self.attempt = attempt;
        self.take(stored);
        if has_all_attempts && has_all_certificates {
            self.incomplete_since = None;
            return Ok(true);
        }
        Ok(self.incomplete_since.get_or_insert_with(Instant::now).elapsed() >= SILENCE_TIMEOUT)
    }

    /// Puts the certificate of a record into effect.
    fn take(&mut self, mut stored: Stored<Certificate>) {
        if stored.version == self.stored.version {
            return;
        }
        let name = &self.name;
        match stored.value.as_ref().map(|record| usable(record, name)) {
            Some(Ok(new)) if self.current.as_ref().is_some_and(|current| current.leaf == new.leaf) => {}
            Some(Ok(new)) => {
                let expires = waystation_wire::dcp::time::format(new.not_after);
                tracing::info!(name, serial = new.serial, issuer = new.issuer, %expires, "serving a certificate");
                self.former = self.in_effect().cloned();
                self.current = Some(Arc::new(new));
                self.restart = None;
                self.next_question = Millis(0);
            }
            _ if stored.version == 0 => {}
            _ => {
                tracing::warn!(
                    name,
                    "cannot open the stored certificate, so a new one will be ordered: the cluster secret or \
                     RELAY_CLUSTER_ID has changed"
                );
                stored.value = None;
            }
        }
        self.stored = stored;
    }

    /// Seals the records again after a change of the cluster secret, and follows the authority's time of the renewal.
    async fn look_after(&mut self) -> Result<(), Failure> {
        let is_question_due = self.next_question <= time::now();
        // A new version of the record would make an attempt void.
        if !(self.stored.is_stale || is_question_due) || !self.fetch().await? || self.pending().is_some() {
            return Ok(());
        }
        let (Some(mut record), Some(current)) = (self.stored.value.clone(), self.current.clone()) else {
            return Ok(());
        };
        self.shared.authority.seal_again().await?;
        let before = record.renew_ms;
        if is_question_due {
            let answer = self.shared.authority.renewal_time(&current).await;
            let answer =
                answer.inspect_err(|error| tracing::debug!(%error, "the authority suggests no time of renewal"));
            let (at, ask_again) = answer.ok().unzip();
            let interval = ask_again.unwrap_or(QUESTION_RETRY).clamp(QUESTION_INTERVALS.0, QUESTION_INTERVALS.1);
            self.next_question = time::now().plus(interval);
            record.renew_ms = at.map(|at| at.0).or(before);
        }
        // The question takes a while, in which an operator may have had another node renew the certificate.
        let version = self.version();
        if (self.stored.is_stale || record.renew_ms != before) && self.fetch().await? && self.version() == version {
            self.store_certificate(record).await?;
        }
        Ok(())
    }

    async fn store_certificate(&mut self, record: Certificate) -> Result<(), Failure> {
        let version = self.shared.records.store(&self.name, &record, self.last_version()).await?;
        self.take(Stored { version, value: Some(record), is_stale: false });
        Ok(())
    }

    /// Returns the number that this node announces, which grows with either record.
    fn version(&self) -> u64 {
        self.stored.version.saturating_add(self.attempt.version)
    }

    fn last_version(&self) -> u64 {
        self.stored.version.max(self.attempt.version)
    }

    /// Returns the attempt that has brought no certificate so far.
    fn pending(&self) -> Option<&Attempt> {
        self.attempt.value.as_ref().filter(|_| self.attempt.version > self.stored.version)
    }

    /// Returns the live node that is at work, and until when it may be.
    fn ordering_node(&self, view: &View) -> Option<(&str, Millis)> {
        let (node, generation, since) = self.pending()?.running.as_ref()?;
        let until = Millis(*since).plus(ATTEMPT_TIMEOUT);
        let is_live = view.members.get(node.as_str()).is_some_and(|member| member.run.generation.0 == *generation);
        (is_live && until > time::now()).then_some((node.as_str(), until))
    }

    fn validity_in_effect(&self) -> Option<Validity> {
        self.in_effect().map(|certificate| Validity::of(certificate))
    }

    /// Returns when the elected node orders.
    fn planned_order(&self, view: &View) -> Millis {
        match (self.pending(), self.stored.value.as_ref().zip(self.current.as_ref())) {
            (Some(attempt), _) => self.ordering_node(view).map_or(Millis(attempt.not_before_ms), |(_, until)| until),
            (None, Some((record, current))) => {
                Validity::of(current).renewal(Millis(record.obtained_ms), record.renew_ms.map(Millis))
            }
            (None, None) => Millis(0),
        }
    }

    fn next_order(&self, view: &View) -> Millis {
        self.planned_order(view).min(self.after_restart(view).unwrap_or(Millis(u64::MAX)))
    }

    /// Returns when this node orders, and why.
    fn own_turn(&self, view: &View) -> Option<(Millis, Prompt)> {
        let planned = announcement::is_elected(view, &self.tag).then(|| (self.planned_order(view), Prompt::Schedule));
        let restart = self.after_restart(view).map(|at| (at, Prompt::Restart));
        let now = time::now();
        restart.into_iter().chain(planned).min_by_key(|(at, _)| now.max(*at))
    }
}

/// Checks that a record holds a certificate for `name`, with its key.
fn usable(record: &Certificate, name: &str) -> Result<ServerCertificate, Failure> {
    let unusable =
        |why: &str| Failure::new(Cause::Unusable, format!("the authority's certificate is of no use: {why}"));
    let files = [record.chain.clone().into_bytes(), record.key.clone().into_bytes()];
    let certificate = ServerCertificate::from_pem(&files).map_err(|(_, why)| unusable(&why))?;
    if certificate.covers(name) { Ok(certificate) } else { Err(unusable("it is for another name")) }
}
