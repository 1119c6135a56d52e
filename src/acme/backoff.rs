//! How long the next attempt waits after a failure, and how soon a restart may bring it forward.
//!
//! The pauses keep to the limits of Let's Encrypt: five failed validations an hour, and five certificates a week.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::failure::Cause;
use super::schedule::Validity;
use crate::domain::clock::Millis;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// The pause after the first failure of a kind that costs nothing.
const FIRST_PAUSE: Duration = Duration::from_secs(5);

/// Longest pause that the authority can ask for. Its limits are for a week at most.
const MAX_RETRY_AFTER: Duration = HOUR.saturating_mul(7 * 24);

/// The authority allows five failed validations, and forgives one every twelve minutes. Only an operator gets the last
/// of the five, by changing a setting or by asking for a renewal.
const ALLOWED_VALIDATIONS: u32 = 5;
const FORGIVING: Duration = MINUTE.saturating_mul(12);

/// Most changes of the settings that each get an attempt at once, until one brings a certificate.
const MAX_SETTINGS: usize = 32;

/// Why an attempt begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Prompt {
    /// The certificate is due, or the pause is over.
    Schedule,
    /// A node has started during the pause.
    Restart,
    /// An operator has asked for it.
    Operator,
}

/// The failures since the last certificate of a name. This is a part of the attempt's record.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Backoff {
    /// The failed attempts of each kind. An outage says nothing about the name, so each kind has its own pauses.
    validations: u32,
    limits: u32,
    outages: u32,
    /// An attempt counts here from its beginning, because its node may crash.
    others: u32,
    /// The attempts that restarts have brought forward, and the time before which none does so again.
    restarts: u32,
    restart_ms: u64,
    /// The end of the pause that the authority has asked for.
    limit_ms: u64,
    /// When the authority will have forgiven all failed validations.
    forgiven_ms: u64,
    /// Fingerprints of the settings with which attempts were made.
    settings: Vec<String>,
}

impl Backoff {
    /// Counts an attempt that begins. Returns the pause that follows if it never ends.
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

    /// Counts the attempt that has begun as a failure of its real kind. Returns the pause after it.
    pub(super) fn fail(&mut self, cause: Cause, prompt: Prompt, current: Option<Validity>, now: Millis) -> Duration {
        self.others = self.others.saturating_sub(1);
        let pause = shortened(self.count(cause, prompt, now), current);
        let Cause::Limited(wait) = cause else { return pause };
        let wait = wait.min(MAX_RETRY_AFTER);
        self.limit_ms = now.plus(wait).0;
        pause.max(wait)
    }

    /// Counts one challenge that the authority could not validate.
    pub(super) fn fail_validation(&mut self, now: Millis) {
        let forgiven = Millis(self.forgiven_ms).max(now).plus(FORGIVING);
        self.forgiven_ms = forgiven.min(now.plus(FORGIVING * ALLOWED_VALIDATIONS)).0;
    }

    /// Returns the time until an attempt may fail so many `challenges` without using up the authority's limit.
    pub(super) fn wait_for_limit(&self, challenges: usize, current: Option<Validity>, now: Millis) -> Duration {
        shortened(self.room_for(challenges + 1).since(now), current)
    }

    /// Returns when a node that has started may try again. The operator may have repaired something, or the node may be
    /// in a crash loop, so restarts with the same settings have growing pauses of their own.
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

    /// Returns when the authority allows so many failed validations again.
    fn room_for(&self, validations: usize) -> Millis {
        let unforgiven = ALLOWED_VALIDATIONS.saturating_sub(validations.try_into().unwrap_or(u32::MAX));
        Millis(0).plus(Millis(self.forgiven_ms).since(Millis(0).plus(FORGIVING * unforgiven)))
    }

    fn count(&mut self, cause: Cause, prompt: Prompt, now: Millis) -> Duration {
        if prompt == Prompt::Restart && self.restarts > 0 {
            self.restart_ms = now.plus(pause(self.restarts, cause)).0;
        }
        let failures = match cause {
            Cause::Validation | Cause::Unusable => &mut self.validations,
            Cause::Limited(_) => &mut self.limits,
            Cause::Unreachable => &mut self.outages,
            Cause::UnknownAccount | Cause::RefusedAccount | Cause::Other => &mut self.others,
        };
        *failures = failures.saturating_add(1);
        pause(*failures, cause)
    }
}

/// Returns the pause after failure number `count` of a kind.
fn pause(count: u32, cause: Cause) -> Duration {
    let doubled = |first: Duration, times: u32| first.saturating_mul(2u32.saturating_pow(times));
    match (cause, count) {
        (Cause::Validation | Cause::Unusable, ..=1) => 2 * MINUTE,
        (Cause::Validation | Cause::Unusable, _) => doubled(30 * MINUTE, count - 2).min(6 * HOUR),
        _ => doubled(FIRST_PAUSE, count.saturating_sub(1)).min(HOUR),
    }
}

/// A short-lived `current` certificate shortens a pause, so that there are some attempts before it expires.
pub(super) fn shortened(pause: Duration, current: Option<Validity>) -> Duration {
    current.map_or(pause, |current| pause.min((current.lifetime() / 20).max(FIRST_PAUSE)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Millis = Millis(1_800_000_000_000);
    const DAY: Duration = HOUR.saturating_mul(24);

    /// Makes an attempt that fails, with two challenges if they are the cause. Returns the pause after it.
    fn attempt(backoff: &mut Backoff, prompt: Prompt, settings: &str, cause: Cause, now: Millis) -> Duration {
        backoff.begin(prompt, settings.to_owned(), now);
        if cause == Cause::Validation {
            (0..2).for_each(|_| backoff.fail_validation(now));
        }
        backoff.fail(cause, prompt, None, now).max(backoff.wait_for_limit(2, None, now))
    }

    #[test]
    fn each_kind_of_failure_has_its_own_pauses() {
        let mut backoff = Backoff::default();
        let mut fail = |cause, day| attempt(&mut backoff, Prompt::Schedule, "", cause, START.plus(DAY * day));
        assert_eq!((0..20).map(|day| fail(Cause::Unreachable, day)).max(), Some(HOUR));
        assert_eq!([20, 21, 22].map(|day| fail(Cause::Validation, day)), [2 * MINUTE, 30 * MINUTE, HOUR]);
        assert_eq!(fail(Cause::Limited(MINUTE), 23), MINUTE);
        assert_eq!(fail(Cause::Other, 24), FIRST_PAUSE);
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
            (left, now) = ((left + next.since(now).div_duration_f64(FORGIVING)).min(5.0), next);
        }
        assert!(attempts < 70, "{attempts} attempts in a week");
    }

    #[test]
    fn new_settings_are_tried_at_once_and_begin_with_the_first_pause() {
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
