//! One attempt to get a certificate. Each step is recorded before it is taken, so a node that takes over, or this one
//! after a crash, completes the same order.

use instant_acme::{Account, Order, OrderStatus};
use rcgen::KeyPair;

use super::{ATTEMPT_TIMEOUT, Renewal, usable};
use crate::backoff::{self, Prompt};
use crate::failure::{Cause, Failure};
use crate::records::{Attempt, Certificate, OpenOrder, Stored};
use crate::{announcement, order};
use waystation_config::AcmeChallenge;
use waystation_domain::clock::Millis;
use waystation_platform::time;

/// An order is given up when so many attempts have failed to complete it, whatever the authority says of it.
const MAX_FAILURES_OF_ORDER: u32 = 5;

impl Renewal {
    /// Returns the outcome of the attempt, or fails if that cannot be recorded.
    pub(super) async fn try_once(&mut self, prompt: Prompt) -> Result<Result<(), Failure>, Failure> {
        let me = self.shared.membership.me();
        let now = time::now();
        let mut attempt = self.pending().cloned().unwrap_or_default();
        // A repair must not wait for an order that has failed before. An order that a restart has cut short goes on.
        let starts_over = prompt == Prompt::Operator || (prompt == Prompt::Restart && attempt.running.is_none());
        attempt.count = attempt.count.saturating_add(1);
        attempt.running = Some((me.node.to_string(), me.generation.0, now.0));
        let delay = attempt.backoff.begin(prompt, announcement::settings(&self.shared.membership.view()), now);
        attempt.not_before_ms = now.plus(backoff::shortened(delay, self.validity_in_effect())).0;
        self.restart = None;
        self.record(&mut attempt).await?;
        tracing::info!(name = self.name, attempt = attempt.count, "ordering a certificate");

        let outcome = tokio::time::timeout(ATTEMPT_TIMEOUT, self.obtain(&mut attempt, starts_over)).await;
        let outcome = outcome.unwrap_or_else(|_| Err(Failure::new(Cause::Other, "the authority takes too long")));
        self.shared.metrics.node.count_acme_order(outcome.is_ok());
        if let Err(failure) = &outcome {
            let now = time::now();
            attempt.not_before_ms =
                now.plus(attempt.backoff.fail(failure.cause, prompt, self.validity_in_effect(), now)).0;
            attempt.running = None;
            attempt.error = Some(failure.text.clone());
            if let Some(open) = attempt.order.as_mut().filter(|_| !matches!(failure.cause, Cause::Limited(_))) {
                open.failures += 1;
            }
            attempt.order.take_if(|open| open.failures >= MAX_FAILURES_OF_ORDER);
            let recorded = self.record(&mut attempt).await;
            let retry_in = Millis(attempt.not_before_ms).since(now);
            tracing::warn!(name = self.name, error = %failure, ?retry_in, "cannot get a certificate");
            recorded?;
        }
        Ok(outcome)
    }

    /// Completes the open order, or places one. If the authority cannot validate the name, tries the next challenge.
    async fn obtain(&mut self, attempt: &mut Attempt, starts_over: bool) -> Result<(), Failure> {
        let mut account = self.shared.authority.account(None).await?;
        let mut challenges = self.shared.authority.config.challenges.clone();
        let proven = self.stored.value.as_ref().map(|record| record.challenge);
        challenges.sort_by_key(|challenge| Some(*challenge) != proven);
        if let Some((order, open)) = self.resume(&account, attempt, starts_over).await? {
            // Its challenge may have failed before a repair, so it gets another chance after the others.
            challenges.sort_by_key(|challenge| *challenge == open.challenge);
            match self.complete(order, open, attempt).await {
                Err(failure) if failure.cause == Cause::Validation => {}
                outcome => return outcome,
            }
        }
        let mut failures = Vec::new();
        for challenge in challenges {
            let (order, open) = self.place(&mut account, challenge, attempt).await?;
            match self.complete(order, open, attempt).await {
                Err(failure) if failure.cause == Cause::Validation => {
                    failures.push(self.shared.setup.explain(challenge, &failure.text));
                }
                outcome => return outcome,
            }
        }
        Err(Failure { cause: Cause::Validation, text: failures.join("; ") })
    }

    /// Returns the open order if it is worth completing, and forgets it otherwise.
    async fn resume(
        &self,
        account: &Account,
        attempt: &mut Attempt,
        starts_over: bool,
    ) -> Result<Option<(Order, OpenOrder)>, Failure> {
        let Some(open) = attempt.order.clone() else { return Ok(None) };
        let mut order = match order::resume(account, &open).await {
            Err(failure) if starts_over && failure.cause == Cause::Unreachable => None,
            resumed => resumed?,
        };
        let is_kept = match order.as_mut().map(|order| order.state().status) {
            // The certificate is issued, and counts towards the authority's limit.
            Some(OrderStatus::Valid) => true,
            Some(OrderStatus::Ready | OrderStatus::Processing) => !starts_over,
            Some(OrderStatus::Pending) => {
                !starts_over && self.shared.authority.config.challenges.contains(&open.challenge)
            }
            Some(OrderStatus::Invalid) => {
                attempt.backoff.fail_validation(time::now());
                false
            }
            None => false,
        };
        attempt.order.take_if(|_| !is_kept);
        Ok(order.zip(attempt.order.clone()))
    }

    async fn place(
        &mut self,
        account: &mut Account,
        challenge: AcmeChallenge,
        attempt: &mut Attempt,
    ) -> Result<(Order, OpenOrder), Failure> {
        let order = match order::place(account, &self.name, self.current.as_deref()).await {
            Err(refusal) if matches!(refusal.cause, Cause::UnknownAccount | Cause::RefusedAccount) => {
                let other = self.shared.authority.account(Some((account.id(), refusal.cause))).await;
                let other = other.map_err(|failure| Failure {
                    text: format!("{refusal}; cannot make another account: {failure}"),
                    ..failure
                })?;
                if other.id() == account.id() {
                    return Err(refusal);
                }
                tracing::warn!(error = %refusal, account = account.id(), "replaced a refused account");
                *account = other;
                order::place(account, &self.name, None).await
            }
            placed => placed,
        }?;
        let key = KeyPair::generate()?.serialize_pem();
        let open = OpenOrder { url: order.url().to_owned(), key, challenge, failures: 0 };
        attempt.order = Some(open.clone());
        self.record(attempt).await?;
        Ok((order, open))
    }

    async fn complete(&mut self, mut order: Order, open: OpenOrder, attempt: &mut Attempt) -> Result<(), Failure> {
        let failure = match order::complete(&mut order, &self.name, &open, &self.shared.challenges).await {
            Ok(chain) => return self.keep(chain, open, attempt).await,
            Err(failure) => failure,
        };
        if failure.cause == Cause::Validation {
            attempt.backoff.fail_validation(time::now());
        }
        attempt.order.take_if(|_| failure.cause == Cause::Validation || order.state().status == OrderStatus::Invalid);
        Err(failure)
    }

    async fn keep(&mut self, chain: String, open: OpenOrder, attempt: &mut Attempt) -> Result<(), Failure> {
        let now = time::now();
        let record =
            Certificate { chain, key: open.key, challenge: open.challenge, obtained_ms: now.0, renew_ms: None };
        // If no certificate seems valid, the node's clock may be wrong, and the new one is the best that there is.
        let has_better = self.in_effect().is_some_and(|old| old.is_valid_at(now));
        let checked = usable(&record, &self.name).and_then(|new| match has_better && new.not_after < now {
            true => Err(Failure::new(Cause::Unusable, "the authority has issued a certificate that has expired")),
            false => Ok(()),
        });
        // The order would bring the same certificate again.
        checked.inspect_err(|_| attempt.order = None)?;
        self.store_certificate(record).await
    }

    /// Stores the attempt, with a delay that is at least as long as the failed validations so far require.
    async fn record(&mut self, attempt: &mut Attempt) -> Result<(), Failure> {
        let (now, challenges) = (time::now(), self.shared.authority.config.challenges.len());
        let allowed = now.plus(attempt.backoff.wait_for_limit(challenges, self.validity_in_effect(), now));
        attempt.not_before_ms = attempt.not_before_ms.max(allowed.0);
        let version = self.shared.records.store(&self.name, attempt, self.last_version()).await?;
        self.attempt = Stored { version, value: Some(attempt.clone()), is_stale: false };
        self.report().await;
        Ok(())
    }
}
