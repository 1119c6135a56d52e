//! Converts values to and from the columns of the schema, whose numbers are signed.

use bytes::Bytes;
use tokio_postgres::Row;
use tokio_postgres::types::FromSql;

use crate::Moment;
use crate::postgres::database::Failure;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, BlobPosition, MailboxKey, MessageKey, Stamp, Usage};

/// The last time that a stamp can hold. The SQL shifts and adds the times of calls, so they stop there.
const MAX_TIME: u64 = (1 << 48) - 1;

/// A count, limit or expiry. The largest `bigint` stands for all greater numbers.
pub fn number(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// A size or an index, which the limits of the store keep small.
pub fn small(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

pub fn time(time: Millis) -> i64 {
    number(time.0)
}

pub fn now(at: Moment) -> i64 {
    number(at.now.0.min(MAX_TIME))
}

pub fn horizon(at: Moment) -> i64 {
    number(at.horizon.0.min(MAX_TIME))
}

/// The least stamp of a blob that has not expired by age.
pub fn first_live_stamp(at: Moment) -> i64 {
    BlobId::first_after(at.horizon).map_or(i64::MAX, stamp)
}

pub fn stamp(id: BlobId) -> i64 {
    number(id.stamp().get())
}

/// A key has 62 bits, so its number is never negative.
pub fn message(message: MessageKey) -> i64 {
    i64::from_be_bytes(message.to_bytes())
}

/// Clients choose ranks from all of `u64`. With the highest bit flipped, they keep their order as `bigint`.
pub fn rank(rank: u64) -> i64 {
    rank.cast_signed() ^ i64::MIN
}

/// Reads the columns of a row by their names.
pub trait Columns {
    fn column<'a, T: FromSql<'a>>(&'a self, name: &str) -> Result<T, Failure>;

    fn bytes(&self, name: &str) -> Result<Bytes, Failure> {
        self.column(name).map(Bytes::copy_from_slice)
    }

    fn optional_bytes(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        Ok(self.column::<Option<&[u8]>>(name)?.map(Bytes::copy_from_slice))
    }

    fn array<const N: usize>(&self, name: &str) -> Result<[u8; N], Failure> {
        self.column::<&[u8]>(name)?.try_into().map_err(|_| Failure::malformed(name))
    }

    fn count(&self, name: &str) -> Result<usize, Failure> {
        usize::try_from(self.column::<i32>(name)?).map_err(|_| Failure::malformed(name))
    }

    fn unsigned(&self, name: &str) -> Result<u64, Failure> {
        u64::try_from(self.column::<i64>(name)?).map_err(|_| Failure::malformed(name))
    }

    fn time(&self, name: &str) -> Result<Millis, Failure> {
        self.unsigned(name).map(|time| Millis(if time == i64::MAX.cast_unsigned() { u64::MAX } else { time }))
    }

    fn optional_time(&self, name: &str) -> Result<Option<Millis>, Failure> {
        self.column::<Option<i64>>(name)?.map(|_| self.time(name)).transpose()
    }

    fn stamp(&self, name: &str) -> Result<Stamp, Failure> {
        Stamp::new(self.unsigned(name)?).ok_or_else(|| Failure::malformed(name))
    }

    fn mailbox(&self) -> Result<MailboxKey, Failure> {
        self.array("mailbox").map(MailboxKey)
    }

    fn message(&self) -> Result<MessageKey, Failure> {
        MessageKey::from_bytes(self.column::<i64>("message")?.to_be_bytes())
            .ok_or_else(|| Failure::malformed("message"))
    }

    fn position(&self, message: MessageKey) -> Result<BlobPosition, Failure> {
        let rank = (self.column::<i64>("rank")? ^ i64::MIN).cast_unsigned();
        Ok(BlobPosition { rank, id: BlobId::new(self.stamp("stamp")?, message) })
    }

    fn usage(&self) -> Result<Usage, Failure> {
        Ok(Usage { blobs: self.unsigned("blobs")?, bytes: self.unsigned("bytes")? })
    }

    /// The element of `items` that the column `item` names, counted from 1.
    fn item<'a, T>(&self, items: &'a mut [T]) -> Result<&'a mut T, Failure> {
        items.get_mut(self.count("item")?.wrapping_sub(1)).ok_or_else(|| Failure::malformed("item"))
    }
}

impl Columns for Row {
    fn column<'a, T: FromSql<'a>>(&'a self, name: &str) -> Result<T, Failure> {
        self.try_get(name).map_err(|_| Failure::malformed(name))
    }
}

/// The row of a function that returns one.
pub fn only(rows: &[Row]) -> Result<&Row, Failure> {
    match rows {
        [row] => Ok(row),
        _ => Err(Failure::malformed("number of rows")),
    }
}

/// Cuts the answers for all items of a batch into those of each call.
pub fn split<T>(answers: impl IntoIterator<Item = T>, lengths: impl Iterator<Item = usize>) -> Vec<Vec<T>> {
    let mut answers = answers.into_iter();
    lengths.map(|length| answers.by_ref().take(length).collect()).collect()
}
