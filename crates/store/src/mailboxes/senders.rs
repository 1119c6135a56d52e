//! Reads how much each sender has stored, and which blobs. Fair sharing and the operator's commands for senders use
//! this. The lists are paginated, so that no call scans the whole store.

use bytes::Bytes;

use super::entries::{Message, decode_message};
use super::layout::{decode_mailbox_usage, decode_message_key, decode_usage, message_key, sender_usage_key};
use super::{MAX_MESSAGES, MAX_USAGE_ENTRIES, UsageCursor};
use crate::StoreError;
use crate::stage::{Family, Scan, key_after, prefix_end};
use waystation_domain::mailbox::{MailboxKey, MessageKey, SenderKey, Usage};

/// One page of the usage counts, which are kept for each sender in each mailbox.
#[derive(Debug, Default)]
pub struct SenderPage {
    /// The counts in this page. It may be empty even if more pages follow.
    pub counts: Vec<(MailboxKey, SenderKey, Usage)>,
    /// The cursor for the next page, or `None` after the last page.
    pub next: Option<UsageCursor>,
}

/// One page of the blobs that one sender has in one mailbox.
#[derive(Debug, Default)]
pub struct SentPage {
    /// The message key of each blob, and the bytes that it counts for in quotas. The list may be empty even if more
    /// pages follow.
    pub blobs: Vec<(MessageKey, u64)>,
    /// The message after which the next page begins, or `None` after the last page.
    pub next: Option<MessageKey>,
}

/// Looks up how much each of the senders has in a mailbox.
pub(super) fn usage(database: &dyn Scan, mailbox: MailboxKey, senders: &[SenderKey]) -> Result<Vec<Usage>, StoreError> {
    let entry = database.get(Family::Usage, &mailbox.0)?.map(|value| decode_mailbox_usage(&value)).transpose()?;
    let first = entry.and_then(|entry| entry.first_sender);
    let usage_of = |sender: &SenderKey| match first {
        Some((first, usage)) if first == *sender => Ok(usage),
        _ => {
            let own = database.get(Family::Usage, &sender_usage_key(mailbox, *sender))?;
            own.map_or(Ok(Usage::default()), |value| decode_usage(&value))
        }
    };
    senders.iter().map(usage_of).collect()
}

/// Reads up to [`MAX_USAGE_ENTRIES`] counts, starting at the cursor `from`.
pub(super) fn page(database: &dyn Scan, from: Option<UsageCursor>) -> Result<SenderPage, StoreError> {
    let mut page = SenderPage::default();
    database.scan(Family::Usage, &from.map(|cursor| cursor.0).unwrap_or_default(), None, &mut |key, value| {
        if page.counts.len() == MAX_USAGE_ENTRIES {
            page.next = Some(UsageCursor(Bytes::copy_from_slice(key)));
            return Ok(false);
        }
        let Some((mailbox, sender)) = key.split_first_chunk() else { return Ok(true) };
        let count = match sender.try_into() {
            Ok(sender) => Some((SenderKey(sender), decode_usage(value)?)),
            Err(_) => decode_mailbox_usage(value)?.first_sender,
        };
        page.counts.extend(count.map(|(sender, usage)| (MailboxKey(*mailbox), sender, usage)));
        Ok(true)
    })?;
    Ok(page)
}

/// Scans up to [`MAX_MESSAGES`] messages of a mailbox, and returns the blobs among them that came from `sender`.
pub(super) fn sent_by(
    database: &dyn Scan,
    mailbox: MailboxKey,
    sender: SenderKey,
    after: Option<MessageKey>,
) -> Result<SentPage, StoreError> {
    let start = after.map_or_else(|| mailbox.0.to_vec(), |after| key_after(&message_key(mailbox, after)));
    let (mut page, mut scanned) = (SentPage::default(), 0);
    database.scan(Family::Messages, &start, prefix_end(&mailbox.0).as_deref(), &mut |key, value| {
        let (_, message) = decode_message_key(key)?;
        if let Message::Live(live) = decode_message(value)?
            && live.from == sender
        {
            page.blobs.push((message, live.charge));
        }
        scanned += 1;
        page.next = (scanned == MAX_MESSAGES).then_some(message);
        Ok(page.next.is_none())
    })?;
    Ok(page)
}
