//! Keeps a client that got a name by mistake from reading or deleting the blobs of the name's rightful owner.
//!
//! During a partition, a node may give a client access to a name that is bound to another key elsewhere. So a purge, an
//! acknowledgment or a request for a page carries its *author*: the name under which the client had access, and the key
//! that the client has proven, if any. Each store compares the author with its own key bindings. If the author would
//! have no access at a store, the request is *void* there: the store ignores a deletion, and refuses a page.

use bytes::Bytes;

use super::context::Context;
use super::session::{MailboxKind, Session};
use waystation_cluster::proto::MailAuthor;
use waystation_domain::principal::Principal;
use waystation_store::StoreError;

/// Whether a mailbox is named by a client id that the session has proven. No other key can own that id.
pub fn is_beyond_doubt(session: &Session, kind: MailboxKind) -> bool {
    session.who.key.is_some() && (kind == MailboxKind::Devices || !session.who.has_token())
}

/// Returns the author of a session's requests about one of its mailboxes, unless they can never be void.
pub fn of(session: &Session, kind: MailboxKind) -> Option<MailAuthor> {
    if is_beyond_doubt(session, kind) {
        return None;
    }
    let (who, of_devices) = (&session.who, kind == MailboxKind::Devices);
    let name = if of_devices { &who.client_id } else { &who.routing_id };
    let key = who.key.map(|key| Bytes::copy_from_slice(&key.0)).unwrap_or_default();
    Some(MailAuthor { name: name.clone(), key, of_devices })
}

/// Returns the two key bindings that decide whether an author has access: its name as a client id, and as a routing
/// token.
pub fn names(author: &MailAuthor) -> [Principal; 2] {
    [Principal::mailbox_client(&author.name), Principal::mailbox_token(&author.name)]
}

/// Whether this node's store binds the author's name to another key. A request without an author is never void.
pub async fn is_void(context: &Context, author: Option<&MailAuthor>) -> Result<bool, StoreError> {
    let Some(author) = author else { return Ok(false) };
    is_void_by(author, |name| async move { context.cluster.claims.key_here(&name).await }).await
}

/// Like [`is_void`], for any store. `key_of` returns the key to which that store binds a name.
pub async fn is_void_by<E, F: Future<Output = Result<Option<Bytes>, E>>>(
    author: &MailAuthor,
    key_of: impl Fn(Principal) -> F,
) -> Result<bool, E> {
    // A client id takes precedence over a routing token. A client that has proven the id is never recorded as an
    // author, so if the id is bound at all, it is bound to somebody else.
    if key_of(Principal::mailbox_client(&author.name)).await?.is_some() {
        return Ok(true);
    }
    if author.of_devices {
        return Ok(false);
    }
    Ok(key_of(Principal::mailbox_token(&author.name)).await?.is_some_and(|key| key != author.key))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;
    use crate::session::tests::session;

    /// Whether a session's deletions are void at a store whose only key binding is that of `bound` to `key`.
    async fn spares(session: &Session, kind: MailboxKind, bound: Principal, key: u8) -> bool {
        let Some(author) = of(session, kind) else { return false };
        let key_of = |name| ready(Ok::<_, ()>((name == bound).then(|| vec![key; 32].into())));
        is_void_by(&author, key_of).await.unwrap()
    }

    #[tokio::test]
    async fn a_deletion_is_void_where_its_author_would_have_no_access() {
        use MailboxKind::{Blobs, Devices};
        let (id, token) = (Principal::mailbox_client, Principal::mailbox_token);
        let (unproven, proven) = (session(1, None, None), session(1, None, Some(1)));
        assert!(spares(&unproven, Blobs, id("client"), 1).await && spares(&unproven, Devices, id("client"), 1).await);
        assert!(spares(&unproven, Blobs, token("client"), 1).await);
        assert!(!spares(&unproven, Devices, token("client"), 1).await && !spares(&unproven, Blobs, id("x"), 1).await);
        assert!(!spares(&proven, Blobs, token("client"), 2).await);
        let with_token = session(1, Some("t"), Some(1));
        assert!(!spares(&with_token, Blobs, token("t"), 1).await && spares(&with_token, Blobs, token("t"), 2).await);
        assert!(spares(&with_token, Blobs, id("t"), 1).await && !spares(&with_token, Devices, id("client"), 1).await);
    }
}
