//! Puts and imports: `put_v1`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio_postgres::Row;

use super::columns::{self, Columns, number, small};
use crate::postgres::database::{Call, Failure, Request};
use crate::{Import, Moment, NewBlob, Put};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, Quota, QuotaExceeded, charge};

/// A blob to put.
pub struct PutBlob {
    pub blob: NewBlob,
    pub expires: Option<Millis>,
    pub quota: Quota,
    pub at: Moment,
    /// Whether expired blobs may be deleted to make room.
    pub may_reclaim: bool,
    /// The flag of [`Mailboxes::put_in_order`](crate::Mailboxes::put_in_order).
    pub is_held: Option<Arc<AtomicBool>>,
}

/// A blob to import.
pub struct ImportBlob {
    pub put: PutBlob,
    pub id: BlobId,
    pub hops: u8,
    pub delivered: bool,
}

impl Request for PutBlob {
    type Answer = Put;

    fn items(&self) -> usize {
        1
    }

    fn bytes(&self) -> usize {
        self.blob.header.len() + self.blob.receipt.len() + self.blob.body.len()
    }

    fn call(batch: &[Self]) -> Call<'_> {
        call(batch.iter(), None)
    }

    fn answers(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Put>, Failure> {
        let answer = |(put, row): (&Self, Row)| {
            Ok(match row.column("outcome")? {
                "stored" => Put::Stored(put.known_id(&row)?),
                "duplicate" => Put::Duplicate(put.known_id(&row)?),
                "tombstone" => Put::Tombstone,
                refusal => {
                    put.failed();
                    Put::Refused(exceeded(refusal)?)
                }
            })
        };
        batch.iter().zip(rows).map(answer).collect()
    }

    /// A mailbox's batches run one after the other, so the next one sees the flag.
    fn failed(&self) {
        self.is_held.iter().for_each(|is_held| is_held.store(true, Ordering::Relaxed));
    }
}

impl Request for ImportBlob {
    type Answer = Import;

    fn items(&self) -> usize {
        1
    }

    fn bytes(&self) -> usize {
        self.put.bytes()
    }

    fn call(batch: &[Self]) -> Call<'_> {
        call(batch.iter().map(|import| &import.put), Some(batch))
    }

    fn answers(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Import>, Failure> {
        let answer = |(Self { put, .. }, row): (&Self, Row)| {
            Ok(match row.column("outcome")? {
                "stored" => Import::Stored,
                "duplicate" => Import::Duplicate(put.known_id(&row)?),
                "expires_earlier" => Import::ExpiresEarlier(put.known_id(&row)?, row.time("known_expiry")?),
                "tombstone" => Import::Tombstone,
                refusal => Import::Refused(exceeded(refusal)?),
            })
        };
        batch.iter().zip(rows).map(answer).collect()
    }
}

impl PutBlob {
    /// The id under which its message is stored.
    fn known_id(&self, row: &Row) -> Result<BlobId, Failure> {
        Ok(BlobId::new(row.stamp("known_stamp")?, self.blob.message))
    }
}

fn call<'a>(puts: impl Iterator<Item = &'a PutBlob> + Clone, imports: Option<&'a [ImportBlob]>) -> Call<'a> {
    let blobs = || puts.clone().map(|put| &put.blob);
    let quotas = quotas_in_order(puts.clone());
    let limits = |of: fn(&Quota) -> Option<u64>| quotas.iter().map(move |quota| of(quota).map_or(i64::MAX, number));
    Call::new("put_v1")
        .array(blobs().map(|blob| blob.mailbox))
        .array(blobs().map(|blob| columns::message(blob.message)))
        .array(blobs().map(|blob| columns::rank(blob.rank)))
        .array(blobs().map(|blob| &blob.from.0[..]))
        .array(blobs().map(|blob| small(charge(blob.body.len()) as usize)))
        .array(blobs().map(|blob| &blob.header[..]))
        .array(blobs().map(|blob| &blob.receipt[..]))
        .array(blobs().map(|blob| &blob.body[..]))
        .array(puts.clone().map(|put| put.expires.map(columns::time)))
        .array_or_null(imports.map(|imports| imports.iter().map(|import| columns::stamp(import.id))))
        .array_or_null(imports.map(|imports| imports.iter().map(|import| i16::from(import.hops))))
        .array_or_null(imports.map(|imports| imports.iter().map(|import| import.delivered)))
        .array(limits(|quota| quota.blobs))
        .array(limits(|quota| quota.bytes))
        .array(limits(|quota| quota.sender_blobs))
        .array(limits(|quota| quota.sender_bytes))
        .array(limits(|quota| Some(quota.total_bytes)))
        // Only older releases use the next two arguments, for the blobs and bytes of the sender's address.
        .array(limits(|_| Some(0)))
        .array(limits(|_| Some(0)))
        .array(puts.clone().map(|put| columns::now(put.at)))
        .array(puts.clone().map(|put| columns::horizon(put.at)))
        .array(puts.clone().map(|put| put.may_reclaim))
}

/// Returns the quota for each put of a batch, lowered so that no put is stored after an earlier one of its caller has
/// been refused. The database cannot hold a put back, so each is charged for the earlier ones to its mailbox.
fn quotas_in_order<'a>(puts: impl Iterator<Item = &'a PutBlob>) -> Vec<Quota> {
    let mut ahead = HashMap::new();
    let quota = |put: &PutBlob| {
        let Some(is_held) = &put.is_held else { return put.quota };
        if is_held.load(Ordering::Relaxed) {
            return Quota { blobs: Some(0), ..put.quota };
        }
        let (charged, ceiling) = ahead.entry((Arc::as_ptr(is_held), put.blob.mailbox)).or_insert((0, u64::MAX));
        *ceiling = put.quota.total_bytes.min(*ceiling);
        let earlier = std::mem::replace(charged, *charged + charge(put.blob.body.len()));
        let lower = |limit: u64| limit.saturating_sub(earlier);
        let (bytes, sender_bytes) = (put.quota.bytes.map(lower), put.quota.sender_bytes.map(lower));
        Quota { bytes, sender_bytes, total_bytes: lower(*ceiling), ..put.quota }
    };
    puts.map(quota).collect()
}

fn exceeded(outcome: &str) -> Result<QuotaExceeded, Failure> {
    match outcome {
        "mailbox_full" => Ok(QuotaExceeded::Mailbox),
        "sender_full" => Ok(QuotaExceeded::Sender),
        "store_full" => Ok(QuotaExceeded::Store),
        _ => Err(Failure::malformed("outcome")),
    }
}
