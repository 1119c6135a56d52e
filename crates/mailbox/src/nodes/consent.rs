//! Asks a federated cluster for its *consent* before a session receives blobs from it. A cluster consents if it does
//! not bind the session's mailbox to another key.
//!
//! The handshake checks only this cluster's key bindings. The other cluster may have a binding that has not been copied
//! here yet, or one that is [in conflict](waystation_cluster::copies) with ours. Its blobs would then be meant for another
//! key.

use super::Nodes;
use crate::session::{Holder, Location, MailboxKind, Session};
use crate::{ClusterName, author};

impl Nodes {
    /// Whether a session may receive a holder's blobs. This is always true for holders in this cluster.
    pub async fn has_consent_of(&self, session: &Session, kind: MailboxKind, holder: Holder) -> bool {
        let location = session.delivery.lock().location(holder);
        match location {
            Some(Location::Federated(cluster, _)) => self.has_consent(session, kind, &cluster).await,
            Some(Location::Store(_)) | None => true,
        }
    }

    /// Asks a federated cluster for its consent, and caches a positive answer in the session. A refusal is not cached,
    /// because the other cluster's binding may still be replaced by ours.
    pub(super) async fn has_consent(&self, session: &Session, kind: MailboxKind, cluster: &ClusterName) -> bool {
        let Some(reader) = session.mailbox(kind).and_then(|_| author::of(session, kind)) else { return true };
        let ask = || async {
            let names = author::names(&reader);
            let keys = self.context.cluster.federation.owners_at(cluster, &names).await.map_err(drop)?;
            let key_of = |name| {
                std::future::ready(
                    names.iter().zip(&keys).find(|(asked, _)| **asked == name).map(|(_, key)| key.clone()).ok_or(()),
                )
            };
            if author::is_void_by(&reader, key_of).await? { Err(()) } else { Ok(()) }
        };
        session.consent_of(cluster, self.pending.link_to(cluster), kind).get_or_try_init(ask).await.is_ok()
    }
}
