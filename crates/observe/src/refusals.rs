//! Refusals, and the log of those that are due to a setting: at most one line a minute for each setting, with its value
//! and the number of refusals since the last line.
//!
//! Each service defines its reasons with `refusals!`, and reports them by `Metrics::refuse`. After the first refusal of
//! a minute, the log costs one atomic addition.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::log_limiter::LogLimiter;
use waystation_config::Config;
use waystation_config::table::SETTINGS;
use waystation_domain::address::AddressKey;

/// Printed for a setting without a value.
const UNSET: &str = "(unset)";

/// The settings that a token may replace for its subject, each with the name of that limit in the token.
const TOKEN_LIMITS: [(SettingId, &str); 6] = [
    (SettingId::of("RELAY_SUBJECT_RATE_LIMIT"), "requests_per_minute"),
    (SettingId::of("RELAY_SUBJECT_MESSAGE_RATE_LIMIT"), "messages_per_minute"),
    (SettingId::of("RELAY_SUBJECT_MAX_CONNECTIONS"), "connections"),
    (SettingId::of("RELAY_SUBJECT_MAX_STORAGE_BYTES"), "storage_bytes"),
    (SettingId::of("RELAY_TURN_USER_MAX_ALLOCATIONS"), "turn_allocations"),
    (SettingId::of("RELAY_TURN_USER_RATE"), "turn_bytes_per_second"),
];

/// A reason to refuse a client.
pub trait Refusal {
    /// The value of the metric label `reason`.
    fn label(&self) -> &'static str;

    /// The setting behind the refusal: none if the limit is fixed, and several if any of them may be the one.
    fn settings(&self) -> &'static [SettingId];
}

/// Defines an enum that implements [`Refusal`]. Each variant has its label, and the settings behind it, if any:
/// `Full = "full", "RELAY_MAX_CONNECTIONS";`. The name of a setting that does not exist fails to compile.
#[macro_export]
macro_rules! refusals {
    (
        $(#[$about:meta])*
        $visibility:vis enum $name:ident { $($(#[$details:meta])* $variant:ident = $label:literal $(, $setting:literal)*;)* }
    ) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        $visibility enum $name {
            $(#[doc = concat!("Counted as `", $label, "`.")] $(#[$details])* $variant,)*
        }

        impl $crate::refusals::Refusal for $name {
            fn label(&self) -> &'static str {
                match self {
                    $(Self::$variant => $label,)*
                }
            }

            fn settings(&self) -> &'static [$crate::refusals::SettingId] {
                match self {
                    $(Self::$variant => const { &[$($crate::refusals::SettingId::of($setting)),*] },)*
                }
            }
        }
    };
}

/// A setting, by its position in the table of all settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SettingId(usize);

impl SettingId {
    /// Finds the setting with this name. Call it in a `const` block, so that a wrong name fails to compile.
    ///
    /// # Panics
    /// If no setting has the name.
    #[must_use]
    pub const fn of(name: &str) -> Self {
        let mut at = 0;
        while !SETTINGS[at].name.as_bytes().eq_ignore_ascii_case(name.as_bytes()) {
            at += 1;
            assert!(at < SETTINGS.len(), "no setting has this name");
        }
        Self(at)
    }

    /// The name of its environment variable.
    #[must_use]
    pub fn name(self) -> &'static str {
        SETTINGS[self.0].name
    }
}

/// Logs the refusals of one node.
#[derive(Debug)]
pub struct RefusalLog {
    /// The number of refusals since the last line, for each setting.
    refused: Vec<AtomicU64>,
    /// Whether each setting has refused anybody since [`RefusalLog::take_reached`].
    reached: Vec<AtomicBool>,
    /// The value of each setting, as lines show it.
    values: ArcSwapOption<Vec<String>>,
    /// Whether the node admits clients by tokens, which may have limits of their own.
    has_tokens: AtomicBool,
    lines: Mutex<Lines>,
}

#[derive(Debug)]
struct Lines {
    limiter: LogLimiter,
    /// The settings that have refusals without a line, each with an address that was refused.
    waiting: HashMap<&'static [SettingId], Option<AddressKey>>,
}

impl Default for RefusalLog {
    fn default() -> Self {
        Self {
            refused: SETTINGS.iter().map(|_| AtomicU64::default()).collect(),
            reached: SETTINGS.iter().map(|_| AtomicBool::default()).collect(),
            values: ArcSwapOption::empty(),
            has_tokens: AtomicBool::default(),
            lines: Mutex::new(Lines { limiter: LogLimiter::once_a_minute(), waiting: HashMap::new() }),
        }
    }
}

impl RefusalLog {
    /// Starts the log, with the values of this configuration. Without it refusals are only counted, as on ports whose
    /// limits are no settings.
    pub fn set_values(&self, config: &Config) {
        self.has_tokens.store(config.auth.is_some(), Ordering::Relaxed);
        self.values.store(Some(Arc::new(SETTINGS.iter().map(|setting| value(config, setting.name)).collect())));
    }

    /// Logs a refusal, unless no setting is behind it, or its setting had a line less than a minute ago. The line has
    /// the client's `address` if the limit is one for each address.
    pub fn log(&self, refusal: &dyn Refusal, address: Option<AddressKey>) {
        let settings = refusal.settings();
        settings.iter().for_each(|setting| self.reached[setting.0].store(true, Ordering::Relaxed));
        // Only the first refusal after a line may write the next one. `log_rest` reports the others.
        if settings.first().is_some_and(|first| self.refused[first.0].fetch_add(1, Ordering::Relaxed) == 0) {
            self.write(settings, address, Instant::now());
        }
    }

    /// Whether this setting has refused anybody since the last call.
    pub fn take_reached(&self, setting: SettingId) -> bool {
        self.reached[setting.0].swap(false, Ordering::Relaxed)
    }

    /// Logs the refusals that came less than a minute after the last line of their setting. Call this once a minute.
    pub fn log_rest(&self, now: Instant) {
        let waiting: Vec<_> = self.lines.lock().waiting.keys().copied().collect();
        for settings in waiting {
            self.write(settings, None, now);
        }
    }

    fn write(&self, settings: &'static [SettingId], address: Option<AddressKey>, now: Instant) {
        let Some(values) = &*self.values.load() else { return };
        if let Some((refused, address)) = self.next_line(settings, address, now) {
            tracing::warn!(
                setting = text(settings, values),
                unless_the_token_sets = self.token_limit(settings),
                refused,
                address = address.map(tracing::field::display),
                "refused clients because of a setting: change it only if you want to allow what they tried"
            );
        }
    }

    /// Returns the limit by which a client's token may have replaced these settings.
    fn token_limit(&self, settings: &[SettingId]) -> Option<&'static str> {
        let (_, limit) = TOKEN_LIMITS.iter().find(|(setting, _)| settings.first() == Some(setting))?;
        self.has_tokens.load(Ordering::Relaxed).then_some(*limit)
    }

    /// Returns the number of refusals and the address for the next line of a setting, if it may be written at `now`.
    fn next_line(
        &self,
        settings: &'static [SettingId],
        address: Option<AddressKey>,
        now: Instant,
    ) -> Option<(u64, Option<AddressKey>)> {
        let first = settings.first()?;
        let mut lines = self.lines.lock();
        let shown = lines.waiting.entry(settings).or_default();
        // With other limits, one address of many would mislead.
        *shown = address.filter(|_| first.name().contains("_ADDRESS_")).or(*shown);
        lines.limiter.pass(first.name(), now)?;
        Some((self.refused[first.0].swap(0, Ordering::Relaxed), lines.waiting.remove(settings).flatten()))
    }

    /// Returns the number of refusals since the last line of a setting.
    pub fn since_last_line(&self, setting: &str) -> u64 {
        self.refused[SettingId::of(setting).0].load(Ordering::Relaxed)
    }
}

/// Returns settings with their values. Of several, those that are unset or without a limit are left out.
fn text(settings: &[SettingId], values: &[String]) -> String {
    let shown = settings.iter().filter(|setting| settings.len() == 1 || !["0", UNSET].contains(&&*values[setting.0]));
    shown.map(|setting| format!("{}={}", setting.name(), values[setting.0])).collect::<Vec<_>>().join(" or ")
}

/// Returns the value that the node uses, without secrets.
fn value(config: &Config, setting: &str) -> String {
    let set = config.shown.get(setting).map_or(UNSET, |value| value.text.as_str());
    match lowered(config, setting) {
        Some(limit) => format!("{set}, lowered to {limit} by ulimit -n"),
        None => set.to_owned(),
    }
}

/// Returns the limit that the node uses if it has lowered it at its start, because the process may not open enough
/// files.
#[must_use]
pub fn lowered(config: &Config, setting: &str) -> Option<String> {
    let limit = match setting {
        "RELAY_MAX_CONNECTIONS" => config.limits.max_connections,
        "RELAY_P2P_MAX_CONNECTIONS" => config.p2p.max_connections,
        "RELAY_TURN_MAX_ALLOCATIONS" => {
            let server = config.turn.server.as_ref()?;
            let is_unlimited = server.allocations == server.unlimited_allocations();
            if is_unlimited && config.shown.get(setting)?.text == "0" { 0 } else { server.allocations }
        }
        _ => return None,
    };
    let limit = limit.to_string();
    let is_as_set = config.shown.get(setting).is_some_and(|set| set.text == limit);
    (!is_as_set).then_some(limit)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::time::Duration;

    use super::*;

    refusals! {
        enum Example {
            Connections = "connections", "RELAY_MAX_CONNECTIONS";
            Requests = "rate_limit", "RELAY_ADDRESS_RATE_LIMIT";
            Messages = "address", "RELAY_ADDRESS_RATE_LIMIT";
            Token = "metrics_token", "RELAY_METRICS_TOKEN", "RELAY_METRICS_TOKEN_FILE";
            Mailbox = "mailbox_full", "RELAY_MAX_BLOBS_PER_USER", "RELAY_MAX_STORAGE_PER_USER";
            Peers = "connections", "RELAY_P2P_MAX_CONNECTIONS";
            Relay = "relay_addr", "RELAY_P2P_DIRECTORY_RELAYS";
            Duplicate = "duplicate";
            Quota = "subject_quota", "RELAY_SUBJECT_MAX_STORAGE_BYTES";
        }
    }

    fn line(config: &Config, refusal: Example) -> String {
        let log = RefusalLog::default();
        log.set_values(config);
        text(refusal.settings(), &log.values.load_full().unwrap())
    }

    #[test]
    fn a_refusal_names_the_setting_behind_it() {
        let pairs = [("RELAY_METRICS_TOKEN", "s3cret"), ("RELAY_MAX_STORAGE_PER_USER", "0")];
        let mut config = Config::from_pairs(pairs).unwrap();
        config.p2p.max_connections = 500;
        for (refusal, expected) in [
            (Example::Connections, "RELAY_MAX_CONNECTIONS=100000"),
            (Example::Token, "RELAY_METRICS_TOKEN=(hidden)"),
            (Example::Mailbox, "RELAY_MAX_BLOBS_PER_USER=1000"),
            (Example::Peers, "RELAY_P2P_MAX_CONNECTIONS=10000, lowered to 500 by ulimit -n"),
            (Example::Relay, "RELAY_P2P_DIRECTORY_RELAYS=(unset)"),
        ] {
            assert_eq!(line(&config, refusal), expected);
        }
        assert_eq!((Example::Duplicate.label(), Example::Duplicate.settings()), ("duplicate", &[][..]));
    }

    #[test]
    fn a_refusal_names_the_limit_by_which_a_token_replaces_its_setting() {
        let log = RefusalLog::default();
        assert_eq!(log.token_limit(Example::Quota.settings()), None);
        log.set_values(&Config::from_pairs([("RELAY_AUTH_SECRET", "0123456789abcdef0123456789abcdef")]).unwrap());
        assert_eq!(log.token_limit(Example::Quota.settings()), Some("storage_bytes"));
        assert_eq!(log.token_limit(Example::Connections.settings()), None);
    }

    #[test]
    fn a_refusal_names_the_file_that_holds_a_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "s3cret").unwrap();
        let path = file.path().to_str().unwrap();
        let config = Config::from_pairs([("RELAY_METRICS_TOKEN_FILE", path)]).unwrap();
        assert_eq!(line(&config, Example::Token), format!("RELAY_METRICS_TOKEN_FILE={path}"));
    }

    #[test]
    fn a_setting_has_one_line_a_minute_with_all_refusals_since_the_last() {
        let log = RefusalLog::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let address = Some(AddressKey::from(IpAddr::from([192, 0, 2, 1])));
        let rate = Example::Requests.settings();
        log.log(&Example::Requests, address);
        assert_eq!(log.next_line(rate, address, at(0)), Some((1, address)));
        log.log(&Example::Requests, address);
        log.log(&Example::Messages, address);
        assert_eq!(log.next_line(rate, address, at(59)), None);
        log.log(&Example::Connections, address);
        let full = log.next_line(Example::Connections.settings(), address, at(59));
        assert_eq!(full, Some((1, None)), "its limit is not for addresses");
        assert_eq!(log.next_line(rate, None, at(60)), Some((2, address)));
        assert_eq!(log.next_line(rate, None, at(61)), None);
    }

    #[test]
    fn refusals_after_a_line_are_logged_a_minute_later() {
        let log = RefusalLog::default();
        log.set_values(&Config::from_pairs([]).unwrap());
        (0..3).for_each(|_| log.log(&Example::Connections, None));
        assert_eq!(log.since_last_line("RELAY_MAX_CONNECTIONS"), 2);
        log.log_rest(Instant::now() + Duration::from_secs(60));
        assert_eq!(log.since_last_line("RELAY_MAX_CONNECTIONS"), 0);
    }
}
