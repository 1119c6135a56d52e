//! Calls for blobs, tombstones and forwarding entries that move between stores.

use bytes::Bytes;
use tokio_postgres::Row;

use super::PostgresStore;
use super::database::{Call, Failure, Lane};
use super::requests::columns::{self, Columns, small};
use crate::mailboxes::{check_destination, check_messages};
use crate::{
    AgeCursor, ForwardResult, ForwardedBlob, ForwardingEntry, MAX_PAGE_BLOBS, Moment, OldestPage, PageLimit,
    StoreError, TransferBlob,
};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, MailboxKey, MessageKey, SenderKey};

/// A tombstone or a forwarding entry to import.
struct Entry {
    mailbox: MailboxKey,
    message: MessageKey,
    expires: Millis,
    forwarded: Option<ForwardingEntry>,
}

impl PostgresStore {
    pub(super) async fn write_tombstones(
        &self,
        tombstones: Vec<(MailboxKey, MessageKey, Millis)>,
        at: Moment,
    ) -> Result<(), StoreError> {
        let entry = |(mailbox, message, expires)| Entry { mailbox, message, expires, forwarded: None };
        self.import_entries(tombstones.into_iter().map(entry).collect(), at).await
    }

    pub(super) async fn write_forwarding_entries(
        &self,
        entries: Vec<(MailboxKey, ForwardingEntry)>,
        at: Moment,
    ) -> Result<(), StoreError> {
        entries.iter().try_for_each(|(_, entry)| check_destination(&entry.destination))?;
        let entry = |(mailbox, entry): (_, ForwardingEntry)| Entry {
            mailbox,
            message: entry.id.message(),
            expires: entry.expires,
            forwarded: Some(entry),
        };
        self.import_entries(entries.into_iter().map(entry).collect(), at).await
    }

    async fn import_entries(&self, entries: Vec<Entry>, at: Moment) -> Result<(), StoreError> {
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

    pub(super) async fn read_oldest(
        &self,
        after: Option<AgeCursor>,
        hops: u8,
        limit: PageLimit,
        at: Moment,
    ) -> Result<OldestPage, StoreError> {
        let first_live = (columns::first_live_stamp(at), -1, MailboxKey([0; 32]));
        let key = |AgeCursor(id, mailbox)| (columns::stamp(id), columns::message(id.message()), mailbox);
        let (stamp, message, mailbox) = after.map_or(first_live, |after| key(after).max(first_live));
        let call = Call::new("oldest_v1")
            .value(stamp)
            .value(message)
            .value(mailbox)
            .value(i16::from(hops))
            .value(small(limit.clamped().blobs))
            .value(small(limit.clamped().bytes))
            .value(columns::now(at))
            .value(columns::horizon(at));
        let mut page = OldestPage::default();
        for row in self.database.read(call).await? {
            if row.column::<Option<&[u8]>>("body")?.is_some() {
                page.blobs.push(transfer_blob(&row)?);
            } else {
                page.next = Some(AgeCursor(BlobId::new(row.stamp("stamp")?, row.message()?), row.mailbox()?));
            }
        }
        Ok(page)
    }

    pub(super) async fn forward_blobs(
        &self,
        blobs: &[ForwardedBlob],
        destination: &Bytes,
        at: Moment,
    ) -> Result<Vec<ForwardResult>, StoreError> {
        let call = Call::new("forward_v1")
            .array(blobs.iter().map(|blob| blob.mailbox))
            .array(blobs.iter().map(|blob| columns::message(blob.id.message())))
            .array(blobs.iter().map(|blob| columns::stamp(blob.id)))
            .array(blobs.iter().map(|blob| columns::stamp(blob.remote_id)))
            .value(destination.to_vec())
            .value(columns::now(at))
            .value(columns::horizon(at));
        let result = |row: &Row| match row.column("forward_v1")? {
            "forwarded" => Ok(ForwardResult::Forwarded),
            "tombstone" => Ok(ForwardResult::Tombstone),
            "absent" => Ok(ForwardResult::Absent),
            _ => Err(Failure::malformed("outcome").into()),
        };
        self.database.write(Lane::Any, call).await?.iter().map(result).collect()
    }

    pub(super) async fn read_tombstones(
        &self,
        after: Option<(MailboxKey, MessageKey, Millis)>,
        limit: usize,
        at: Moment,
    ) -> Result<Vec<(MailboxKey, MessageKey, Millis)>, StoreError> {
        let first = (MailboxKey([0; 32]), -1);
        let (mailbox, message) = after.map_or(first, |(mailbox, message, _)| (mailbox, columns::message(message)));
        // A function would need a migration, which the role of the nodes may not be allowed to run.
        let call = Call::select(
            "tombstones WHERE (mailbox, message) > ($1, $2) AND destination IS NULL AND expires > $3 \
             ORDER BY mailbox, message LIMIT $4",
        );
        let call = call.value(mailbox).value(message).value(columns::now(at));
        let rows = self.database.read(call.value(small(limit.clamp(1, MAX_PAGE_BLOBS)))).await?;
        rows.iter().map(|row| Ok((row.mailbox()?, row.message()?, row.time("expires")?))).collect()
    }

    pub(super) async fn read_forwarding_entries(
        &self,
        of: Option<MailboxKey>,
        after: Option<(MailboxKey, MessageKey)>,
        limit: usize,
        at: Moment,
    ) -> Result<Vec<(MailboxKey, ForwardingEntry)>, StoreError> {
        let (first, last) = of.map_or((MailboxKey([0; 32]), MailboxKey([u8::MAX; 32])), |mailbox| (mailbox, mailbox));
        let (mailbox, message) = after.map_or((first, -1), |(mailbox, message)| (mailbox, columns::message(message)));
        let call = Call::new("forwarding_entries_v1")
            .value(mailbox)
            .value(message)
            .value(last)
            .value(small(limit.clamp(1, MAX_PAGE_BLOBS)))
            .value(columns::now(at));
        let entry = |row: &Row| {
            let entry = ForwardingEntry {
                expires: row.time("expires")?,
                id: BlobId::new(row.stamp("remote_stamp")?, row.message()?),
                ack_pending: row.column("ack_pending")?,
                destination: row.bytes("destination")?,
            };
            Ok((row.mailbox()?, entry))
        };
        self.database.read(call).await?.iter().map(entry).collect()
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
