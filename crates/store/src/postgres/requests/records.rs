//! Changes and look-ups of records.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio_postgres::Row;

use super::columns::{self, Columns, only, small};
use crate::postgres::database::{Call, Failure, Request};
use crate::{Applied, Record, Write};
use waystation_domain::clock::Millis;

/// One change.
pub struct Apply {
    pub writes: Vec<Write>,
    pub now: Millis,
}

/// Reads one record.
pub struct GetRecord {
    pub key: Bytes,
    pub now: Millis,
}

impl Request for Apply {
    type Answer = Applied;

    fn items(&self) -> usize {
        self.writes.len()
    }

    fn bytes(&self) -> usize {
        let length = |write| value(write).map_or(0, <[u8]>::len) + expected(write).map_or(0, <[u8]>::len);
        self.writes.iter().map(|write| write.key().len() + length(write)).sum()
    }

    fn call(batch: &[Self]) -> Call<'_> {
        let writes = || batch.iter().flat_map(|change| &change.writes);
        // All nodes lock keys in this order. Arrays count from 1.
        let mut first_writes = BTreeMap::new();
        for (number, write) in (1_i32..).zip(writes()) {
            first_writes.entry(&write.key()[..]).or_insert(number);
        }
        let keys: Vec<_> = first_writes.keys().copied().collect();
        let ends = batch.iter().scan(0, |end, change| {
            *end += change.writes.len();
            Some(small(*end))
        });
        Call::new("apply_v1")
            .array(keys.iter().copied())
            .array(first_writes.into_values())
            .array(ends)
            .array(batch.iter().map(|change| columns::time(change.now)))
            .array(writes().map(|write| small(keys.partition_point(|key| *key <= &write.key()[..]))))
            .array(writes().map(value))
            .array(writes().map(|write| write.record()?.expires.map(columns::time)))
            .array(writes().map(|write| matches!(write, Write::PutIf { .. })))
            .array(writes().map(expected))
    }

    fn answers(_: &[Self], rows: Vec<Row>) -> Result<Vec<Applied>, Failure> {
        let answer = |refused: Option<i32>| match refused.map(usize::try_from) {
            None => Ok(Applied::Done),
            Some(Ok(index)) => Ok(Applied::Refused { index }),
            Some(Err(_)) => Err(Failure::malformed("index")),
        };
        only(&rows)?.column::<Vec<_>>("apply_v1")?.into_iter().map(answer).collect()
    }
}

impl Request for GetRecord {
    type Answer = Option<Record>;

    fn items(&self) -> usize {
        1
    }

    fn bytes(&self) -> usize {
        self.key.len()
    }

    fn call(batch: &[Self]) -> Call<'_> {
        Call::new("get_records_v1")
            .array(batch.iter().map(|get| &get.key[..]))
            .array(batch.iter().map(|get| columns::time(get.now)))
    }

    fn answers(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Option<Record>>, Failure> {
        let mut records = vec![None; batch.len()];
        for row in rows {
            *row.item(&mut records)? = Some(read_record(&row)?);
        }
        Ok(records)
    }
}

pub fn read_record(row: &Row) -> Result<Record, Failure> {
    Ok(Record { value: row.bytes("value")?, expires: row.optional_time("expires")? })
}

fn value(write: &Write) -> Option<&[u8]> {
    write.record().map(|record| &record.value[..])
}

fn expected(write: &Write) -> Option<&[u8]> {
    match write {
        Write::PutIf { expected, .. } => expected.as_deref(),
        Write::Put { .. } | Write::Delete { .. } => None,
    }
}
