//! Tells a client with the extension `answers` when its backlog is delivered, and whether a part of it may be missing.

use std::sync::Arc;

use super::{Delivery, WINDOW_BYTES};
use crate::mailbox::session::{MailboxKind, Session, frame};
use crate::wire::vauchi::extensions::Reason;
use crate::wire::vauchi::outgoing::RelayPayload;

impl Delivery {
    /// Finds the stores that hold the backlog of a new session. On return, those of this cluster are known.
    pub(super) async fn find_backlog(self: &Arc<Self>, session: &Arc<Session>) {
        // A store that returns during the search has not been asked.
        let sees_all = session.wants_answers() && self.nodes.sees_all_stores();
        if self.context.cluster.federation.is_federated() {
            // The blobs of this cluster do not wait for the answers of distant ones.
            let (this, session) = (self.clone(), session.clone());
            self.context.until_stopped(async move {
                let all_answered = this.nodes.find_federated_holders(&session).await;
                end_search(&session, sees_all && all_answered);
                this.wake(&session);
            });
        } else {
            end_search(session, sees_all);
        }
        // No pass begins before this returns, so the search may count as ended already.
        self.nodes.find_holders(session).await;
    }

    /// Sends `CaughtUp` if the pass that has just ended was the one through the backlog.
    pub(super) async fn report_backlog(&self, session: &Session) {
        if !session.wants_answers() || !session.delivery.lock().backlog.end_pass() {
            return;
        }
        let report = frame(RelayPayload::CaughtUp { gap: self.gap(session) });
        session.channel.outbox.wait_for_room(report.len(), WINDOW_BYTES).await;
        if session.send(report) {
            self.context.metrics.mailbox.sent.inc();
        }
    }

    fn gap(&self, session: &Session) -> Option<Reason> {
        let is_denied = |kind| session.mailbox(kind).is_some() && session.is_denied(kind);
        if is_denied(MailboxKind::Blobs) || is_denied(MailboxKind::Devices) {
            return Some(Reason::NotOwner);
        }
        let sees_all = self.nodes.sees_all_stores();
        let state = session.delivery.lock();
        if sees_all && !state.has_failed_holder() { state.backlog.gap() } else { Some(Reason::Unavailable) }
    }
}

fn end_search(session: &Session, is_complete: bool) {
    let backlog = &mut session.delivery.lock().backlog;
    backlog.found();
    if !is_complete {
        backlog.add_gap(Reason::Unavailable);
    }
}
