//! The client port and the TLS port, which pass their requests to the services.
//!
//! A connection begins as HTTP/1.1 ([`accept`]) and is served by an `axum` router. A handler that switches to WebSocket
//! passes its request to [`upgrade::upgrade`]. From then on the connection is one [`socket::Socket`] and its
//! [`Protocol`](waystation_runtime::protocol::Protocol), and all memory of the HTTP server is freed.
//!
//! | module | content |
//! |---|---|
//! | [`accept`], [`tls`], `libp2p_peers`, `refuse` | accepts or refuses a connection, and finds out what it is for |
//! | [`routes`], [`paths`], [`cors`], [`body`] | the HTTP routes, and reading their requests |
//! | [`auth`], [`client`], [`rate`], `blocked`, `throttling` | who a client is, and whether it is admitted |
//! | [`upgrade`], [`socket`], `wire`, `frames`, `timeouts` | a WebSocket, from its handshake to its end |
//! | `delimited` | the mailbox stream of a libp2p peer, which is otherwise served like a WebSocket |
//! | [`errors`], `problem`, `refusal` | the responses and reasons for a refusal |
//! | [`metrics_port`] | the thread for probes and scrapes |

pub mod accept;
pub mod auth;
mod blocked;
pub mod body;
pub mod client;
pub mod cors;
mod delimited;
pub mod errors;
mod frames;
mod hangup;
mod libp2p_peers;
pub mod metrics_port;
pub mod paths;
mod problem;
pub mod rate;
mod refusal;
mod refuse;
pub mod routes;
pub mod settings;
pub mod socket;
mod throttling;
mod timeouts;
pub mod tls;
pub mod upgrade;
mod wire;

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use refusal::Refused;
use waystation_config::Config;
use waystation_domain::address::AddressKey;
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::Metrics;
use waystation_runtime::budget::Budget;
use waystation_runtime::level::Level;
use waystation_runtime::supervisor::Supervisor;
use waystation_runtime::throttle::Throttle;
use waystation_security::admission::Admission;
use waystation_security::blocklist::Blocklist;
use waystation_security::proxies::TrustedProxies;

pub use settings::EdgeSettings;

/// Settings and services shared by all connections of the public port. Clones are handles on the same parts.
#[derive(Clone)]
pub struct Edge {
    inner: Arc<Inner>,
}

struct Inner {
    parts: Parts,
    stop: CancellationToken,
    /// The accept loop and its HTTP connections hold a token each.
    http: TaskTracker,
    websockets: Level,
    warnings: Mutex<LogLimiter>,
    /// The origin of the ticks of all WebSockets.
    started: Instant,
    /// The current value of [`EdgeSettings::messages_per_minute`], or zero.
    message_rate: AtomicU32,
    blocklist: OnceLock<Arc<Blocklist>>,
}

/// The parts of an [`Edge`].
pub struct Parts {
    /// Size limits and time-outs.
    pub settings: EdgeSettings,
    /// Admission limits.
    pub admission: Arc<Admission>,
    /// The memory for bytes in transit.
    pub budget: Budget,
    /// The limit on new work.
    pub throttle: Throttle,
    /// Proxies that are trusted to report the client's address.
    pub proxies: TrustedProxies,
    /// Metrics.
    pub metrics: Arc<Metrics>,
    /// Runs the connections. Once its token is cancelled, WebSockets are closed with 1012 within a tick.
    pub supervisor: Supervisor,
}

impl Edge {
    /// Creates a port from its parts.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        let stop = parts.supervisor.token();
        let http = TaskTracker::new();
        let websockets = Level::default().shown_in(&parts.metrics.edge.websockets);
        let warnings = Mutex::new(LogLimiter::once_a_minute());
        let started = Instant::now();
        let message_rate = parts.settings.messages_per_minute.map_or(0, NonZeroU32::get).into();
        Self {
            inner: Arc::new(Inner {
                parts,
                stop,
                http,
                websockets,
                warnings,
                started,
                message_rate,
                blocklist: OnceLock::new(),
            }),
        }
    }

    /// Applies reloaded rates and quotas.
    pub fn reconfigure(&self, config: &Config) {
        self.admission.set_address_limits(config.limits.address_max_connections, config.limits.address_rate);
        self.admission.set_fair(config.fair_sharing);
        self.inner.message_rate.store(config.limits.connection_rate.get(), Ordering::Relaxed);
    }

    /// Refuses the clients on this list from now on. The port opens before the store that has it.
    pub fn use_blocklist(&self, list: Arc<Blocklist>) {
        self.inner.blocklist.get_or_init(|| list);
    }

    /// The blocks, if there are any.
    fn blocks(&self) -> Option<&Blocklist> {
        self.inner.blocklist.get().map(Arc::as_ref).filter(|list| !list.is_empty())
    }

    fn message_rate(&self) -> Option<NonZeroU32> {
        NonZeroU32::new(self.inner.message_rate.load(Ordering::Relaxed))
    }

    /// The number of open WebSockets and mailbox streams.
    #[must_use]
    pub fn websockets(&self) -> &Level {
        &self.inner.websockets
    }

    /// Waits until the port has closed and its HTTP connections have ended. WebSockets may go on.
    pub async fn http_ended(&self) {
        self.inner.http.close();
        self.inner.http.wait().await;
    }

    /// Counts a refused connection or request, and logs the setting behind it.
    fn refuse(&self, reason: Refused, address: IpAddr) {
        self.metrics.refuse(&self.metrics.edge.refused, &reason, Some(AddressKey::from(address)));
    }

    /// Warns, once a minute at most, that the relay has rate-limited an address that seems to be a proxy. All clients
    /// of a proxy share one limit until the settings name it.
    fn warn_unnamed_proxy(&self, address: IpAddr) {
        if self.inner.warnings.lock().pass("refused", Instant::now()).is_some() {
            tracing::warn!(
                %address,
                "rate-limited an address that sends X-Forwarded-For or Forwarded: if it is your proxy, add it to \
                 RELAY_TRUSTED_PROXIES, so that each of its clients has its own limit"
            );
        }
    }

    /// Logs, once a minute at most, that a connection did not begin with HTTP/1.1.
    fn log_other_protocol(&self, address: IpAddr) {
        if self.inner.warnings.lock().pass("protocol", Instant::now()).is_some() {
            tracing::info!(
                %address,
                "connection does not speak HTTP/1.1: have proxies use that version, add load balancers that use the \
                 PROXY protocol to RELAY_TRUSTED_PROXIES, and send TLS to RELAY_TLS_LISTEN_ADDR"
            );
        }
    }

    fn is_stopping(&self) -> bool {
        self.inner.stop.is_cancelled()
    }
}

impl std::ops::Deref for Edge {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.inner.parts
    }
}

#[cfg(test)]
mod tests;
