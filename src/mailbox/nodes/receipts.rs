//! Tells the senders of blobs what became of them, on whichever node they are connected.

use std::sync::Arc;

use bytes::Bytes;

use super::Nodes;
use crate::cluster::proto::{MailNotice, frame::Body};
use crate::domain::ids::NodeRun;
use crate::domain::mailbox::MailboxKey;
use crate::mailbox::local_store::Receipt;
use crate::mailbox::session::acknowledgment;
use crate::wire::vauchi::payload::Status;

impl Nodes {
    /// Sends receipts to the senders of blobs, on whichever node they are connected. Each receipt has the sender's own
    /// message id.
    pub fn send_receipts(self: &Arc<Self>, receipts: &[Option<Bytes>], status: Status) {
        for Receipt { routing_id, message_id } in receipts.iter().flatten().filter_map(Receipt::decode) {
            let received = status == Status::ReceivedByRecipient;
            let notice = MailNotice { routing_id, message_id, received };
            let mut sent = self.send_receipt_here(&notice) + self.send_receipt_to_callers(&notice);
            let mailbox = MailboxKey::blobs(&notice.routing_id);
            sent += self.send_receipt_to(&self.subscriptions.of(&mailbox), &notice);
            self.tell_subscribers(mailbox, move |this, runs| {
                if sent + this.send_receipt_to(&runs, &notice) == 0 {
                    this.context.metrics.mailbox.receipts_dropped.inc();
                }
            });
        }
    }

    /// Returns how many of the nodes' links have taken the receipt.
    fn send_receipt_to(&self, runs: &[NodeRun], notice: &MailNotice) -> usize {
        runs.iter().filter(|run| self.context.cluster.links.send(run, Body::MailNotice(notice.clone())).is_ok()).count()
    }

    /// Sends a receipt to the sessions that the sender has on this node, and returns how many got it. Sessions under
    /// the same name without access to its mailbox get none.
    pub fn send_receipt_here(&self, notice: &MailNotice) -> usize {
        let sessions = self.sessions.of(&MailboxKey::blobs(&notice.routing_id));
        if sessions.is_empty() {
            return 0;
        }
        let status = if notice.received { Status::ReceivedByRecipient } else { Status::Delivered };
        let receipt = acknowledgment(&notice.message_id, status);
        let sent = sessions.iter().filter(|session| session.send_receipt(receipt.clone())).count();
        self.context.metrics.mailbox.sent.inc_by(sent as u64);
        sent
    }

    /// Forwards a receipt to the callers where the sender has sessions. Returns how many those are.
    pub fn send_receipt_to_callers(&self, notice: &MailNotice) -> usize {
        let Some(federation) = self.context.federation() else { return 0 };
        let store = &self.context.cluster.store;
        let callers = self.callers.of(&MailboxKey::blobs(&notice.routing_id));
        callers.iter().filter(|to| federation.notify(**to, store, Body::MailNotice(notice.clone())).is_ok()).count()
    }
}
