//! Tells the senders of blobs what became of them, on whichever node they are connected.
//!
//! Usually a sender is connected only to the node that stores its blobs, and that node can then send receipts without a
//! look-up in the index. The node looks for the sender's other sessions once, when the session begins. Any node that
//! opens a session later finds this node in the index, and reports the new session to it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{Nodes, Remote};
use crate::local_store::Receipt;
use crate::session::{Session, acknowledgment};
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{MailInterest, MailNotice, frame::Body};
use waystation_domain::ids::NodeRun;
use waystation_domain::mailbox::MailboxKey;
use waystation_wire::vauchi::payload::Status;

impl Nodes {
    /// Sends receipts to the senders of blobs, on whichever node they are connected. Each receipt has the sender's own
    /// message id.
    pub fn send_receipts(self: &Arc<Self>, receipts: &[Option<Bytes>], status: Status) {
        for Receipt { routing_id, message_id } in receipts.iter().flatten().filter_map(Receipt::decode) {
            let received = status == Status::ReceivedByRecipient;
            let notice = MailNotice { routing_id, message_id, received };
            let sent = self.send_receipt_here(&notice) + self.send_receipt_to_callers(&notice);
            let mailbox = MailboxKey::blobs(&notice.routing_id);
            self.tell_other_sessions(mailbox, move |this, runs| {
                if sent + this.send_receipt_to(&runs, &notice) == 0 {
                    this.context.metrics.mailbox.receipts_dropped.inc();
                }
            });
        }
    }

    /// Like [`Nodes::tell_subscribers`], but skips the look-up if a local session knows that no other node has a
    /// session of the mailbox.
    fn tell_other_sessions(
        self: &Arc<Self>,
        mailbox: MailboxKey,
        tell: impl FnOnce(&Self, Vec<NodeRun>) + Send + 'static,
    ) {
        let session = self.sessions.of(&mailbox).into_iter().next();
        let Some(session) = session else { return self.tell_subscribers(mailbox, tell) };
        if session.elsewhere.is_known_empty(self.views.load(Ordering::SeqCst)) {
            return tell(self, Vec::new());
        }
        let record = self.begin_look_up(&session);
        self.tell_subscribers(mailbox, move |this, runs| {
            record(&runs);
            tell(this, runs);
        });
    }

    /// Returns the nodes that the index lists as having blobs for a new session. The same look-up finds the other nodes
    /// with sessions of the mailbox, and the new session is reported to them.
    pub(super) async fn look_up_and_report(self: &Arc<Self>, session: &Arc<Session>) -> Vec<NodeRun> {
        let (this, mailbox) = (self.clone(), session.blobs);
        let record = self.begin_look_up(session);
        let report = move |runs: Vec<NodeRun>| {
            record(&runs);
            this.report_session(runs, &mailbox);
        };
        let topics = [Topic::Blobs, Topic::Subscriptions];
        self.context.cluster.index.nodes_with_and_tell(topics, mailbox.into(), report).await
    }

    /// Call this just before looking up the other nodes with sessions of a mailbox. Returns a callback that caches the
    /// result in the session if there are none.
    fn begin_look_up(&self, session: &Session) -> impl FnOnce(&[NodeRun]) + use<> {
        // The function runs under the lock of the index. It must not own the session, whose drop may take that lock.
        let elsewhere = session.elsewhere.clone();
        let version = elsewhere.version(self.views.load(Ordering::SeqCst));
        move |runs| {
            if runs.is_empty() {
                elsewhere.found_none(version);
            }
        }
    }

    /// Tells other nodes with sessions of a mailbox that this node has one too. If the report is lost, the next resync
    /// repeats it.
    pub(super) fn report_session(&self, to: Vec<NodeRun>, mailbox: &MailboxKey) {
        let report = MailInterest { asks: true, ..MailInterest::default() };
        self.announce_to(to.into_iter().map(Remote::Node), mailbox, report);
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
        let send = |session: &Session| session.send_receipt_after_answer(&notice.message_id, receipt.clone());
        let sent = sessions.iter().filter(|session| send(session)).count();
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
