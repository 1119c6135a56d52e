//! Has the mailbox of a key [bound](crate::recipients) once a blob for it has found room, and before that blob is
//! stored. A binding never expires and counts against no quota, so a refused blob must not leave one.
//!
//! In general, the blob waits for its turn and for the exact counts. If its room is beyond doubt, the binding begins as
//! soon as the blob arrives, so that the members of a new group are bound side by side.

use std::sync::Arc;

use hex::FromHex;
use tokio::sync::oneshot;

use super::Connections;
use super::room::Wanted;
use crate::refusal::BlobRefusal;
use crate::senders::Reservation;
use crate::session::Turn;
use waystation_domain::mailbox::MailboxKey;

/// The key to which a blob is written, while its mailbox is not known to be bound.
pub struct UnboundKey {
    key: [u8; 32],
    /// Tells whether the mailbox was found bound, or has been bound, ahead of the blob's turn.
    early: Option<oneshot::Receiver<Result<bool, BlobRefusal>>>,
    /// Keeps other blobs from counting on the same room until then.
    reservation: Option<Reservation>,
}

impl Connections {
    /// Returns the key that a valid id spells, unless its mailbox is known to be bound.
    pub(super) fn unbound_key(&self, id: &str, mailbox: MailboxKey) -> Option<Box<UnboundKey>> {
        if self.recipients.is_known_as_bound(mailbox) {
            return None;
        }
        Some(Box::new(UnboundKey { key: FromHex::from_hex(id).ok()?, early: None, reservation: None }))
    }

    /// Looks the binding up in the background, and makes it if the blob is sure to have room.
    pub(super) fn bind_early(self: &Arc<Self>, unbound: &mut UnboundKey, wanted: Wanted) {
        let (done, early) = oneshot::channel();
        unbound.early = Some(early);
        unbound.reservation = self.room.reserve(&wanted);
        let ceiling = unbound.reservation.as_ref().map(|reservation| reservation.ceiling);
        let key = unbound.key;
        let this = self.clone();
        self.context.until_stopped(async move {
            // Nobody listens if the blob has been refused for another reason.
            let _ = done.send(this.bind_if_sure(key, &wanted, ceiling).await);
        });
    }

    async fn bind_if_sure(&self, key: [u8; 32], wanted: &Wanted, ceiling: Option<u64>) -> Result<bool, BlobRefusal> {
        if self.recipients.is_bound(key, wanted.mailbox).await? {
            return Ok(true);
        }
        let Some(ceiling) = ceiling else { return Ok(false) };
        if !self.room.is_ample(wanted, ceiling).await {
            return Ok(false);
        }
        self.recipients.bind(key, wanted.mailbox).await.map(|()| true)
    }

    /// Ends when the mailbox is bound, or with the reason to refuse the blob.
    pub(super) async fn bind_in_turn(
        &self,
        unbound: UnboundKey,
        wanted: &Wanted,
        turn: &Turn,
    ) -> Result<(), BlobRefusal> {
        let UnboundKey { key, early, reservation } = unbound;
        if let Some(early) = early
            && early.await.unwrap_or(Ok(false))?
        {
            return Ok(());
        }
        drop(reservation);
        if self.recipients.is_bound(key, wanted.mailbox).await? {
            return Ok(());
        }
        let _share = self.room.hold(wanted, turn).await?;
        self.recipients.bind(key, wanted.mailbox).await
    }
}
