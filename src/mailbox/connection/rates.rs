//! Rate limits for the messages of clients.

use std::num::NonZeroU32;
use std::sync::Arc;

use crate::config::Config;
use crate::mailbox::context::Context;
use crate::mailbox::refusal::RateRefusal;
use crate::mailbox::session::Session;
use crate::observe::metrics::Metrics;
use crate::security::address::AddressKey;
use crate::security::limiter::{AddressLimiter, DigestKey, KeyedLimiter, RateLimited};
use crate::security::subject::Subject;
use crate::wire::vauchi::extensions::Failure;
use crate::wire::vauchi::payload::ClientPayload;

/// Rate limiters of all clients of this node.
pub struct Rates {
    messages: KeyedLimiter<DigestKey>,
    recovery: KeyedLimiter<DigestKey>,
    addresses: AddressLimiter,
    metrics: Arc<Metrics>,
}

impl Rates {
    pub fn new(context: &Context) -> Self {
        // Clients beyond `tracked_addresses` share one limiter.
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

    /// Takes the permits that a payload needs.
    pub fn check(&self, session: &Session, payload: &ClientPayload<'_>) -> Result<(), Failure> {
        let Session { bucket, recovery_bucket, address, .. } = *session;
        let subject = session.who.subject.as_ref();
        match payload {
            // Acknowledgments free storage. Those that query all nodes or leave a tombstone have limits of their own.
            ClientPayload::Acknowledgment(_) | ClientPayload::DeviceSyncAck(_) => Ok(()),
            // A client must stay connected while it waits for its rate. The limit of its connection bounds its pings.
            ClientPayload::Ping(_) if session.wants_answers() => Ok(()),
            // Its handler takes the permits, once it has checked the recipients.
            ClientPayload::MulticastUpdate(_) => Ok(()),
            ClientPayload::RecoveryProofStore(_) | ClientPayload::RecoveryProofQuery(_) => {
                self.check_message(bucket, address, subject)?;
                self.recovery.check(recovery_bucket).map_err(|wait| self.refuse(RateRefusal::Recovery, address, wait))
            }
            _ => self.check_message(bucket, address, subject),
        }
    }

    /// Takes a permit from the limit of a client, and one from that of its token's subject, or else of its address.
    pub fn check_message(
        &self,
        client: DigestKey,
        address: AddressKey,
        subject: Option<&Subject>,
    ) -> Result<(), Failure> {
        self.messages.check(client).map_err(|wait| self.refuse(RateRefusal::Client, address, wait))?;
        self.check_sender(address, subject, NonZeroU32::MIN).map(drop)
    }

    /// Takes one permit from the client, and one for each copy from its subject or address. It takes all or none, because
    /// the refused copies would have to be uploaded again. Returns their number, which is lower only if the rate is.
    pub fn check_multicast(&self, session: &Session, copies: NonZeroU32) -> Result<NonZeroU32, Failure> {
        self.messages.check(session.bucket).map_err(|wait| self.refuse(RateRefusal::Client, session.address, wait))?;
        self.check_sender(session.address, session.who.subject.as_ref(), copies)
    }

    /// Takes the permit for a copy beyond those of [`Self::check_multicast`].
    pub fn check_copy(&self, session: &Session) -> Result<(), Failure> {
        self.check_sender(session.address, session.who.subject.as_ref(), NonZeroU32::MIN).map(drop)
    }

    fn check_sender(
        &self,
        address: AddressKey,
        subject: Option<&Subject>,
        blobs: NonZeroU32,
    ) -> Result<NonZeroU32, Failure> {
        let (taken, why) = match subject {
            Some(subject) => (subject.charge_messages(blobs), RateRefusal::Subject),
            None => (self.addresses.check_up_to(address, blobs), RateRefusal::Address),
        };
        taken.map_err(|wait| self.refuse(why, address, wait))
    }

    fn refuse(&self, why: RateRefusal, address: AddressKey, wait: RateLimited) -> Failure {
        self.metrics.mailbox.rate_limited.inc();
        self.metrics.refuse(&self.metrics.mailbox.limited, &why, Some(address));
        Failure::rate_limited(wait.retry_after)
    }
}
