//! The rows of blobs, tombstones and forwarding entries that move between stores.

use tokio_postgres::Row;

use super::PostgresStore;
use super::database::{Call, Failure, Lane};
use super::requests::columns::{self, Columns};
use crate::mailboxes::check_messages;
use crate::{ForwardResult, ForwardingEntry, Moment, StoreError, TransferBlob};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, MailboxKey, MessageKey, SenderKey};

/// A tombstone or a forwarding entry to import.
pub(super) struct Entry {
    mailbox: MailboxKey,
    message: MessageKey,
    expires: Millis,
    forwarded: Option<ForwardingEntry>,
}

impl Entry {
    pub(super) fn tombstone((mailbox, message, expires): (MailboxKey, MessageKey, Millis)) -> Self {
        Self { mailbox, message, expires, forwarded: None }
    }

    pub(super) fn forwarded((mailbox, entry): (MailboxKey, ForwardingEntry)) -> Self {
        Self { mailbox, message: entry.id.message(), expires: entry.expires, forwarded: Some(entry) }
    }
}

impl PostgresStore {
    pub(super) async fn import_entries(&self, entries: Vec<Entry>, at: Moment) -> Result<(), StoreError> {
        check_messages(&entries)?;
        let forwarded = || entries.iter().map(|entry| entry.forwarded.as_ref());
        let call = Call::new("import_tombstones_v1")
            .array(entries.iter().map(|entry| entry.mailbox))
            .array(entries.iter().map(|entry| columns::message(entry.message)))
            .array(entries.iter().map(|entry| columns::time(entry.expires)))
            .array(forwarded().map(|entry| entry.map(|entry| columns::stamp(entry.id))))
            .array(forwarded().map(|entry| entry.map(|entry| entry.destination.to_vec())))
            .array(forwarded().map(|entry| entry.is_none_or(|entry| entry.ack_pending)))
            .value(columns::now(at))
            .value(columns::horizon(at));
        self.database.write(Lane::Any, call).await.map(drop)
    }
}

/// Reads a row of `blob_v1` or `oldest_v1`.
pub(super) fn transfer_blob(row: &Row) -> Result<TransferBlob, Failure> {
    Ok(TransferBlob {
        mailbox: row.mailbox()?,
        position: row.position(row.message()?)?,
        from: SenderKey(row.array("sender")?),
        delivered: row.column("delivered")?,
        hops: u8::try_from(row.column::<i16>("hops")?).map_err(|_| Failure::malformed("hops"))?,
        expires: row.optional_time("expires")?,
        header: row.bytes("header")?,
        receipt: row.bytes("receipt")?,
        body: row.bytes("body")?,
    })
}

/// Reads a row of `forward_v1`.
pub(super) fn forward_result(row: &Row) -> Result<ForwardResult, StoreError> {
    match row.column("forward_v1")? {
        "forwarded" => Ok(ForwardResult::Forwarded),
        "tombstone" => Ok(ForwardResult::Tombstone),
        "absent" => Ok(ForwardResult::Absent),
        _ => Err(Failure::malformed("outcome").into()),
    }
}

/// Reads a row of `forwarding_entries_v1`.
pub(super) fn forwarding_entry(row: &Row) -> Result<(MailboxKey, ForwardingEntry), StoreError> {
    let entry = ForwardingEntry {
        expires: row.time("expires")?,
        id: BlobId::new(row.stamp("remote_stamp")?, row.message()?),
        ack_pending: row.column("ack_pending")?,
        destination: row.bytes("destination")?,
    };
    Ok((row.mailbox()?, entry))
}
