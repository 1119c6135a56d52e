//! Reads the rows of this node's store page by page, and tells what each is for the nodes that get it.

use bytes::Bytes;
use prost::Message;

use super::Evacuation;
use super::kinds::Kind;
use waystation_cluster::claims::bindings;
use waystation_cluster::convert;
use waystation_cluster::proto::row::Row;
use waystation_cluster::proto::{MailEntry, SharedRecord, StoredRecord};
use waystation_cluster::replicated_records::{self, Reach, Rules};
use waystation_domain::placement::KeyHash;
use waystation_platform::time;
use waystation_store::{MAX_KEY_BYTES, Record, RecordKind, StoreError};

/// Records that are read, and sent to another node, at a time.
const PAGE: usize = 256;

/// The last row that was read.
#[derive(Default)]
pub struct Cursor {
    key: Option<Bytes>,
    entry: Option<MailEntry>,
}

impl Evacuation {
    /// Returns those of the next rows that another store needs, which may be none; `None` after the last row.
    pub(super) async fn next_rows(&self, kind: Kind, cursor: &mut Cursor) -> Result<Option<Vec<Row>>, StoreError> {
        let entries = match kind {
            Kind::ForwardingEntries => self.mailbox.forwarding_entries(cursor.entry.as_ref()).await?,
            Kind::Tombstones => self.mailbox.tombstones(cursor.entry.as_ref()).await?,
            Kind::Records(_) | Kind::Unknown => return self.next_records(kind, cursor).await,
        };
        let Some(last) = entries.last() else { return Ok(None) };
        cursor.entry = Some(last.clone());
        // The store of this cluster that has confirmed a blob needs no pointer to itself.
        let is_needed =
            |entry: &MailEntry| entry.there.is_empty() || entry.ack_pending || !entry.destination.is_empty();
        Ok(Some(entries.into_iter().filter(is_needed).map(Row::Entry).collect()))
    }

    async fn next_records(&self, kind: Kind, cursor: &mut Cursor) -> Result<Option<Vec<Row>>, StoreError> {
        let of = if let Kind::Records(of) = kind { Some(of) } else { None };
        let prefix = of.map_or("", RecordKind::prefix).as_bytes();
        let page = self.records_of(kind).scan(prefix, cursor.key.as_deref(), PAGE, time::now()).await?;
        let Some((last, _)) = page.last() else { return Ok(None) };
        cursor.key = Some(match RecordKind::of(last) {
            // The search for unknown records skips the rest of a known kind.
            Some(known) if of.is_none() => last_key(known),
            Some(_) | None => last.clone(),
        });
        let page = page.into_iter().filter(|(key, _)| RecordKind::of(key) == of);
        Ok(Some(page.filter_map(|(key, record)| encode(of, key, record)).collect()))
    }
}

/// The largest key that a record of this kind can have.
fn last_key(kind: RecordKind) -> Bytes {
    let mut key = kind.prefix().as_bytes().to_vec();
    key.resize(MAX_KEY_BYTES, u8::MAX);
    key.into()
}

/// Returns `None` for a record that cannot be decoded: this node has ignored it too.
fn encode(kind: Option<RecordKind>, key: Bytes, record: Record) -> Option<Row> {
    Some(match kind {
        Some(RecordKind::Binding) => {
            let (name, binding) = bindings::parse(&key, &record)?;
            Row::Binding(bindings::bound(&name, &binding))
        }
        Some(RecordKind::Replicated) => Row::Replicated(SharedRecord::decode(record.value).ok()?),
        _ => Row::Record(StoredRecord { key, value: record.value, expires_ms: record.expires.map(|at| at.0) }),
    })
}

/// The kind of a row that another node has sent.
pub fn kind_of(row: &Row) -> Kind {
    match row {
        Row::Binding(_) => Kind::Records(RecordKind::Binding),
        Row::Replicated(_) => Kind::Records(RecordKind::Replicated),
        Row::Record(record) => match RecordKind::of(&record.key) {
            // In this form, these two would bypass their rules for conflicts.
            Some(RecordKind::Binding | RecordKind::Replicated) | None => Kind::Unknown,
            Some(kind) => Kind::Records(kind),
        },
        Row::Entry(entry) if entry.there.is_empty() => Kind::Tombstones,
        Row::Entry(_) => Kind::ForwardingEntries,
    }
}

/// The hash that decides which nodes own a row.
pub fn hash(row: &Row) -> KeyHash {
    match row {
        Row::Binding(bound) => convert::principal_from(bound.principal.as_ref()).map_or(KeyHash(0), |name| name.hash()),
        Row::Replicated(record) => replicated_records::hash(&record.kind, &record.id),
        Row::Record(record) => KeyHash::of(&[&record.key]),
        Row::Entry(entry) => KeyHash::of(&[&entry.mailbox]),
    }
}

/// Returns a row as it crosses between clusters; `None` if it means nothing in another, or must not come from one.
pub fn crossing(row: Row) -> Option<Row> {
    match row {
        _ if kind_of(&row).rule().is_none_or(|rule| !rule.crosses) => None,
        Row::Replicated(record) if Rules::of(&record.kind).reach == Reach::Cluster => None,
        // Only this cluster knows the name of the destination, which has the blob and delivers it by itself.
        Row::Entry(entry) if !entry.there.is_empty() => entry.ack_pending.then(|| {
            Row::Entry(MailEntry { there: Bytes::new(), destination: Bytes::new(), ack_pending: false, ..entry })
        }),
        row => Some(row),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: &'static str) -> Row {
        Row::Record(StoredRecord { key: key.into(), ..StoredRecord::default() })
    }

    #[test]
    fn trusted_keys_and_rows_about_one_cluster_do_not_cross_to_another() {
        let replicated = |kind: &str| Row::Replicated(SharedRecord { kind: kind.into(), ..SharedRecord::default() });
        let staying = ["relay/eu-1", "seen/node", "lease/sweep", "directory/peer"].map(record);
        for row in staying.into_iter().chain(["relay-key", "key-relay", "peer_pass"].map(replicated)) {
            assert_eq!(crossing(row), None);
        }
        assert_eq!(crossing(replicated("acme")), None);
        assert_eq!(crossing(replicated("recovery")), Some(replicated("recovery")));
        assert_eq!(["bind/vname", "shared/relay-key/eu-1"].map(|key| kind_of(&record(key))), [Kind::Unknown; 2]);
    }

    #[test]
    fn a_forwarding_entry_crosses_as_a_tombstone_if_its_message_is_acknowledged() {
        let tombstone = MailEntry { message: 7, expires_ms: 9, ..MailEntry::default() };
        let forwarded = MailEntry { there: "id".into(), destination: "url".into(), ..tombstone.clone() };
        assert_eq!(crossing(Row::Entry(forwarded.clone())), None);
        assert_eq!(crossing(Row::Entry(MailEntry { ack_pending: true, ..forwarded })), Some(Row::Entry(tombstone)));
    }
}
