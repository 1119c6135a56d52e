//! Definitions of the settings of the mailbox service.

use std::num::NonZeroU32;
use std::time::Duration;

use super::kinds::{MIB, TIB, bytes, count, per_minute, seconds};
use crate::check;
use crate::kind::Kind;
use crate::setting::Setting;
use waystation_crypto::noise::StaticKey;

settings! {
    MAILBOX;

    /// Settings of the mailbox service.
    #[derive(Debug, Clone, PartialEq)]
    pub struct MailboxConfig |values| {}

    RATE_LIMIT => rate: NonZeroU32 = Setting::new(
        "RELAY_RATE_LIMIT",
        per_minute(10_000_000),
        "Rate limit for mailbox messages per proven key or, for clients without one, per client id and IP address. \
         Acknowledgments do not count, and a frame for a group counts once. If mailboxes need a token, the default is \
         3000",
    )
    .or("60");
    RECOVERY_RATE_LIMIT => recovery_rate: NonZeroU32 = Setting::new(
        "RELAY_RECOVERY_RATE_LIMIT",
        per_minute(10_000_000),
        "Rate limit for storing and fetching recovery proofs, per identity or IP address",
    )
    .or("10");
    MAX_BLOBS_PER_USER => max_blobs: Option<u64> = Setting::new(
        "RELAY_MAX_BLOBS_PER_USER",
        count(0, 1_000_000_000),
        "Maximum blobs in one mailbox, or 0 for no limit, which is the default if mailboxes need a token",
    )
    .or("1000");
    MAX_STORAGE_PER_USER => max_bytes: Option<u64> = Setting::new(
        "RELAY_MAX_STORAGE_PER_USER",
        bytes(0, TIB),
        "Maximum size of one mailbox, or 0 for no limit. Each blob counts as its size plus 512 bytes",
    )
    .or("50000000");
    MAX_MESSAGES_PER_DEVICE => max_device_messages: Option<u64> = Setting::new(
        "RELAY_MAX_MESSAGES_PER_DEVICE",
        count(0, 1_000_000_000),
        "Maximum device sync messages waiting for one device. With 0, only the mailbox limits apply",
    )
    .or("0");
    MAX_SENDER_SHARE => sender_share: f64 = Setting::new(
        "RELAY_MAX_SENDER_SHARE",
        Kind::Ratio,
        "Largest share of a mailbox that one sender may fill, counted both per key and per IP address",
    )
    .or("0.5");
    MAX_STORAGE_BYTES => total_bytes: u64 = Setting::new(
        "RELAY_MAX_STORAGE_BYTES",
        bytes(MIB, 1024 * TIB),
        "Maximum total size of the mailboxes on this node, or in its PostgreSQL database. Each blob counts as its size \
         plus 512 bytes",
    )
    .or("1073741824");
    REBALANCING = Setting::new(
        "RELAY_REBALANCING",
        Kind::Boolean,
        "Whether a node above RELAY_FEDERATION_OFFLOAD_THRESHOLD moves blobs to emptier stores of its own cluster",
    )
    .or("true");
    MAX_ATTACHMENT_BYTES = Setting::new(
        "RELAY_MAX_ATTACHMENT_BYTES",
        bytes(0, TIB),
        "Maximum size of one attachment, which must also fit into the store. With 0, none can be uploaded",
    )
    .or("4294967296");
    BLOB_TTL_SECS => ttl: Duration =
        Setting::new("RELAY_BLOB_TTL_SECS", seconds(1, 3_153_600_000), "Lifetime of a stored blob").or("7776000");
    ATTACHMENT_TTL_SECS = Setting::new(
        "RELAY_ATTACHMENT_TTL_SECS",
        seconds(0, 3_153_600_000),
        "Lifetime of newly uploaded attachments, if it is shorter than RELAY_BLOB_TTL_SECS. With 0, they live as long \
         as other blobs",
    )
    .or("0");
    CLEANUP_INTERVAL => cleanup_interval: Duration = Setting::new(
        "RELAY_CLEANUP_INTERVAL",
        seconds(1, 86_400),
        "How often expired blobs are deleted, unless their room is needed sooner. They are never delivered",
    )
    .or("3600");
    DEDUP_MEMORY_SECS => dedup_memory: Duration = Setting::new(
        "RELAY_DEDUP_MEMORY_SECS",
        seconds(0, 31_536_000),
        "How long an acknowledged or purged message is remembered, so that a retry does not store it again",
    )
    .or("86400");
    REQUIRE_PROOF => require_proof: bool = Setting::new(
        "RELAY_REQUIRE_PROOF",
        Kind::Boolean,
        "Whether clients must prove their key to read, acknowledge or purge a mailbox. Sending needs no proof",
    )
    .or("false");
}

settings! {
    NOISE;

    /// Settings of Noise, by which mailbox clients encrypt their traffic towards a proxy in front of the relay.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct NoiseConfig |values| {
        /// The relay's static key; `None`: it is derived from the cluster secret, or generated and kept in the data
        /// folder.
        key: Option<StaticKey> = check::noise_key(values, &NOISE_STATIC_KEY, &NOISE_STATIC_KEY_FILE)?,
    }

    NOISE_STATIC_KEY = Setting::new(
        "RELAY_NOISE_STATIC_KEY",
        Kind::NoiseKey,
        "The relay's static Noise key. By default, it is derived from the cluster secret, or generated and saved in \
         the data directory",
    );
    NOISE_STATIC_KEY_FILE = Setting::new("RELAY_NOISE_STATIC_KEY_FILE", Kind::Path, "File with the static Noise key");
    REQUIRE_NOISE_ENCRYPTION => required: bool = Setting::new(
        "RELAY_REQUIRE_NOISE_ENCRYPTION",
        Kind::Boolean,
        "Whether mailbox clients must use Noise",
    )
    .or("false");
    TLS_VERIFIED = Setting::new(
        "RELAY_TLS_VERIFIED",
        Kind::Boolean,
        "Has no effect. Accepted for compatibility with Vauchi's relay",
    );
}
