//! Definitions of the limits for clients.

use std::num::NonZeroU32;
use std::time::Duration;

use super::kinds::{GIB, KIB, MIB, bytes, count, per_minute, seconds};
use crate::kind::{Kind, Unit};
use crate::setting::{Alias, Setting};

settings! {
    LIMITS;

    /// Limits for the clients of one node.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Limits |values| {}

    MAX_CONNECTIONS => max_connections: usize = Setting::new(
        "RELAY_MAX_CONNECTIONS",
        count(1, 10_000_000),
        "Maximum client connections on this node. The default is lower on a node with little memory",
    )
    .or("100000");
    ADDRESS_MAX_CONNECTIONS => address_max_connections: usize = Setting::new(
        "RELAY_ADDRESS_MAX_CONNECTIONS",
        count(1, 10_000_000),
        "Maximum client connections per IP address, not counting those of admitted users",
    )
    .or("1000");
    ADDRESS_RATE_LIMIT => address_rate: NonZeroU32 = Setting::new(
        "RELAY_ADDRESS_RATE_LIMIT",
        per_minute(100_000_000),
        "Rate limit per IP address for HTTP requests, and for new WebSockets. Its mailbox messages are limited \
         separately, to this value or RELAY_RATE_LIMIT, whichever is higher",
    )
    .or("6000");
    CONNECTION_RATE_LIMIT => connection_rate: NonZeroU32 = Setting::new(
        "RELAY_CONNECTION_RATE_LIMIT",
        per_minute(100_000_000),
        "Rate limit for frames on one connection",
    )
    .or("60000");
    MAX_MESSAGE_SIZE => max_message_size: usize = Setting::new(
        "RELAY_MAX_MESSAGE_SIZE",
        bytes(KIB, 64 * MIB),
        "Maximum size of a client's message or request body",
    )
    .or("1048576");
    SEND_QUEUE_BYTES => send_queue_bytes: usize = Setting::new(
        "RELAY_SEND_QUEUE_BYTES",
        bytes(4 * KIB, GIB),
        "Size of each connection's send queue. Must be at least RELAY_MAX_MESSAGE_SIZE plus 1024 bytes",
    )
    .or("4194304");
    WRITE_TIMEOUT_SECS => write_timeout: Duration =
        Setting::new("RELAY_WRITE_TIMEOUT_SECS", seconds(1, 3600), "Timeout of one write to a client").or("20");
    HANDSHAKE_TIMEOUT_SECS => handshake_timeout: Duration = Setting::new(
        "RELAY_HANDSHAKE_TIMEOUT_SECS",
        seconds(1, 300),
        "Timeout for receiving a client's HTTP request or handshake",
    )
    .or("10");
    IDLE_TIMEOUT_MS => idle_timeout: Duration = Setting::new(
        "RELAY_IDLE_TIMEOUT_MS",
        Kind::integer(1000, 86_400_000, Unit::Milliseconds),
        "How long an agent or mailbox connection may be idle before it is closed. An agent with pending requests is \
         not idle",
    )
    .or("300000")
    .aliases(&[Alias::whole("DCP_TIMEOUT"), Alias::seconds("RELAY_IDLE_TIMEOUT")])
    .flags(&[Alias::whole("--timeout")]);
    TRACKED_ADDRESSES => tracked_addresses: usize = Setting::new(
        "RELAY_TRACKED_ADDRESSES",
        count(100, 10_000_000),
        "Number of IP addresses that get their own rate limits. Any further addresses share one budget. The default is \
         lower on a node with little memory",
    )
    .or("100000");
    FAIR_SHARING = Setting::new(
        "RELAY_FAIR_SHARING",
        Kind::Boolean,
        "Whether the heaviest users are refused the last tenth of the store, of a mailbox, of an address's \
         connections and of the slots for pushes. Turn it off for a relay with a single sender",
    )
    .or("true");
    OVERLOAD_CONTROL = Setting::new(
        "RELAY_OVERLOAD_CONTROL",
        Kind::Boolean,
        "Whether to slow and refuse new work when the node cannot keep up. Switch it off only to measure what that \
         prevents",
    )
    .or("true");
    DRAIN_TIMEOUT_SECS = Setting::new(
        "RELAY_DRAIN_TIMEOUT_SECS",
        seconds(0, 86_400),
        "How long a drain may take before the process exits. With 0, it exits immediately",
    )
    .or("300")
    .aliases(&[Alias::whole("RELAY_FEDERATION_DRAIN_TIMEOUT")]);
    DRAIN_DELAY_SECS = Setting::new(
        "RELAY_DRAIN_DELAY_SECS",
        seconds(0, 3_600),
        "How long a node that you drain keeps serving while it reports not ready, so that load balancers have time to \
         notice",
    )
    .or("0");
    TRUSTED_PROXIES = Setting::new(
        "RELAY_TRUSTED_PROXIES",
        Kind::Networks,
        "Proxies that are trusted to report the client's address, in headers or by the PROXY protocol",
    );
    PROXY_PROTOCOL = Setting::new(
        "RELAY_PROXY_PROTOCOL",
        Kind::ProxiedPorts,
        "Ports on which trusted proxies must send a PROXY protocol header. The other ports then refuse it. If unset, \
         the header is optional on client ports, ignored by libp2p and refused by TURN",
    );
    CLIENT_IP_HEADER = Setting::new(
        "RELAY_CLIENT_IP_HEADER",
        Kind::Header,
        "Header in which trusted proxies report the client's address, such as Forwarded, X-Real-IP or Fly-Client-IP. \
         Defaults to X-Forwarded-For",
    );
    CORS_ORIGINS = Setting::new(
        "RELAY_CORS_ORIGINS",
        Kind::Origins,
        "Origins of web pages that may call the HTTP API. This does not restrict WebSockets, which any origin can open",
    );
}
