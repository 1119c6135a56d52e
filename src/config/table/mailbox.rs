//! Definitions of the settings of the mailbox service.

use std::num::NonZeroU32;
use std::time::Duration;

use super::kinds::{MIB, TIB, bytes, count, per_minute, seconds};
use crate::config::check;
use crate::config::kind::Kind;
use crate::config::setting::Setting;
use crate::security::noise::StaticKey;

settings! {
    MAILBOX;

    /// Settings of the mailbox service.
    #[derive(Debug, Clone, PartialEq)]
    pub struct MailboxConfig |values| {}

    RATE_LIMIT => rate: NonZeroU32 = Setting::new(
        "RELAY_RATE_LIMIT",
        per_minute(10_000_000),
        "Mailbox messages of one identity, or of one name at one address; acknowledgments are free",
    )
    .or("60");
    RECOVERY_RATE_LIMIT => recovery_rate: NonZeroU32 = Setting::new(
        "RELAY_RECOVERY_RATE_LIMIT",
        per_minute(10_000_000),
        "Recovery proofs stored and requested by one identity or address",
    )
    .or("10");
    MAX_BLOBS_PER_USER => max_blobs: Option<u64> = Setting::new(
        "RELAY_MAX_BLOBS_PER_USER",
        count(0, 1_000_000_000),
        "Blobs stored in one mailbox; 0 for no limit",
    )
    .or("1000");
    MAX_STORAGE_PER_USER => max_bytes: Option<u64> = Setting::new(
        "RELAY_MAX_STORAGE_PER_USER",
        bytes(0, TIB),
        "Bytes stored in one mailbox, 512 for each blob included; 0 for no limit",
    )
    .or("50000000");
    MAX_MESSAGES_PER_DEVICE => max_device_messages: Option<u64> = Setting::new(
        "RELAY_MAX_MESSAGES_PER_DEVICE",
        count(0, 1_000_000_000),
        "Messages of a client's other devices that are stored for one device; 0 for no limit but those of a mailbox",
    )
    .or("0");
    MAX_SENDER_SHARE => sender_share: f64 = Setting::new(
        "RELAY_MAX_SENDER_SHARE",
        Kind::Ratio,
        "Share of a mailbox that may be filled with one key, and share that may be filled from one address",
    )
    .or("0.5");
    MAX_STORAGE_BYTES => total_bytes: u64 = Setting::new(
        "RELAY_MAX_STORAGE_BYTES",
        bytes(MIB, 1024 * TIB),
        "Bytes stored in all mailboxes of this node, or of its PostgreSQL database, 512 for each blob included",
    )
    .or("1073741824");
    BLOB_TTL_SECS => ttl: Duration =
        Setting::new("RELAY_BLOB_TTL_SECS", seconds(1, 3_153_600_000), "Lifetime of a stored blob").or("7776000");
    CLEANUP_INTERVAL => cleanup_interval: Duration = Setting::new(
        "RELAY_CLEANUP_INTERVAL",
        seconds(1, 86_400),
        "Interval at which the disk space of expired blobs is freed; they are not delivered meanwhile",
    )
    .or("3600");
    DEDUP_MEMORY_SECS => dedup_memory: Duration = Setting::new(
        "RELAY_DEDUP_MEMORY_SECS",
        seconds(0, 31_536_000),
        "Time for which an acknowledged or purged message is remembered, so that a duplicate is not stored",
    )
    .or("86400");
    REQUIRE_PROOF => require_proof: bool = Setting::new(
        "RELAY_REQUIRE_PROOF",
        Kind::Boolean,
        "Whether only clients that prove a key may read, acknowledge and purge a mailbox; others can still send",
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
        "Static Noise key of the relay; unset: derived from the cluster secret, or generated and kept in the data \
         folder",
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
        "Accepted because the original relay needs it; has no effect",
    );
}
