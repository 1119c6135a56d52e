//! Size limits and time-outs of the public port.

use std::num::NonZeroU32;
use std::time::Duration;

use waystation_config::Limits;
use waystation_platform::memory::Headroom;
use waystation_security::proxy_protocol::Policy;

/// All limits of a connection. The defaults suit the shipped clients.
#[derive(Debug, Clone)]
pub struct EdgeSettings {
    /// Longest WebSocket message or HTTP body, in bytes: exactly as many pass. One more closes a WebSocket with 1009,
    /// and a request gets 413.
    pub max_message_size: usize,
    /// Most bytes that wait for a slow reader before its connection is cut.
    pub send_queue_bytes: usize,
    /// Messages and pings that one WebSocket may send in a minute; one more closes it with 1008.
    pub messages_per_minute: Option<NonZeroU32>,
    /// Timeout for the head of a request and for the switch to WebSocket, and the [`Pace`](waystation_runtime::pace) of a body.
    pub handshake_timeout: Duration,
    /// How long a connection may wait for its next request. Load balancers keep theirs for 60 seconds. The relay must
    /// not close first: a request sent at that moment would be lost.
    pub keep_alive: Duration,
    /// The same for connections of trusted proxies: Cloudflare keeps its own for up to 900 seconds, and Google's load
    /// balancers for 600.
    pub proxy_keep_alive: Duration,
    /// Number of open connections beyond which new ones of trusted proxies get `keep_alive` too. Otherwise idle ones
    /// could fill the node for a quarter of an hour.
    pub max_proxy_keep_alives: usize,
    /// How long the socket may accept no bytes while some wait to be written.
    pub write_timeout: Duration,
    /// How long a WebSocket that is not in use may send no message before it is closed.
    pub idle_timeout: Duration,
    /// Silence after which the relay sends a ping.
    pub ping_interval: Duration,
    /// Silence after which the connection is cut.
    pub silence_timeout: Duration,
    /// Silence after a probe, a ping sent on request, after which the connection is cut.
    pub probe_timeout: Duration,
    /// Timeout of a message that has begun, which its [progress extends](waystation_runtime::pace).
    pub message_timeout: Duration,
    /// Time-out for the client to answer a close.
    pub close_timeout: Duration,
    /// Interval at which a WebSocket checks its time-outs unless it rests. It is the precision of all of them, and of `on_tick`.
    pub tick: Duration,
    /// Time-out for HTTP requests in flight once the port stops.
    pub drain_timeout: Duration,
    /// Whether connections of trusted proxies begin with a header of the PROXY protocol.
    pub proxy_protocol: Policy,
    /// Refuses connections while the memory is nearly full.
    pub headroom: Option<Headroom>,
}

impl Default for EdgeSettings {
    fn default() -> Self {
        Self {
            max_message_size: 1 << 20,
            send_queue_bytes: 4 << 20,
            messages_per_minute: NonZeroU32::new(6_000),
            handshake_timeout: Duration::from_secs(10),
            keep_alive: Duration::from_secs(75),
            proxy_keep_alive: Duration::from_secs(1000),
            max_proxy_keep_alives: usize::MAX,
            write_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(300),
            // A device on mobile data pays for each ping. After 45 s of silence, Chromium adds a TCP keep-alive of its
            // own, and after 60 s many proxies close the connection.
            ping_interval: Duration::from_secs(42),
            silence_timeout: Duration::from_secs(90),
            // Enough for some round trips and lost packets on a bad mobile line, and less than agents wait (30 s).
            probe_timeout: Duration::from_secs(5),
            message_timeout: Duration::from_secs(60),
            close_timeout: Duration::from_secs(5),
            tick: Duration::from_secs(1),
            drain_timeout: Duration::from_secs(30),
            proxy_protocol: Policy::Optional,
            headroom: None,
        }
    }
}

impl From<&Limits> for EdgeSettings {
    fn from(limits: &Limits) -> Self {
        Self {
            max_message_size: limits.max_message_size,
            send_queue_bytes: limits.send_queue_bytes,
            messages_per_minute: Some(limits.connection_rate),
            handshake_timeout: limits.handshake_timeout,
            max_proxy_keep_alives: limits.max_connections * 9 / 10,
            write_timeout: limits.write_timeout,
            idle_timeout: limits.idle_timeout,
            ..Self::default()
        }
    }
}
