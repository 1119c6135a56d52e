//! Implements [`Mailboxes`] on PostgreSQL: checks the limits, and chooses the request and its lane.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::database::{Call, Lane};
use super::moves::{Entry, forward_result, forwarding_entry, transfer_blob};
use super::requests::columns::{self, Columns, only, small};
use super::requests::{Ack, ImportBlob, MarkDelivered, Messages, PutBlob, ReadPage, ReadUsage, States};
use super::{PostgresStore, sweeps};
use crate::mailboxes::{check_destination, check_mailboxes, check_messages, check_sizes};
use crate::{
    Acked, AgeCursor, CopyState, ForwardResult, ForwardedBlob, ForwardingEntry, Import, MAX_MESSAGES, MAX_PAGE_BLOBS,
    MAX_USAGE_ENTRIES, Mailboxes, MessageState, Moment, NewBlob, OldestPage, Page, PageLimit, Put, SenderPage,
    SentPage, StoreError, StoredBlob, Summary, Sweep, Tail, TombstonePage, TransferBlob, UsageCursor, UsagePage,
};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, BlobPosition, MailboxKey, MessageKey, Quota, SenderKey, Stamp, Usage};

#[async_trait]
impl Mailboxes for PostgresStore {
    async fn put(&self, blob: NewBlob, quota: Quota, at: Moment) -> Result<Put, StoreError> {
        let put = self.put_once(&blob, quota, at).await?;
        if !put.lacks_room_in_mailbox() || !self.reclaim(blob.mailbox, at).await? {
            return Ok(put);
        }
        self.put_once(&blob, quota, at).await
    }

    /// Other nodes write too, so no tail is known.
    async fn put_in_order(
        &self,
        blob: &NewBlob,
        quota: Quota,
        at: Moment,
        is_held: Arc<AtomicBool>,
    ) -> Result<Option<(Put, Option<Tail>)>, StoreError> {
        let put = self.checked(blob.clone(), self.progress.expiry_of(blob, at), quota, at)?;
        let put = self.database.write(Lane::Of(blob.mailbox), PutBlob { is_held: Some(is_held), ..put }).await?;
        Ok((!matches!(put, Put::Refused(_))).then_some((put, None)))
    }

    async fn page(
        &self,
        mailbox: MailboxKey,
        after: Option<BlobPosition>,
        limit: PageLimit,
        at: Moment,
    ) -> Result<Page, StoreError> {
        self.database.read(ReadPage { mailbox, after, limit, at }).await
    }

    async fn get(
        &self,
        mailbox: MailboxKey,
        position: BlobPosition,
        at: Moment,
    ) -> Result<Option<StoredBlob>, StoreError> {
        let blob = self.get_for_transfer(mailbox, position, at).await?;
        Ok(blob.map(|TransferBlob { position, header, body, .. }| StoredBlob { position, header, body }))
    }

    async fn ack(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
        at: Moment,
        tombstone_ttl: Duration,
    ) -> Result<Vec<Option<Acked>>, StoreError> {
        check_messages(&messages)?;
        let ack = Ack(Messages::of(mailbox, messages, at), at.now.plus(tombstone_ttl));
        self.database.write(Lane::Of(mailbox), ack).await
    }

    async fn message_states(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
        at: Moment,
    ) -> Result<Vec<MessageState>, StoreError> {
        check_messages(&messages)?;
        let states = self.database.read(States(Messages::of(mailbox, messages, at))).await?;
        Ok(states.into_iter().map(|(state, _)| state).collect())
    }

    async fn mark_delivered(
        &self,
        mailbox: MailboxKey,
        messages: Vec<MessageKey>,
        at: Moment,
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        check_messages(&messages)?;
        self.database.write(Lane::Of(mailbox), MarkDelivered(Messages::of(mailbox, messages, at))).await
    }

    async fn purge(
        &self,
        mailbox: MailboxKey,
        until: Millis,
        at: Moment,
        tombstone_ttl: Duration,
    ) -> Result<u64, StoreError> {
        self.purge_mailbox(mailbox, until, at, tombstone_ttl).await
    }

    async fn mailbox_usage(&self, mailbox: MailboxKey) -> Result<Usage, StoreError> {
        Ok(self.database.read(ReadUsage(vec![mailbox])).await?.pop().unwrap_or_default())
    }

    async fn sender_usage(&self, mailbox: MailboxKey, senders: Vec<SenderKey>) -> Result<Vec<Usage>, StoreError> {
        let call = Call::select("senders WHERE mailbox = $1 AND sender = ANY ($2)").value(mailbox);
        let mut counts = HashMap::new();
        for row in self.database.read(call.array(senders.iter().map(|sender| sender.0.to_vec()))).await? {
            counts.insert(SenderKey(row.array("sender")?), row.usage()?);
        }
        Ok(senders.iter().map(|sender| counts.get(sender).copied().unwrap_or_default()).collect())
    }

    async fn with_blobs(&self, mailboxes: Vec<MailboxKey>) -> Result<Vec<MailboxKey>, StoreError> {
        check_mailboxes(&mailboxes)?;
        let usage = self.database.read(ReadUsage(mailboxes.clone())).await?;
        Ok(mailboxes.into_iter().zip(usage).filter(|(_, usage)| usage.blobs > 0).map(|(mailbox, _)| mailbox).collect())
    }

    async fn usage(&self) -> Result<Usage, StoreError> {
        Ok(only(&self.database.read(Call::new("totals_v1")).await?)?.usage()?)
    }

    async fn last_time(&self) -> Result<Millis, StoreError> {
        Ok(only(&self.database.read(Call::new("totals_v1")).await?)?.stamp("last_stamp")?.time())
    }

    async fn close_time(&self) -> Result<Millis, StoreError> {
        let rows = self.database.write(Lane::Any, Call::new("close_time_v1")).await?;
        Ok(only(&rows)?.stamp("close_time_v1")?.time())
    }

    async fn usage_page(&self, from: Option<UsageCursor>) -> Result<UsagePage, StoreError> {
        let after = from.map(|UsageCursor(after)| after.to_vec()).unwrap_or_default();
        // The column is null only in a row that is created as a lock, and has no blobs.
        let columns = "mailbox, blobs, bytes, coalesce(oldest, 0) AS oldest";
        let call = Call::select_only(columns, "mailboxes WHERE mailbox > $1 ORDER BY mailbox LIMIT $2");
        let rows = self.database.read(call.value(after).value(small(MAX_USAGE_ENTRIES))).await?;
        let filled_since = rows.iter().map(|row| row.stamp("oldest").map(Stamp::time)).collect::<Result<_, _>>()?;
        let mailboxes: Result<Vec<_>, StoreError> = rows.iter().map(|row| Ok((row.mailbox()?, row.usage()?))).collect();
        let mailboxes = mailboxes?;
        let next = mailboxes.get(MAX_USAGE_ENTRIES - 1).map(|(last, _)| UsageCursor(Bytes::copy_from_slice(&last.0)));
        Ok(UsagePage { mailboxes, filled_since, next })
    }

    async fn sender_page(&self, from: Option<UsageCursor>) -> Result<SenderPage, StoreError> {
        let after = from.map(|cursor| cursor.0).unwrap_or_default();
        let (mailbox, sender) = after.split_at_checked(size_of::<MailboxKey>()).unwrap_or_default();
        let call = Call::select("senders WHERE (mailbox, sender) > ($1, $2) ORDER BY mailbox, sender LIMIT $3");
        let call = call.value(mailbox.to_vec()).value(sender.to_vec()).value(small(MAX_USAGE_ENTRIES));
        let mut counts = Vec::new();
        for row in self.database.read(call).await? {
            counts.push((row.mailbox()?, SenderKey(row.array("sender")?), row.usage()?));
        }
        let last = counts.get(MAX_USAGE_ENTRIES - 1);
        let next = last.map(|(mailbox, sender, _)| UsageCursor([&mailbox.0[..], &sender.0].concat().into()));
        Ok(SenderPage { counts, next })
    }

    async fn sent_by(
        &self,
        mailbox: MailboxKey,
        sender: SenderKey,
        after: Option<MessageKey>,
    ) -> Result<SentPage, StoreError> {
        let query = "blobs WHERE mailbox = $1 AND message > $2 ORDER BY message LIMIT $3";
        let call = Call::select_only("message, sender, charge", query).value(mailbox);
        let call = call.value(after.map_or(-1, columns::message)).value(small(MAX_MESSAGES));
        let rows = self.database.read(call).await?;
        let mut blobs = Vec::new();
        for row in &rows {
            if SenderKey(row.array("sender")?) == sender {
                blobs.push((row.message()?, row.column::<i32>("charge")?.unsigned_abs().into()));
            }
        }
        Ok(SentPage { blobs, next: rows.get(MAX_MESSAGES - 1).map(|last| last.message()).transpose()? })
    }

    async fn summary(
        &self,
        mailbox: MailboxKey,
        senders: Vec<SenderKey>,
        limit: usize,
        at: Moment,
    ) -> Result<Summary, StoreError> {
        let read =
            |columns, query| self.database.read(Call::select_only(columns, query).value(mailbox).value(small(limit)));
        let blobs =
            read("stamp, expires, charge, delivered, sender", "blobs WHERE mailbox = $1 ORDER BY message LIMIT $2")
                .await?;
        let tombstones =
            read("expires, destination", "tombstones WHERE mailbox = $1 ORDER BY message LIMIT $2").await?;
        let mut summary = Summary { is_partial: blobs.len().max(tombstones.len()) >= limit, ..Summary::default() };
        for row in blobs {
            let (stored, charge) = (row.stamp("stamp")?.time(), row.count("charge")? as u64);
            if !at.is_expired(stored) && row.optional_time("expires")?.is_none_or(|expires| at.now < expires) {
                let is_of_senders = senders.contains(&SenderKey(row.array("sender")?));
                summary.add_blob(stored, charge, row.column("delivered")?, is_of_senders);
            }
        }
        for row in tombstones {
            summary.tombstones +=
                u64::from(at.now < row.time("expires")? && row.optional_bytes("destination")?.is_none());
        }
        Ok(summary)
    }

    async fn tombstone_page(&self, from: Option<UsageCursor>) -> Result<TombstonePage, StoreError> {
        let after = from.map(|UsageCursor(after)| after.to_vec()).unwrap_or_default();
        let call = Call::new("tombstone_page_v1").value(after).value(small(MAX_USAGE_ENTRIES));
        let rows = self.database.read(call).await?;
        let mailboxes = rows.iter().map(|row| row.mailbox()).collect::<Result<Vec<_>, _>>()?;
        let next = mailboxes.get(MAX_USAGE_ENTRIES - 1).map(|last| UsageCursor(Bytes::copy_from_slice(&last.0)));
        Ok(TombstonePage { mailboxes, next })
    }

    async fn sweep(&self, at: Moment, limit: usize) -> Result<Sweep, StoreError> {
        self.sweep_mailboxes(at, limit).await
    }

    fn sweep_step(&self) -> usize {
        sweeps::STEP
    }

    fn set_clock_check(&self, agreed: Option<Millis>) {
        self.clock_check.set(agreed);
    }

    async fn oldest(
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

    async fn get_for_transfer(
        &self,
        mailbox: MailboxKey,
        position: BlobPosition,
        at: Moment,
    ) -> Result<Option<TransferBlob>, StoreError> {
        let call = Call::new("blob_v1")
            .value(mailbox)
            .value(columns::rank(position.rank))
            .value(columns::stamp(position.id))
            .value(columns::message(position.id.message()))
            .value(columns::now(at))
            .value(columns::horizon(at));
        Ok(self.database.read(call).await?.first().map(transfer_blob).transpose()?)
    }

    async fn import(&self, blob: TransferBlob, quota: Quota, at: Moment) -> Result<Import, StoreError> {
        let TransferBlob { mailbox, position, from, delivered, hops, expires, header, receipt, body } = blob;
        let BlobPosition { rank, id } = position;
        let blob = NewBlob { mailbox, message: id.message(), rank, from, header, receipt, body, lifetime: None };
        let put = self.checked(blob, expires, quota, at)?;
        if at.is_blob_expired(id, expires) || self.progress.has_passed(id) {
            return Ok(Import::Expired);
        }
        self.database.write(Lane::Of(mailbox), ImportBlob { put, id, hops, delivered }).await
    }

    async fn copy_states(
        &self,
        messages: Vec<(MailboxKey, MessageKey)>,
        at: Moment,
    ) -> Result<Vec<CopyState>, StoreError> {
        check_messages(&messages)?;
        let states = self.database.read(States(Messages { keys: messages, at })).await?;
        Ok(states.into_iter().map(|(_, state)| state).collect())
    }

    async fn forward(
        &self,
        blobs: Vec<ForwardedBlob>,
        destination: Bytes,
        at: Moment,
    ) -> Result<Vec<ForwardResult>, StoreError> {
        check_messages(&blobs)?;
        check_destination(&destination)?;
        let call = Call::new("forward_v1")
            .array(blobs.iter().map(|blob| blob.mailbox))
            .array(blobs.iter().map(|blob| columns::message(blob.id.message())))
            .array(blobs.iter().map(|blob| columns::stamp(blob.id)))
            .array(blobs.iter().map(|blob| columns::stamp(blob.remote_id)))
            .value(destination.to_vec())
            .value(columns::now(at))
            .value(columns::horizon(at));
        self.database.write(Lane::Any, call).await?.iter().map(forward_result).collect()
    }

    async fn end_forwarding(
        &self,
        messages: Vec<(MailboxKey, MessageKey)>,
        at: Moment,
        tombstone_ttl: Duration,
    ) -> Result<usize, StoreError> {
        check_messages(&messages)?;
        let call = Call::new("end_forwarding_v1")
            .array(messages.iter().map(|(mailbox, _)| *mailbox))
            .array(messages.iter().map(|(_, message)| columns::message(*message)))
            .value(columns::now(at))
            .value(columns::time(at.now.plus(tombstone_ttl)));
        Ok(only(&self.database.write(Lane::Any, call).await?)?.count("end_forwarding_v1")?)
    }

    async fn forwarding_entries(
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
        self.database.read(call).await?.iter().map(forwarding_entry).collect()
    }

    async fn tombstones(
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

    async fn import_tombstones(
        &self,
        tombstones: Vec<(MailboxKey, MessageKey, Millis)>,
        at: Moment,
    ) -> Result<(), StoreError> {
        self.import_entries(tombstones.into_iter().map(Entry::tombstone).collect(), at).await
    }

    async fn import_forwarding_entries(
        &self,
        entries: Vec<(MailboxKey, ForwardingEntry)>,
        at: Moment,
    ) -> Result<(), StoreError> {
        entries.iter().try_for_each(|(_, entry)| check_destination(&entry.destination))?;
        self.import_entries(entries.into_iter().map(Entry::forwarded).collect(), at).await
    }
}

impl PostgresStore {
    async fn put_once(&self, blob: &NewBlob, quota: Quota, at: Moment) -> Result<Put, StoreError> {
        let put = self.checked(blob.clone(), self.progress.expiry_of(blob, at), quota, at)?;
        self.database.write(Lane::Of(blob.mailbox), put).await
    }

    /// The request for a blob whose parts are within their limits.
    fn checked(&self, blob: NewBlob, expires: Option<Millis>, quota: Quota, at: Moment) -> Result<PutBlob, StoreError> {
        check_sizes(&blob.header, &blob.receipt, &blob.body)?;
        Ok(PutBlob { blob, expires, quota, at, may_reclaim: !self.clock_check.may_be_ahead(at.now), is_held: None })
    }
}
