//! Rate limits for the messages of clients.

use crate::mailbox::context::Context;
use crate::mailbox::refusal::RateRefusal;
use crate::mailbox::session::Session;
use crate::security::limiter::{AddressLimiter, DigestKey, KeyedLimiter};
use crate::wire::vauchi::payload::ClientPayload;

/// Rate limiters of all clients of this node.
pub struct Rates {
    messages: KeyedLimiter<DigestKey>,
    recovery: KeyedLimiter<DigestKey>,
    addresses: AddressLimiter,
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
        }
    }

    /// Takes permits from the limits of the client and of its address.
    pub fn check(&self, session: &Session, payload: &ClientPayload<'_>) -> Result<(), RateRefusal> {
        // Acknowledgments free storage. Those that query all nodes or leave a tombstone have limits of their own.
        if matches!(payload, ClientPayload::Acknowledgment(_) | ClientPayload::DeviceSyncAck(_)) {
            return Ok(());
        }
        self.messages.check(session.bucket).map_err(|_| RateRefusal::Client)?;
        self.addresses.check(session.address).map_err(|_| RateRefusal::Address)?;
        if matches!(payload, ClientPayload::RecoveryProofStore(_) | ClientPayload::RecoveryProofQuery(_)) {
            self.recovery.check(session.recovery_bucket).map_err(|_| RateRefusal::Recovery)?;
        }
        Ok(())
    }
}
