//! Fixed limits of the system that no setting changes, with the reason for each number.

use std::time::Duration;

/// Longest vault, request, invite or claim id, in bytes. Shipped clients use 36 at most.
pub const MAX_ID_BYTES: usize = 256;

/// Longest lifetime of a request. Its answer is kept as long, in case the request is repeated.
pub const REQUEST_TTL: Duration = Duration::from_secs(300);

/// Largest lead of an agent's clock that is accepted: agents always ask for exactly [`REQUEST_TTL`].
pub const REQUEST_TTL_MARGIN: Duration = Duration::from_secs(60);

/// Largest difference between a signed time and this node's clock, in either direction.
pub const SIGNED_TIME_SKEW: Duration = Duration::from_secs(300);

/// Shortest registration nonce, in bytes.
pub const MIN_NONCE_BYTES: usize = 32;

/// Longest registration nonce, in bytes: clients send 32.
pub const MAX_NONCE_BYTES: usize = 256;

/// How long a nonce is remembered after the signed time it came with: [`SIGNED_TIME_SKEW`], and a minute because the
/// clocks of nodes differ.
pub const NONCE_RETENTION: Duration = Duration::from_secs(SIGNED_TIME_SKEW.as_secs() + 60);

/// Interval between the heartbeats of shipped vaults.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);

/// Time-out after which a silent vault is disconnected: two missed heartbeats, and half an interval for delay.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(75);

/// Time-out of a shipped agent for an answer. The agent forgets the request afterwards.
pub const AGENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest public URL of a cluster, in bytes. Other clusters refuse links of a node that sends a longer one.
pub const MAX_PUBLIC_URL_BYTES: usize = 256;

/// Most entries in the list of pub/sub topics for libp2p peers. Each message is compared with all of them.
pub const MAX_TOPICS: usize = 32;

/// Longest name of a pub/sub topic, in bytes.
pub const MAX_TOPIC_BYTES: usize = 255;
