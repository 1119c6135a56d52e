//! Access of a session to its mailboxes, and the receipts that wait until it is decided.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OnceCell;

use super::{MailboxKind, Session};
use crate::ClusterName;
use crate::refusal::BlobRefusal;
use waystation_runtime::outbox::Timing;

/// Maximum number of receipts that are queued until the session's access is decided.
const MAX_RECEIPTS: usize = 64;

/// Access of a session to one of its mailboxes. With access it may read, acknowledge and purge; without, it may only
/// send.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Access {
    /// The first check runs.
    #[default]
    Pending,
    Granted,
    /// Another key owns the name. This is final.
    Denied,
    /// No owner of the name could be determined. The session may not read until a later check grants it access.
    Unknown,
}

/// A flag that is set once a federated cluster has confirmed that it does not bind the mailbox to another key.
type Consent = Arc<OnceCell<()>>;

#[derive(Default)]
pub struct AccessState {
    blobs: Access,
    devices: Access,
    /// Receipts for the session's own messages, queued until its access is decided.
    receipts: Vec<Bytes>,
    /// The consents of each cluster, with the number of the link over which they are asked.
    consents: Vec<(ClusterName, u64, [Consent; 2])>,
}

impl AccessState {
    fn to(&mut self, kind: MailboxKind) -> &mut Access {
        match kind {
            MailboxKind::Blobs => &mut self.blobs,
            MailboxKind::Devices => &mut self.devices,
        }
    }
}

impl Session {
    /// Grants access, unless it was denied before. Returns true if access was unknown: then no delivery waits for this
    /// decision, and the caller must start one.
    pub fn grant(&self, kind: MailboxKind) -> bool {
        // The lock delays new receipts until the queued ones are sent, which keeps their order.
        let mut state = self.access.lock();
        let access = state.to(kind);
        let before = *access;
        if before != Access::Denied {
            *access = Access::Granted;
        }
        self.decided.notify_waiters();
        if state.blobs == Access::Granted {
            for receipt in std::mem::take(&mut state.receipts) {
                self.send_if_room(receipt);
            }
        }
        before == Access::Unknown
    }

    /// Marks access as unknown, because no owner of the name could be determined. Returns true if access was still
    /// pending.
    pub fn mark_unknown(&self, kind: MailboxKind) -> bool {
        let mut state = self.access.lock();
        let access = state.to(kind);
        let was_pending = *access == Access::Pending;
        if was_pending {
            *access = Access::Unknown;
        }
        self.decided.notify_waiters();
        was_pending
    }

    /// Denies access for good. False if it was denied before.
    pub fn deny(&self, kind: MailboxKind) -> bool {
        let before = std::mem::replace(self.access.lock().to(kind), Access::Denied);
        self.decided.notify_waiters();
        before != Access::Denied
    }

    /// Sends the session a receipt for a message of its own, or queues it until access is decided. False if the receipt
    /// is dropped.
    pub(super) fn send_receipt(&self, receipt: Bytes) -> bool {
        let mut state = self.access.lock();
        match state.blobs {
            Access::Granted => self.send_if_room(receipt),
            Access::Denied => false,
            Access::Pending | Access::Unknown => {
                let has_room = state.receipts.len() < MAX_RECEIPTS;
                if has_room {
                    state.receipts.push(receipt);
                }
                has_room
            }
        }
    }

    /// Sends a receipt only if the outbox has room: the client did not request it, so it must not overflow the outbox
    /// of a slow reader, which would close the connection.
    fn send_if_room(&self, receipt: Bytes) -> bool {
        self.touch();
        self.channel.outbox.has_room(receipt.len()) && self.channel.send_with(receipt, Timing::AfterThrottle)
    }

    /// Returns a cluster's consent over this link. One from an earlier link does not count, because the cluster may
    /// have bound the session's names since.
    pub fn consent_of(&self, cluster: &ClusterName, link: u64, kind: MailboxKind) -> Consent {
        let consents = &mut self.access.lock().consents;
        consents.retain(|(asked, over, _)| asked != cluster || *over == link);
        let at = consents.iter().position(|(asked, ..)| asked == cluster).unwrap_or_else(|| {
            consents.push((cluster.clone(), link, Default::default()));
            consents.len() - 1
        });
        consents[at].2[kind as usize].clone()
    }

    pub fn is_decided(&self) -> bool {
        let state = self.access.lock();
        [state.blobs, state.devices].iter().all(|access| matches!(access, Access::Granted | Access::Denied))
    }

    /// Waits until the first check of access is over, then returns whether access is granted.
    pub async fn may_read(&self, kind: MailboxKind) -> bool {
        loop {
            // This precedes the check, so that no decision is missed.
            let decided = self.decided.notified();
            let access = *self.access.lock().to(kind);
            if access != Access::Pending {
                return access == Access::Granted;
            }
            decided.await;
        }
    }

    /// Like [`Session::may_read`], with the reason for which a request that needs access is refused.
    pub async fn require_access(&self, kind: MailboxKind) -> Result<(), BlobRefusal> {
        match self.may_read(kind).await {
            true => Ok(()),
            false if self.is_denied(kind) => Err(BlobRefusal::Unproven),
            false => Err(BlobRefusal::AccessUnknown),
        }
    }

    /// Whether access has been refused for good, usually because another key owns the name. If access is neither
    /// granted nor denied, it has not been decided yet.
    pub fn is_denied(&self, kind: MailboxKind) -> bool {
        *self.access.lock().to(kind) == Access::Denied
    }

    pub fn may_read_now(&self, kind: MailboxKind) -> bool {
        *self.access.lock().to(kind) == Access::Granted
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::session;
    use super::*;

    #[tokio::test]
    async fn receipts_wait_in_order_until_access_is_granted() {
        let (granted, denied) = (session(1, None, None), session(1, None, None));
        for session in [&granted, &denied] {
            assert!(session.send_receipt("1".into()) && session.send_receipt("2".into()));
            assert!(session.channel.outbox.queued_bytes() == 0);
        }
        granted.grant(MailboxKind::Blobs);
        denied.deny(MailboxKind::Blobs);
        assert!(granted.channel.outbox.queued_bytes() > 0 && granted.send_receipt("3".into()));
        assert!(denied.channel.outbox.queued_bytes() == 0 && !denied.send_receipt("3".into()));
        let full = session(1, None, None);
        assert_eq!((0..100).filter(|_| full.send_receipt("x".into())).count(), MAX_RECEIPTS);
    }

    #[tokio::test]
    async fn denied_access_is_not_granted_again() {
        let session = session(1, None, None);
        assert!(session.deny(MailboxKind::Blobs));
        session.grant(MailboxKind::Blobs);
        session.grant(MailboxKind::Devices);
        assert!(!session.may_read(MailboxKind::Blobs).await && session.may_read(MailboxKind::Devices).await);
        assert!(session.deny(MailboxKind::Devices) && !session.deny(MailboxKind::Devices));
        assert!(!session.may_read_now(MailboxKind::Devices));
    }

    #[tokio::test]
    async fn unknown_access_is_none_until_it_is_granted_and_keeps_receipts() {
        let (free, owned) = (session(1, None, None), session(1, None, None));
        for session in [&free, &owned] {
            assert!(session.mark_unknown(MailboxKind::Blobs) && !session.mark_unknown(MailboxKind::Blobs));
            assert!(!session.may_read(MailboxKind::Blobs).await && session.send_receipt("1".into()));
        }
        assert!(
            owned.deny(MailboxKind::Blobs)
                && !owned.mark_unknown(MailboxKind::Blobs)
                && !owned.grant(MailboxKind::Blobs)
        );
        assert!(!owned.may_read_now(MailboxKind::Blobs) && owned.channel.outbox.queued_bytes() == 0);
        assert!(free.grant(MailboxKind::Blobs) && !free.grant(MailboxKind::Blobs) && !free.grant(MailboxKind::Devices));
        assert!(free.may_read(MailboxKind::Blobs).await && free.channel.outbox.queued_bytes() > 0);
        assert!(!free.mark_unknown(MailboxKind::Blobs) && free.may_read_now(MailboxKind::Blobs));
        assert!(free.is_decided() && !owned.is_decided());
    }
}
