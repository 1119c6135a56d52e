//! Tells a sender whether a blob would fit, so that it need not upload a refused blob again and again to find out.

use std::sync::Arc;

use super::{Connections, Request};
use crate::refusal::BlobRefusal;
use crate::session::{Outcome, Session, Turn};
use waystation_domain::mailbox::{MailboxKey, charge};
use waystation_wire::vauchi::payload::RoomQuery;

impl Connections {
    pub(super) fn room_query(self: &Arc<Self>, request: Request<'_>, query: &RoomQuery<'_>) {
        // A question about a larger blob than the sender could send would reveal how much waits in the mailbox.
        if query.bytes > self.context.limits.max_message_size as u64 {
            return self.refuse(request, BlobRefusal::Size);
        }
        let (mailbox, charge) = (MailboxKey::blobs(&query.recipient_id), charge(query.bytes as usize));
        let (this, session, id) = (self.clone(), request.session.clone(), request.id.to_owned());
        let turn = request.pipeline.next_turn();
        request.run(false, async move {
            let room = Box::pin(this.check_room(&session, mailbox, charge, turn)).await;
            // The question has counted against a rate already, and a large group may have many full mailboxes.
            Outcome { is_charged: false, ..this.outcome_of(&session, &id, room.map(|()| None)) }
        });
    }

    async fn check_room(
        &self,
        session: &Session,
        mailbox: MailboxKey,
        charge: u64,
        turn: Turn,
    ) -> Result<(), BlobRefusal> {
        let origin = session.who.origin();
        let failed = |error| self.context.record_refused("usage", &error);
        let ceiling = self.senders.ceiling_for(session.sender, &origin, charge, &turn).await;
        let used = turn.prepare(self.senders.usage()).await.map_err(failed)?.bytes;
        let ceiling = self.favour_connected(mailbox, ceiling, charge, &turn).await;
        if ceiling == 0 {
            return Err(BlobRefusal::SubjectQuota);
        }
        if self.store.blobs.spare_bytes().is_some_and(|spare| spare < charge) {
            return Err(BlobRefusal::DiskFull);
        }
        if used + charge > ceiling {
            return Err(BlobRefusal::StoreFull);
        }
        let address = origin.subject.is_none().then_some(origin.address);
        let exceeded = self.shares.exceeded(address, mailbox, session.sender, charge).await.map_err(failed)?;
        exceeded.map_or(Ok(()), |full| Err(full.into()))
    }
}
