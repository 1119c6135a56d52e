//! Metrics of the vault service.

use super::{Counter, Family, Gauge, Histogram, Metrics, Reason, count, exponential_buckets};
use crate::refusals::Refusal;
use waystation_domain::address::AddressKey;

metrics! {
    /// Requests, answers, and the sockets of vaults and agents.
    pub struct VaultMetrics {
        /// The sum of `errors`, for the metrics under the original relay's names.
        error_count: Counter,
        /// The sum of `rate_limited`, for the same purpose.
        rate_limited_count: Counter,
    }

    vaults: Gauge = "vault_vaults", "Vaults with a registered socket on this node";
    sockets: Gauge = "vault_sockets", "Registered vault sockets on this node";
    agent_sockets: Gauge = "vault_agent_sockets", "Agent sockets on this node";
    /// By an acknowledgment or by HTTP status 202.
    accepted: Counter = "vault_accepted", "Requests accepted";
    answered: Counter = "vault_answered", "Responses delivered to the agent that sent the request";
    redelivered: Counter = "vault_redelivered", "Requests delivered again after a vault reconnected";
    errors: Family<Reason, Counter> = "vault_errors", "Errors sent to clients, by code";
    /// `vault`, `address` or `subject`.
    rate_limited: Family<Reason, Counter> = "vault_rate_limited", "Requests refused by a rate limit, by limit";
    records: Gauge = "vault_records", "Records in memory: pending requests and kept responses";
    record_bytes: Gauge = "vault_record_bytes", "Bytes of pending requests and kept responses";
    pending: Gauge = "vault_pending", "Requests without a response yet";
    latency: Histogram = "vault_latency_seconds", "Seconds from request to response",
        // 0.25 ms to 4 minutes.
        Histogram::new(exponential_buckets(0.000_25, 2.0, 21));
    undelivered: Gauge = "vault_undelivered",
        "Requests without a response that this node has not delivered; another node may have";
    /// Errors that name no request: frames of unknown type, malformed frames, and requests without a valid id. They are
    /// not sent to agents with pending requests.
    malformed: Counter = "vault_malformed", "Malformed frames";
    session_vaults: Gauge = "vault_session_vaults", "Vault sockets of this node that are registered in session mode";
    sessions: Gauge = "vault_sessions", "Open sessions whose agent is on this node";
    session_messages: Counter = "vault_session_messages", "Messages to and from this node's vaults in session mode";
    /// `accepted`, `withdrawn`, or the reason for the refusal.
    pairs: Family<Reason, Counter> = "vault_pairs",
        "Pairing requests of this node's agents in session mode, by outcome";
    push_sent: Counter = "vault_push_sent", "Push notifications that the push service accepted";
    push_errors: Family<Reason, Counter> = "vault_push_errors", "Errors of the push service, by its own names for them";
}

impl VaultMetrics {
    /// The `total_messages` of the original relay: signed requests, their responses, and messages of session mode.
    #[must_use]
    pub fn total_messages(&self) -> u64 {
        self.accepted.get() + self.answered.get() + self.session_messages.get()
    }

    /// Counts an error that is reported to a client.
    pub fn error(&self, code: &'static str) {
        count(&self.errors, code);
        self.error_count.inc();
    }
}

impl Metrics {
    /// Counts and logs that a rate limit has refused an agent or a vault.
    pub fn limit_vault_rate(&self, limit: &dyn Refusal, address: Option<AddressKey>) {
        self.refuse(&self.vault.rate_limited, limit, address);
        self.vault.rate_limited_count.inc();
    }
}
