//! Raises a problem when a limit that clients share is reached. A limit of a single client affects nobody else, so it
//! is only logged.

use std::time::Duration;

use tokio::time::Instant;

use waystation_observe::metrics::Metrics;
use waystation_observe::problems::Kind;
use waystation_observe::refusals::SettingId;

/// The limits that clients share, except those that have their own kind of problem.
const SHARED: &[SettingId] = &[
    SettingId::of("RELAY_FAIR_SHARING"),
    SettingId::of("RELAY_ADDRESS_MAX_CONNECTIONS"),
    SettingId::of("RELAY_ADDRESS_RATE_LIMIT"),
    SettingId::of("RELAY_MEMORY_BYTES"),
    SettingId::of("RELAY_VAULT_RECORDS_BYTES"),
    SettingId::of("RELAY_P2P_MAX_CONNECTIONS"),
    SettingId::of("RELAY_P2P_ADDRESS_MAX_CONNECTIONS"),
    SettingId::of("RELAY_P2P_MAX_RESERVATIONS"),
    SettingId::of("RELAY_P2P_MAX_CIRCUITS"),
    SettingId::of("RELAY_P2P_REGISTRATIONS_BYTES"),
    SettingId::of("RELAY_P2P_DIRECTORY_BYTES"),
    SettingId::of("RELAY_TURN_MAX_ALLOCATIONS"),
    SettingId::of("RELAY_TURN_ADDRESS_MAX_ALLOCATIONS"),
    SettingId::of("RELAY_TURN_PORT_RANGE_END"),
];

/// How long transfers may queue for memory before that is a problem. The queue is there for bursts.
const MAX_QUEUEING: Duration = Duration::from_secs(10);

/// The check, which remembers since when transfers have been queueing for memory.
#[derive(Default)]
pub struct LimitCheck {
    queueing_since: Option<Instant>,
}

impl LimitCheck {
    pub fn check(&mut self, metrics: &Metrics, now: Instant) {
        for setting in SHARED.iter().filter(|setting| metrics.refusal_log.take_reached(**setting)) {
            let name = setting.name();
            metrics.problems.raise(Kind::LimitReached, name, format_args!("clients are refused because of {name}"));
        }
        self.queueing_since = (metrics.transit.waiting.get() > 0).then(|| self.queueing_since.unwrap_or(now));
        if self.queueing_since.is_some_and(|since| now >= since + MAX_QUEUEING) {
            let detail = "large messages wait for memory, because RELAY_TRANSIT_BYTES is used up";
            metrics.problems.raise(Kind::LimitReached, "RELAY_TRANSIT_BYTES", detail);
        }
    }
}
