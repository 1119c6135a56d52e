//! Rate limits for the messages of clients.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use super::recovery::HASHES_PER_REQUEST;
use crate::context::Context;
use crate::refusal::RateRefusal;
use crate::session::Session;
use waystation_config::Config;
use waystation_domain::address::AddressKey;
use waystation_observe::metrics::Metrics;
use waystation_security::limiter::{AddressLimiter, DigestKey, KeyedLimiter, RateLimited};
use waystation_security::subject::Subject;
use waystation_wire::vauchi::extensions::Failure;
use waystation_wire::vauchi::payload::ClientPayload;

/// The size from which a chunk of an attachment counts against no rate.
const FREE_CHUNK_BYTES: usize = 16 << 10;

/// A request that is over a rate limit.
pub struct Limited {
    pub why: RateRefusal,
    pub retry_after: Duration,
}

impl From<Limited> for Failure {
    fn from(limited: Limited) -> Self {
        Self::rate_limited(limited.retry_after)
    }
}

/// Rate limiters of all clients of this node.
pub struct Rates {
    messages: KeyedLimiter<DigestKey>,
    recovery: KeyedLimiter<DigestKey>,
    addresses: AddressLimiter,
    metrics: Arc<Metrics>,
}

impl Rates {
    pub fn new(context: &Context) -> Self {
        let tracked = context.limits.tracked_addresses;
        let config = &context.config;
        Self {
            messages: KeyedLimiter::per_minute(config.rate, tracked),
            recovery: KeyedLimiter::per_minute(config.recovery_rate, tracked),
            // An address may send at least as much as one client: a lower limit would override that of the client.
            addresses: AddressLimiter::per_minute(context.limits.address_rate.max(config.rate), tracked),
            metrics: context.metrics.clone(),
        }
    }

    pub fn reconfigure(&self, config: &Config) {
        self.messages.set_rate(config.mailbox.rate);
        self.recovery.set_rate(config.mailbox.recovery_rate);
        self.addresses.set_rate(config.limits.address_rate.max(config.mailbox.rate));
    }

    /// Charges a message to the rate limits that apply to its type.
    pub fn check(&self, session: &Session, payload: &ClientPayload<'_>) -> Result<(), Limited> {
        let Session { bucket, recovery_bucket, address, .. } = *session;
        let subject = session.who.subject.as_ref();
        let check_recovery = |requests| {
            self.check_message(bucket, address, subject)?;
            let taken =
                self.recovery.check_up_to(recovery_bucket, NonZeroU32::new(requests).unwrap_or(NonZeroU32::MIN));
            taken.map(drop).map_err(|wait| self.refuse(RateRefusal::Recovery, address, wait))
        };
        match payload {
            // Acknowledgments are exempt because they free storage. Separate limits apply to those that query all nodes
            // or leave a tombstone.
            ClientPayload::Acknowledgment(_) | ClientPayload::DeviceSyncAck(_) => Ok(()),
            // Pings are exempt so that a rate-limited client can keep its connection alive. The connection's frame
            // limit still applies.
            ClientPayload::Ping(_) if session.wants_answers() => Ok(()),
            // A multicast is charged by its handler, after the recipients have been checked.
            ClientPayload::MulticastUpdate(_) => Ok(()),
            // A file must not use up the rate that its sender needs for messages. The quotas limit its bytes instead.
            ClientPayload::AttachmentStore(chunk) if chunk.ciphertext.len() >= FREE_CHUNK_BYTES => Ok(()),
            ClientPayload::AttachmentFetch(_) => Ok(()),
            ClientPayload::AttachmentStore(_)
            | ClientPayload::AttachmentFinish(_)
            | ClientPayload::AttachmentRelease(_)
            | ClientPayload::CatchUp(_)
            | ClientPayload::RoomQuery(_) => self.check_copy(session),
            ClientPayload::RecoveryProofStore(_) => check_recovery(1),
            ClientPayload::RecoveryProofQuery(query) => {
                check_recovery(query.key_hashes.len().div_ceil(HASHES_PER_REQUEST) as u32)
            }
            _ => self.check_message(bucket, address, subject),
        }
    }

    /// Charges one message to the client's rate limit, and to that of its token's subject or, without a token, its
    /// address.
    pub fn check_message(
        &self,
        client: DigestKey,
        address: AddressKey,
        subject: Option<&Subject>,
    ) -> Result<(), Limited> {
        self.check_client(client, address, subject)?;
        self.check_sender(address, subject, NonZeroU32::MIN).map(drop)
    }

    /// Charges a multicast: one message to the client, and one for each copy to its subject or address. The copies are
    /// charged all together or not at all, because refused copies would have to be uploaded again. Returns the number
    /// of copies charged, which is less than `copies` only if the whole rate limit is smaller than that.
    pub fn check_multicast(&self, session: &Session, copies: NonZeroU32) -> Result<NonZeroU32, Limited> {
        self.check_client(session.bucket, session.address, session.who.subject.as_ref())?;
        self.check_sender(session.address, session.who.subject.as_ref(), copies)
    }

    /// Charges one request to the subject or the address alone, like a copy in a multicast.
    pub fn check_copy(&self, session: &Session) -> Result<(), Limited> {
        self.check_sender(session.address, session.who.subject.as_ref(), NonZeroU32::MIN).map(drop)
    }

    /// A token's own rate replaces this limit too, or a backend with one key could not use that rate.
    fn check_client(&self, client: DigestKey, address: AddressKey, subject: Option<&Subject>) -> Result<(), Limited> {
        if subject.and_then(Subject::message_rate).is_some() {
            return Ok(());
        }
        self.messages.check(client).map_err(|wait| self.refuse(RateRefusal::Client, address, wait))
    }

    fn check_sender(
        &self,
        address: AddressKey,
        subject: Option<&Subject>,
        blobs: NonZeroU32,
    ) -> Result<NonZeroU32, Limited> {
        let (taken, why) = match subject {
            Some(subject) => (subject.charge_messages(blobs), RateRefusal::Subject),
            None => (self.addresses.check_up_to(address, blobs), RateRefusal::Address),
        };
        taken.map_err(|wait| self.refuse(why, address, wait))
    }

    fn refuse(&self, why: RateRefusal, address: AddressKey, wait: RateLimited) -> Limited {
        self.metrics.mailbox.rate_limited.inc();
        self.metrics.refuse(&self.metrics.mailbox.limited, &why, Some(address));
        Limited { why, retry_after: wait.retry_after }
    }
}
