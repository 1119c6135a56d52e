//! Makes sure that a federated cluster gives a session's mailbox to no other key, before the session gets its blobs.
//!
//! A handshake goes by the key bindings of this cluster alone. The other one may have a binding that is still on its
//! way, or one that is [in conflict](crate::cluster::copies).

use super::Nodes;
use crate::mailbox::session::{Holder, Location, MailboxKind, Session};
use crate::mailbox::{ClusterName, author};

impl Nodes {
    /// Whether a session may get the blobs of a holder. Only a distant one has a say in that.
    pub async fn has_consent_of(&self, session: &Session, kind: MailboxKind, holder: Holder) -> bool {
        let location = session.delivery.lock().location(holder);
        match location {
            Some(Location::Federated(cluster, _)) => self.has_consent(session, kind, &cluster).await,
            Some(Location::Store(_)) | None => true,
        }
    }

    /// Asks a cluster, unless it has consented before. A refusal is not remembered, because its binding may yet yield.
    pub(super) async fn has_consent(&self, session: &Session, kind: MailboxKind, cluster: &ClusterName) -> bool {
        let Some(reader) = session.mailbox(kind).and_then(|_| author::of(session, kind)) else { return true };
        // Whether a client without a proof may read at all has been agreed with clusters of older releases.
        if session.who.key.is_none()
            && self.context.federation().and_then(|client| client.takes_copies(cluster)) == Some(false)
        {
            return true;
        }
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
        session.consent_of(cluster, kind).get_or_try_init(ask).await.is_ok()
    }
}
