//! Metrics of the mailbox service. Some are exported twice: as `waystation_mailbox_…`, and under the names of the
//! original Vauchi relay (`relay_…`), so that its dashboards work.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::registry::Registry;

use super::{Counter, Family, Gauge, Histogram, Reason, Sampled, exponential_buckets};

/// The label `age`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Age {
    /// A least age, such as `7d`.
    pub age: &'static str,
}

metrics! {
    /// Metrics of mailbox sessions and of the blobs that they store and receive.
    pub struct MailboxMetrics {
        /// The sum of `rejected_handshakes`.
        handshake_errors: Counter,
        /// Frames received after the handshake.
        received: Counter,
        /// Frames queued for clients.
        sent: Counter,
        /// The sum of `ignored` and `failed`.
        rejected: Counter,
        /// The sum of `limited`.
        rate_limited: Counter,
        /// Recovery proofs stored through this node, minus those purged.
        recovery_proofs: Gauge,
        /// Recovery proofs stored through this node.
        recovery_stored: Counter,
    }

    sessions_opened: Counter = "mailbox_sessions_opened", "Mailbox sessions opened by a valid handshake";
    sessions: Gauge = "mailbox_sessions", "Open mailbox sessions";
    rejected_handshakes: Family<Reason, Counter> = "mailbox_rejected_handshakes",
        "Connections rejected because of their handshake, by reason";
    send_only: Counter = "mailbox_send_only", "Sessions that may send only, because they lack the proof that their mailbox needs";
    access_unknown: Counter = "mailbox_doubted",
        "Sessions whose reads were delayed because the owner of their mailbox's name could not be looked up";
    /// `malformed`, `oversize`, `text`, `sealed`, `identity`, `hash` or `ignored`.
    ignored: Family<Reason, Counter> = "mailbox_ignored", "Invalid frames, by reason; only clients that ask for answers are told";
    failed: Family<Reason, Counter> = "mailbox_failed", "Blobs and purges refused with Failed, by reason";
    /// `name`, `address` or `recovery`.
    limited: Family<Reason, Counter> = "mailbox_limited", "Frames over a rate limit, by limit";
    store_seconds: Histogram = "mailbox_store_seconds", "Seconds from the receipt of a blob to its answer",
        // 0.1 ms to 13 s.
        Histogram::new(exponential_buckets(0.000_1, 2.0, 18));
    posts: Counter = "mailbox_posts", "Blobs received by HTTP, whether they were stored or refused";
    multicasts: Counter = "mailbox_multicasts", "Frames with a blob for several mailboxes, whether stored or refused";
    unwanted: Counter = "mailbox_unwanted", "Blobs that were dropped because their recipient refuses the sender";
    attachments: Counter = "mailbox_attachments", "Attachments whose upload was finished";
    attachment_bytes: Counter = "mailbox_attachment_sent_bytes", "Bytes of attachments that were sent to recipients";
    stored: Counter = "mailbox_stored", "Blobs stored, messages between a client's devices included";
    duplicates: Counter = "mailbox_repeats", "Duplicates of messages that were already stored or acknowledged";
    blobs: Sampled = "mailbox_blobs", "Blobs in the store of this node, expired ones included until they are deleted";
    bytes: Sampled = "mailbox_bytes", "Bytes charged for the blobs in the store, 512 for each included";
    uncollected_bytes: Family<Age, Gauge> = "mailbox_uncollected_bytes",
        "Bytes in the mailboxes and attachments of the store that have not been empty for 1h, 1d, 7d or 30d";
    limit_bytes: Gauge = "mailbox_limit_bytes", "Limit of the bytes charged for blobs (RELAY_MAX_STORAGE_BYTES)";
    delivered: Counter = "mailbox_delivered", "Blobs written to recipients, redeliveries included";
    acknowledged: Counter = "mailbox_acknowledged", "Blobs deleted by acknowledgments";
    acknowledged_nothing: Counter = "mailbox_acknowledged_nothing", "Acknowledgments that deleted no blob";
    tombstones_written: Counter = "mailbox_noted_done",
        "Tombstones written for acknowledged messages because a node that stores a copy cannot be reached";
    /// The quota of the `mailbox`, of the `address`, of the other `cluster`, or of `all`. Only acknowledgments of
    /// messages that this node has no record of delivering are subject to it.
    tombstones_refused: Family<Reason, Counter> = "mailbox_not_noted",
        "Tombstones not written because a quota was used up, by quota";
    purged: Counter = "mailbox_purged", "Blobs deleted by purges";
    expired: Counter = "mailbox_expired", "Blobs deleted because they had expired";
    /// The sender's queue is full, or it is not connected to any node.
    receipts_dropped: Counter = "mailbox_notices_dropped", "Receipts that could not be sent to the sender of a message";
    /// Such a blob stays stored until it expires.
    undeliverable: Counter = "mailbox_undeliverable",
        "Blobs not delivered because they are too large for a send queue or a Noise message";
    pulled: Counter = "mailbox_pulled", "Blobs fetched from other nodes for sessions of this node";
    inline: Counter = "mailbox_attached",
        "Blobs that reached sessions of this node with their announcement, so that no store was read";
    failed_pulls: Counter = "mailbox_left_out", "Reads of a mailbox at another node that failed or timed out";
    copies_deleted: Counter = "mailbox_copies_deleted",
        "Copies deleted instead of delivered, because their message has a tombstone";
    subscriptions: Gauge = "mailbox_interests",
        "Mailboxes to which federated clusters have subscribed";
    lookups: Gauge = "mailbox_lookups", "Queued look-ups for other nodes: lists of mailboxes, and purges";
    pushes: Family<Reason, Counter> = "web_pushes", "Attempts to wake a device by Web Push, by outcome";
    pushes_waiting: Gauge = "web_push_waiting", "Mailboxes that wait for a push, or have had one a moment ago";
}

impl MailboxMetrics {
    /// Registers the metrics that the original relay has, under its names.
    pub(super) fn register_vauchi(&self, r: &mut Registry) {
        r.register("connections", "Mailbox sessions since start", self.sessions_opened.clone());
        r.register("connections_active", "Open mailbox sessions", self.sessions.clone());
        r.register("connection_errors", "Rejected handshakes", self.handshake_errors.clone());
        r.register("messages_received", "Frames from clients", self.received.clone());
        r.register("messages_sent", "Frames to clients", self.sent.clone());
        r.register("messages_rejected", "Frames ignored and blobs refused", self.rejected.clone());
        r.register("message_duration_seconds", "Seconds from a blob's frame to its answer", self.store_seconds.clone());
        r.register("blobs_stored", "Blobs in the store", self.blobs.clone());
        r.register("blobs_created", "Blobs stored", self.stored.clone());
        r.register("blobs_delivered", "Blobs written to recipients", self.delivered.clone());
        r.register("blobs_expired", "Blobs deleted because they had expired", self.expired.clone());
        r.register("recovery_proofs_active", "Recovery proofs stored and not purged", self.recovery_proofs.clone());
        r.register("recovery_vouchers", "Recovery proofs stored", self.recovery_stored.clone());
        r.register("rate_limited", "Frames over a rate limit", self.rate_limited.clone());
    }
}
