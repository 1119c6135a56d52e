//! The backoff between failed attempts to get a certificate, and how soon a restart may cut it short.
//!
//! The delays keep to the limits of Let's Encrypt: five failed validations an hour, and five certificates a week.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::failure::Cause;
use super::schedule::Validity;
use waystation_domain::clock::Millis;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// The delay after the first failure of a kind that does not count against the authority's limits.
const FIRST_DELAY: Duration = Duration::from_secs(5);

/// The longest `Retry-After` that is obeyed. The authority's limits span a week at most.
const MAX_RETRY_AFTER: Duration = HOUR.saturating_mul(7 * 24);

/// The authority allows this many failed validations. The last one is reserved for an attempt that an operator causes,
/// by changing a setting or by asking for a renewal.
const ALLOWED_VALIDATIONS: u32 = 5;
/// The authority forgives one failed validation in this interval.
const FORGIVE_INTERVAL: Duration = MINUTE.saturating_mul(12);

/// Each new combination of settings gets an immediate attempt, up to this many combinations between two certificates.
const MAX_SETTINGS: usize = 32;

/// Why an attempt begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Prompt {
    /// The certificate is due, or the backoff is over.
    Schedule,
    /// A node has started during the backoff.
    Restart,
    /// An operator has asked for it.
    Operator,
}

/// The failures since the last certificate of a name. This is a part of the attempt's record.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Backoff {
    /// The failed attempts of each kind. Each kind has its own backoff, because an outage of the authority says nothing
    /// about whether the name can be validated.
    validations: u32,
    limits: u32,
    outages: u32,
    /// Every attempt counts here until its outcome is known, so that a crash of its node counts as a failure.
    others: u32,
    /// The number of attempts that restarts have brought forward.
    restarts: u32,
    /// The time before which no further restart brings an attempt forward.
    restart_ms: u64,
    /// The end of the wait that the authority has asked for.
    limit_ms: u64,
    /// When the authority will have forgiven all failed validations.
    forgiven_ms: u64,
    /// Fingerprints of the settings with which attempts were made.
    settings: Vec<String>,
}

impl Backoff {
    /// Counts an attempt that begins. Returns the delay that applies if the attempt never ends, because its node
    /// crashes.
    pub(super) fn begin(&mut self, prompt: Prompt, settings: String, now: Millis) -> Duration {
        if self.is_new(&settings) {
            let settings = [std::mem::take(&mut self.settings), vec![settings]].concat();
            *self = Self { settings, forgiven_ms: self.forgiven_ms, ..Self::default() };
        } else if prompt == Prompt::Restart {
            self.restarts = self.restarts.saturating_add(1);
        }
        self.limit_ms = 0;
        self.count(Cause::Other, prompt, now)
    }

    /// Recounts the current attempt as a failure of the kind `cause`. Returns the delay until the next attempt.
    pub(super) fn fail(&mut self, cause: Cause, prompt: Prompt, current: Option<Validity>, now: Millis) -> Duration {
        self.others = self.others.saturating_sub(1);
        let delay = shortened(self.count(cause, prompt, now), current);
        let Cause::Limited(wait) = cause else { return delay };
        let wait = wait.min(MAX_RETRY_AFTER);
        self.limit_ms = now.plus(wait).0;
        delay.max(wait)
    }

    /// Counts one challenge that the authority could not validate.
    pub(super) fn fail_validation(&mut self, now: Millis) {
        let forgiven = Millis(self.forgiven_ms).max(now).plus(FORGIVE_INTERVAL);
        self.forgiven_ms = forgiven.min(now.plus(FORGIVE_INTERVAL * ALLOWED_VALIDATIONS)).0;
    }

    /// Returns the time until an attempt can fail this many `challenges` and still leave one validation for an
    /// operator.
    pub(super) fn wait_for_limit(&self, challenges: usize, current: Option<Validity>, now: Millis) -> Duration {
        shortened(self.room_for(challenges + 1).since(now), current)
    }

    /// Returns when a node that has just started may try again. The operator may have fixed something, but the node may
    /// also be in a crash loop, so restarts with unchanged settings have their own backoff.
    pub(super) fn after_restart(&self, settings: &str, challenges: usize) -> Millis {
        let allowed = match self.is_new(settings) {
            true => self.room_for(1),
            false => self.room_for(challenges + 1).max(Millis(self.restart_ms)),
        };
        allowed.max(Millis(self.limit_ms))
    }

    fn is_new(&self, settings: &str) -> bool {
        self.settings.len() < MAX_SETTINGS && !self.settings.iter().any(|tried| tried == settings)
    }

    /// Returns when the authority will allow this many failed validations again.
    fn room_for(&self, validations: usize) -> Millis {
        let unforgiven = ALLOWED_VALIDATIONS.saturating_sub(validations.try_into().unwrap_or(u32::MAX));
        Millis(0).plus(Millis(self.forgiven_ms).since(Millis(0).plus(FORGIVE_INTERVAL * unforgiven)))
    }

    /// Counts a failure, and returns the delay after it.
    fn count(&mut self, cause: Cause, prompt: Prompt, now: Millis) -> Duration {
        if prompt == Prompt::Restart && self.restarts > 0 {
            self.restart_ms = now.plus(delay(self.restarts, cause)).0;
        }
        let failures = match cause {
            Cause::Validation | Cause::Unusable => &mut self.validations,
            Cause::Limited(_) => &mut self.limits,
            Cause::Unreachable => &mut self.outages,
            Cause::UnknownAccount | Cause::RefusedAccount | Cause::Other => &mut self.others,
        };
        *failures = failures.saturating_add(1);
        delay(*failures, cause)
    }
}

/// Returns the delay after failure number `count` of a kind.
fn delay(count: u32, cause: Cause) -> Duration {
    let doubled = |first: Duration, times: u32| first.saturating_mul(2u32.saturating_pow(times));
    match (cause, count) {
        (Cause::Validation | Cause::Unusable, ..=1) => 2 * MINUTE,
        (Cause::Validation | Cause::Unusable, _) => doubled(30 * MINUTE, count - 2).min(6 * HOUR),
        _ => doubled(FIRST_DELAY, count.saturating_sub(1)).min(HOUR),
    }
}

/// Caps a delay at a twentieth of the `current` certificate's lifetime, so that a short-lived certificate gets several
/// attempts before it expires.
pub(super) fn shortened(delay: Duration, current: Option<Validity>) -> Duration {
    current.map_or(delay, |current| delay.min((current.lifetime() / 20).max(FIRST_DELAY)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Millis = Millis(1_800_000_000_000);
    const DAY: Duration = HOUR.saturating_mul(24);

    /// Makes an attempt that fails, with two challenges if they are the cause. Returns the delay after it.
    fn attempt(backoff: &mut Backoff, prompt: Prompt, settings: &str, cause: Cause, now: Millis) -> Duration {
        backoff.begin(prompt, settings.to_owned(), now);
        if cause == Cause::Validation {
            (0..2).for_each(|_| backoff.fail_validation(now));
        }
        backoff.fail(cause, prompt, None, now).max(backoff.wait_for_limit(2, None, now))
    }

    #[test]
    fn each_kind_of_failure_has_its_own_backoff() {
        let mut backoff = Backoff::default();
        let mut fail = |cause, day| attempt(&mut backoff, Prompt::Schedule, "", cause, START.plus(DAY * day));
        assert_eq!((0..20).map(|day| fail(Cause::Unreachable, day)).max(), Some(HOUR));
        assert_eq!([20, 21, 22].map(|day| fail(Cause::Validation, day)), [2 * MINUTE, 30 * MINUTE, HOUR]);
        assert_eq!(fail(Cause::Limited(MINUTE), 23), MINUTE);
        assert_eq!(fail(Cause::Other, 24), FIRST_DELAY);
    }

    #[test]
    fn a_crash_loop_always_leaves_a_validation_to_the_operator() {
        let (mut backoff, mut now) = (Backoff::default(), START);
        let (mut prompt, mut left, mut attempts) = (Prompt::Schedule, 5.0_f64, 0);
        while now < START.plus(7 * DAY) {
            let planned = now.plus(attempt(&mut backoff, prompt, "", Cause::Validation, now));
            (left, attempts) = (left - 2.0, attempts + 1);
            assert!(left > 0.999, "attempt {attempts}");
            let next = planned.min(backoff.after_restart("", 2).max(now));
            prompt = if next < planned { Prompt::Restart } else { Prompt::Schedule };
            (left, now) = ((left + next.since(now).div_duration_f64(FORGIVE_INTERVAL)).min(5.0), next);
        }
        assert!(attempts < 70, "{attempts} attempts in a week");
    }

    #[test]
    fn new_settings_are_tried_at_once_and_begin_with_the_first_delay() {
        let mut backoff = Backoff::default();
        attempt(&mut backoff, Prompt::Schedule, "wrong", Cause::Validation, START);
        assert!(backoff.after_restart("wrong", 2) <= START);
        attempt(&mut backoff, Prompt::Restart, "wrong", Cause::Validation, START);
        assert_eq!(backoff.after_restart("wrong", 2), START.plus(24 * MINUTE));
        assert!(backoff.after_restart("other", 2) <= START);
        assert_eq!(attempt(&mut backoff, Prompt::Restart, "other", Cause::Validation, START.plus(DAY)), 2 * MINUTE);
    }

    #[test]
    fn only_the_authority_can_make_a_short_lived_certificate_or_new_settings_wait_long() {
        let short = Some(Validity { not_before: Millis(0), not_after: Millis(200_000) });
        let mut backoff = Backoff::default();
        let mut fail = |cause| backoff.fail(cause, Prompt::Schedule, short, START);
        assert_eq!(fail(Cause::Validation), Duration::from_secs(10));
        assert_eq!(fail(Cause::Limited(Duration::MAX)), 7 * DAY);
        assert_eq!(fail(Cause::Limited(DAY)), DAY);
        assert_eq!(backoff.after_restart("new", 2), START.plus(DAY));
    }
}
