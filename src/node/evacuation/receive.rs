//! Stores the rows of an evacuated node of this cluster, and places those of a federated cluster that closes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};

use super::kinds::Kind;
use super::{Evacuation, rows};
use waystation_cluster::claims::bindings;
use waystation_cluster::links::RowHandler;
use waystation_cluster::proto::row::Row;
use waystation_cluster::proto::{Done, MoveRows, StoredRecord, reply};
use waystation_cluster::replicated_records::SharedKind;
use waystation_domain::clock::{Epoch, Millis};
use waystation_platform::time;
use waystation_store::{Record, StoreError};

/// Most rows in one frame: four times as many as this release sends.
const MAX_ROWS: usize = 1024;

/// Versions of replicated records are epochs, whose lowest 16 bits are a counter.
const COUNTER_BITS: u32 = 16;

const UNKNOWN: &str = "it does not know this kind of record: upgrade it";

impl RowHandler for Evacuation {
    fn store_rows(self: Arc<Self>, moved: MoveRows) -> BoxFuture<'static, reply::Body> {
        async move { self.store(decode(moved)?).await }.map(to_reply).boxed()
    }

    fn place_rows(self: Arc<Self>, moved: MoveRows) -> BoxFuture<'static, reply::Body> {
        async move { self.place(decode(moved)?).await }.map(to_reply).boxed()
    }
}

impl Evacuation {
    /// Has the nodes of this cluster store the rows of a federated one.
    async fn place(&self, rows: Vec<Row>) -> Result<(), String> {
        let mut by_kind = BTreeMap::<Kind, Vec<Row>>::new();
        for row in rows.into_iter().filter_map(rows::crossing).filter_map(|row| self.yielding(row)) {
            by_kind.entry(rows::kind_of(&row)).or_default().push(row);
        }
        for (kind, rows) in by_kind {
            let (Some(rule), mut nodes) = (kind.rule(), self.nodes_in_service()) else { continue };
            if self.deliver(rows, rule.placement, &mut nodes).await > 0 {
                return Err(format!("no node of its cluster has stored the {}", rule.name));
            }
        }
        Ok(())
    }

    /// Dates a row of another cluster so that it loses against any of this one: no cluster takes a name from its owner
    /// in another. Returns `None` for a row that this cluster refuses.
    fn yielding(&self, mut row: Row) -> Option<Row> {
        let blocks = &self.cluster.records.blocks;
        let is_void = |(name, old): (_, bindings::Binding)| blocks.is_void(&name, &old.key, old.bound_at);
        match &mut row {
            // A new date would undo the release of a name, and an old version would lose the lifting of a block.
            Row::Binding(bound) if bindings::bound_from(bound.clone()).is_some_and(is_void) => return None,
            Row::Replicated(record) if record.kind == SharedKind::Block => blocks.check(record).ok()?,
            // The older binding wins.
            Row::Binding(bound) => bound.bound_at = self.cluster.claims.next_epoch(Epoch::default()).0,
            // The larger version wins. The shift keeps the order of the other cluster's own versions.
            Row::Replicated(record) => record.version >>= COUNTER_BITS,
            Row::Record(_) | Row::Entry(_) => {}
        }
        Some(row)
    }

    /// Merges rows into the store of this node. They are durable on success.
    pub(super) async fn store(&self, rows: Vec<Row>) -> Result<(), String> {
        let _storing = self.storing.read().await;
        if !self.is_in_service() {
            return Err("it is leaving service too".to_owned());
        }
        let mut entries = Vec::new();
        let mut stored = Vec::new();
        for row in rows {
            let kind = rows::kind_of(&row);
            match row {
                Row::Entry(entry) => entries.push(entry),
                Row::Replicated(record) => {
                    stored.push(async move { self.cluster.records.merge(&record).await.map(drop) }.boxed())
                }
                Row::Binding(bound) => {
                    let (name, binding) = bindings::bound_from(bound).ok_or(UNKNOWN)?;
                    stored.push(async move { self.cluster.claims.take_over(&name, binding).await }.boxed());
                }
                Row::Record(_) if kind == Kind::Unknown => return Err(UNKNOWN.to_owned()),
                Row::Record(record) => stored.push(self.store_record(kind, record).boxed()),
            }
        }
        try_join_all(stored).await.map_err(|error| error.to_string())?;
        self.mailbox.import_entries(&entries).await.map_err(|error| error.to_string())
    }

    /// A record of a kind without a rule for conflicts yields to one that is here.
    async fn store_record(&self, kind: Kind, stored: StoredRecord) -> Result<(), StoreError> {
        let key = stored.key;
        let record = Record { value: stored.value, expires: stored.expires_ms.map(Millis) };
        if !self.mailbox.move_record_in(&key, &record).await? {
            self.records_of(kind).put_new(key.clone(), record.clone(), time::now()).await?;
            waystation_p2p::load_table_record(&self.cluster, &key, record.value);
        }
        Ok(())
    }
}

fn decode(moved: MoveRows) -> Result<Vec<Row>, String> {
    if moved.rows.len() > MAX_ROWS {
        return Err(format!("it takes at most {MAX_ROWS} rows at once"));
    }
    moved.rows.into_iter().map(|row| row.row.ok_or_else(|| UNKNOWN.to_owned())).collect()
}

fn to_reply(stored: Result<(), String>) -> reply::Body {
    stored.map_or_else(reply::Body::Failed, |()| reply::Body::Done(Done::default()))
}
