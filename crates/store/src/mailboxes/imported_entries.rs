//! Imports the tombstones and forwarding entries of another store.

use super::Moment;
use super::changes::{delete_message, insert_entry, message};
use super::entries::{ForwardingEntry, Message};
use crate::StoreError;
use crate::backend::Outcome;
use crate::stage::Stage;
use waystation_domain::mailbox::{MailboxKey, MessageKey};

/// Merges entries that have not expired into the store.
pub(super) fn import(
    stage: &mut Stage<'_>,
    entries: &[(MailboxKey, MessageKey, Message)],
    at: Moment,
) -> Result<Outcome<()>, StoreError> {
    for (mailbox, key, offered) in entries {
        let known = message(stage, *mailbox, *key)?;
        let Some(merged) = merge(known.as_ref(), offered, at).filter(|merged| Some(merged) != known.as_ref()) else {
            continue;
        };
        if let Some(known) = &known {
            delete_message(stage, *mailbox, *key, known)?;
        }
        insert_entry(stage, *mailbox, *key, &merged)?;
    }
    Ok(Outcome::Commit(()))
}

/// Returns the entry that replaces `known`, if any. An acknowledgment wins; any other entry yields to a live one.
fn merge(known: Option<&Message>, offered: &Message, at: Moment) -> Option<Message> {
    let expires = offered.expiry().filter(|expires| at.now < *expires)?;
    let Some(known) = known.filter(|known| !known.is_expired(&at)) else { return Some(offered.clone()) };
    if matches!(offered, Message::Forwarded(ForwardingEntry { ack_pending: false, .. })) {
        return None;
    }
    Some(match known {
        Message::Live(_) => Message::Tombstone(expires),
        Message::Tombstone(until) => Message::Tombstone(expires.max(*until)),
        Message::Forwarded(entry) => Message::Forwarded(ForwardingEntry {
            ack_pending: true,
            expires: expires.max(entry.expires),
            ..entry.clone()
        }),
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Mailboxes, MemoryMailboxes, MessageState, NewBlob, Put};
    use waystation_domain::clock::Millis;
    use waystation_domain::mailbox::{BlobId, Quota, SenderKey, Stamp};

    const AT: Moment = Moment { now: Millis(1_000), horizon: Millis(0) };

    #[tokio::test]
    async fn an_imported_entry_yields_to_a_blob_unless_its_message_is_acknowledged() {
        let (store, mailbox) = (MemoryMailboxes::new(), MailboxKey::blobs("m"));
        let messages = ["stored", "absent"].map(|id| MessageKey::of("s", "m", id));
        let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
        let blob = NewBlob {
            mailbox,
            message: messages[0],
            rank: 0,
            from: SenderKey([1; 16]),
            header,
            receipt,
            body,
            lifetime: None,
        };
        assert!(matches!(store.put(blob, Quota::UNLIMITED, AT).await, Ok(Put::Stored(_))));
        let entry = |message, ack_pending, expires| {
            let id = BlobId::new(Stamp::new(1).unwrap(), message);
            (mailbox, ForwardingEntry { expires: Millis(expires), id, ack_pending, destination: "there".into() })
        };
        store.import_forwarding_entries(messages.map(|key| entry(key, false, 2_000)).into(), AT).await.unwrap();
        let states = store.message_states(mailbox, messages.into(), AT).await.unwrap();
        assert!(matches!(states[..], [MessageState::Live(_), MessageState::Forwarded]), "{states:?}");

        let tombstones = messages.map(|message| (mailbox, message, Millis(3_000)));
        for _ in 0..2 {
            store.import_tombstones(tombstones.into(), AT).await.unwrap();
        }
        assert_eq!(store.usage().await.unwrap().blobs, 0);
        assert_eq!(store.tombstones(None, 9, AT).await.unwrap(), tombstones[..1]);
        assert_eq!(store.forwarding_entries(None, None, 9, AT).await.unwrap(), [entry(messages[1], true, 3_000)]);
        let swept = store.sweep(Moment { now: Millis(3_000), ..AT }, 9).await.unwrap();
        assert_eq!(swept.tombstones, 2, "each is counted once");
    }
}
