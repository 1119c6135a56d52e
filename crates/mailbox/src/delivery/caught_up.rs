//! Sends `CaughtUp`, which tells a client with the extension `answers` that its backlog has been delivered.
//!
//! The backlog is the blobs that were waiting when the session began. If a store could not be read, or a blob could not
//! be sent, the message also reports a *gap*: the reason why part of the backlog may be missing.
//!
//! With `CatchUp`, a client asks for the same about all blobs that have been stored until now. It needs that before it
//! destroys a message for lack of another, which may be at a store that has since gone out of reach, or has returned.

use std::sync::Arc;

use futures::FutureExt;
use tokio::sync::oneshot;

use super::{Delivery, WINDOW_BYTES};
use crate::session::{MailboxKind, Session, frame};
use waystation_cluster::proto::{MailHint, MailHinted};
use waystation_wire::vauchi::extensions::Reason;
use waystation_wire::vauchi::outgoing::RelayPayload;

impl Delivery {
    /// Searches all stores again, delivers what the session has not had yet, and then sends another `CaughtUp`.
    pub fn catch_up(self: &Arc<Self>, session: &Arc<Session>) {
        {
            let mut state = session.delivery.lock();
            state.backlog.restart();
            // The announcement of a node that shares this store may have been lost.
            state.add_holder(None, MailboxKind::Blobs);
            state.add_holder(None, MailboxKind::Devices);
        }
        self.wake(session);
    }

    /// Finds the stores that hold the backlog of a session, and returns the hints for its offloaded blobs. It waits
    /// for this cluster's stores. If an offload has concerned the mailbox, it also waits for all federated clusters,
    /// because any may have the oldest blobs. Otherwise these are searched in the background, like the stores that the
    /// index does not list.
    pub(super) async fn find_backlog(self: &Arc<Self>, session: &Arc<Session>) -> Vec<MailHint> {
        let ((searching, searched), (tell_asked, asked)) = (oneshot::channel::<()>(), oneshot::channel::<Vec<_>>());
        let cluster = &self.context.cluster;
        // Check for missing stores before the search, because a store that comes back during the search is not asked.
        let saw_all = session.wants_answers() && cluster.roll.now().is_complete();
        let seeks_unlisted = saw_all && !session.who.send_only && !self.nodes.other_stores().is_empty();
        if seeks_unlisted || cluster.federation.is_federated() {
            // Search in the background, so that the blobs of healthy stores are not delayed by slow ones.
            let (this, session) = (self.clone(), session.clone());
            self.context.until_stopped(async move {
                let near = async {
                    if seeks_unlisted {
                        this.nodes.find_unlisted_holders(&session, &asked.await.unwrap_or_default()).await;
                    }
                    saw_all && this.context.cluster.roll.now().is_complete()
                };
                let far = this.nodes.find_federated_holders(&session).inspect(|_| drop(searching));
                let (near, far) = tokio::join!(near, far);
                end_search(&session, near && far);
                this.wake(&session);
            });
        } else {
            drop(searching);
            end_search(session, saw_all);
        }
        // It is safe to have marked the search as ended above, because no delivery pass begins before this function
        // returns.
        let find = async { drop(tell_asked.send(self.nodes.find_holders(session).await)) };
        let ((), MailHinted { hints, clusters }) = tokio::join!(find, self.find_hints(session));
        if !clusters.is_empty() {
            // The search of a cluster that is down ends too.
            drop(searched.await);
        }
        hints
    }

    /// Sends `CaughtUp` if the delivery pass that has just ended was the first to read all holders.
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

    /// Returns the reason why part of the session's backlog may be missing, or `None` if it was delivered completely.
    fn gap(&self, session: &Session) -> Option<Reason> {
        let is_denied = |kind| session.mailbox(kind).is_some() && session.is_denied(kind);
        if is_denied(MailboxKind::Blobs) || is_denied(MailboxKind::Devices) {
            return Some(Reason::NotOwner);
        }
        let sees_all = self.context.cluster.roll.now().is_complete();
        let state = session.delivery.lock();
        if sees_all && !state.has_failed_holder() { state.backlog.gap() } else { Some(Reason::Unavailable) }
    }
}

fn end_search(session: &Session, is_complete: bool) {
    let backlog = &mut session.delivery.lock().backlog;
    backlog.end_search();
    backlog.is_unavailable |= !is_complete;
}
