//! Checks the rows of a federated cluster, and merges them into this one.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use tokio::time::Instant;

use super::{BATCH_BYTES, BATCH_ROWS, Copies, NOT_LISTED};
use crate::cluster::claims::bindings::{Binding, bound, bound_from};
use crate::cluster::federation_api::{Caller, ClusterName};
use crate::cluster::links::pending_requests;
use crate::cluster::proto::{self, Bound, CopyRows, RowsCopied, SharedRecord, frame::Body, reply, row::Row};
use crate::cluster::replicated_records::{COPIED, SUBSCRIPTION};
use crate::domain::clock::{Epoch, MAX_CLOCK_LEAD, Millis};
use crate::domain::mailbox::MailboxKey;
use crate::domain::principal::{Kind, Principal};
use crate::runtime::time;
use crate::store::StoreError;

/// Longest name: those of clients have up to 256 bytes, after a short prefix.
const MAX_NAME_BYTES: usize = 320;

/// Longest record, which is twice the longest recovery proof.
const MAX_RECORD_BYTES: usize = 16 << 10;

const KEY_BYTES: usize = 32;

impl Copies {
    /// Replies to a caller's request.
    pub(super) async fn answer(self: Arc<Self>, caller: Caller, ask: u64, request: Body) {
        let Some(client) = self.federation.client.get() else { return };
        // The semaphore is never closed, and the caller's quota bounds the requests that wait for it.
        let _permit = self.answers.acquire().await;
        let cluster = client.caller_identity(caller).and_then(|identity| self.federation.cluster_with(&identity));
        let reply = match (cluster, request) {
            // A cluster that has not answered yet may be that of the caller.
            (None, _) if client.all_clusters().iter().any(|listed| client.identity(listed).is_none()) => {
                Ok(pending_requests::busy())
            }
            (None, _) => Ok(reply::Body::Failed(NOT_LISTED.to_owned())),
            // A backdated binding for a name that this store lacks would win against that of another node.
            _ if !self.claims.has_all() => Ok(pending_requests::busy()),
            (Some(_), Body::CompareRows(page)) => self.answer_compare(caller, page).await,
            (Some(cluster), Body::CopyRows(batch)) if batch.rows.len() <= BATCH_ROWS => {
                self.answer_copy(&cluster, batch).await
            }
            _ => Ok(reply::Body::Failed(format!("it takes at most {BATCH_ROWS} rows at once"))),
        };
        client.reply(caller, ask, reply.unwrap_or_else(|error| reply::Body::Failed(error.to_string())));
    }

    async fn answer_copy(&self, from: &ClusterName, batch: CopyRows) -> Result<reply::Body, StoreError> {
        // A caller may give any name for its cluster, so no key is replaced here. This node sends a binding in conflict
        // to the address that the operator has listed, and decides by the reply.
        let mut kept = self.merge_all(from, batch.rows.into_iter().filter_map(|row| row.row).collect(), None).await?;
        if batch.is_complete {
            self.set_sent_all(from).await?;
        }
        // The caller gets newer records in any case, when this cluster compares its stores.
        let mut bytes = 0;
        kept.retain(|row| {
            bytes += row.encoded_len();
            bytes <= BATCH_BYTES || matches!(row, Row::Binding(_))
        });
        let kept = kept.into_iter().map(|row| proto::Row { row: Some(row) }).collect();
        Ok(reply::Body::RowsCopied(RowsCopied { kept }))
    }

    /// Merges the rows of a cluster, and returns those that this one keeps instead. Only a binding after `watermark`
    /// yields to another key.
    pub(super) async fn merge_all(
        &self,
        from: &ClusterName,
        rows: Vec<Row>,
        watermark: Option<Epoch>,
    ) -> Result<Vec<Row>, StoreError> {
        let merge = |row| async move {
            match row {
                Row::Binding(offered) => self.merge_binding(from, offered, watermark).await,
                Row::Replicated(offered) => self.merge_record(from, offered).await,
                Row::Record(_) | Row::Entry(_) => Ok(self.skip()),
            }
        };
        join_all(rows.into_iter().map(merge)).await.into_iter().filter_map(Result::transpose).collect()
    }

    async fn merge_binding(
        &self,
        from: &ClusterName,
        offered: Bound,
        watermark: Option<Epoch>,
    ) -> Result<Option<Row>, StoreError> {
        let Some((name, offered)) = check_binding(offered) else { return Ok(self.skip()) };
        let own = self.claims.learn_from_cluster(&name, offered.clone(), from, watermark).await?;
        let peer = self.peer(from);
        if own.key == offered.key {
            peer.conflicts.lock().remove(&name);
        } else if peer.conflicts.lock().insert(&name, Instant::now()) {
            self.queues.open(from).has_news.notify_one();
        } else {
            self.metrics.drop_one("federation", "conflicts");
        }
        Ok((own != offered).then(|| Row::Binding(bound(&name, &own))))
    }

    async fn merge_record(&self, from: &ClusterName, offered: SharedRecord) -> Result<Option<Row>, StoreError> {
        let Some((id, offered)) = check_record(offered, time::now()) else { return Ok(self.skip()) };
        // The subscription of the other key would replace that of this cluster's owner.
        if offered.kind == SUBSCRIPTION && self.is_mailbox_in_conflict(&MailboxKey(id)) {
            return Ok(None);
        }
        match self.records.fetch_here(&offered.kind, &offered.id).await? {
            Some(own) if own.version >= offered.version => Ok((own != offered).then_some(Row::Replicated(own))),
            _ => self.records.store_copy(&offered, from).await.map(|()| None),
        }
    }

    fn skip(&self) -> Option<Row> {
        self.metrics.drop_one("federation", "unfit_row");
        None
    }
}

/// Returns a binding that a client could have made. Its key is copied, so as not to keep the whole frame in memory.
fn check_binding(offered: Bound) -> Option<(Principal, Binding)> {
    let (name, Binding { key, bound_at }) = bound_from(offered)?;
    let is_bindable = match name.kind {
        Kind::Vault => true,
        Kind::Mailbox => name.token().is_some() || name.name.eq_ignore_ascii_case(&hex::encode(&key)),
        Kind::Session | Kind::Peer => false,
    };
    let is_valid = is_bindable && key.len() == KEY_BYTES && name.name.len() <= MAX_NAME_BYTES;
    is_valid.then(|| (name, Binding { key: Bytes::copy_from_slice(&key), bound_at }))
}

/// The same for a record, with its id decoded. No client here could replace one with a version far in the future.
fn check_record(offered: SharedRecord, now: Millis) -> Option<([u8; 32], SharedRecord)> {
    let mut id = [0; 32];
    hex::decode_to_slice(&offered.id, &mut id).ok()?;
    let is_valid = COPIED.contains(&offered.kind.as_str())
        && offered.tag.is_empty()
        && offered.encoded_len() <= MAX_RECORD_BYTES
        && Epoch(offered.version).time() <= now.plus(MAX_CLOCK_LEAD)
        && offered.expires_ms > now.0;
    is_valid.then(|| (id, SharedRecord { value: Bytes::copy_from_slice(&offered.value), ..offered }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bindings_that_a_client_could_have_made_are_taken() {
        let is_taken = |name: Principal, key: &[u8]| {
            check_binding(bound(&name, &Binding { key: key.to_vec().into(), bound_at: Epoch(1) })).is_some()
        };
        let key = [7; KEY_BYTES];
        assert!(is_taken(Principal::vault("a"), &key) && is_taken(Principal::mailbox_token(&"t".repeat(256)), &key));
        assert!(is_taken(Principal::mailbox_client(&hex::encode(key)), &key));
        assert!(!is_taken(Principal::mailbox_client(&hex::encode([8; KEY_BYTES])), &key));
        assert!(!is_taken(Principal::vault("a"), &key[1..]) && !is_taken(Principal::session("a"), &key));
        assert!(!is_taken(Principal::vault(&"a".repeat(MAX_NAME_BYTES + 1)), &key));
    }

    #[test]
    fn only_records_that_a_client_could_have_made_are_taken() {
        let good = SharedRecord { kind: SUBSCRIPTION.into(), id: "ab".repeat(32), expires_ms: 9, ..Default::default() };
        let bad = [
            SharedRecord { kind: "peer-watermark".into(), ..good.clone() },
            SharedRecord { id: "ab".into(), ..good.clone() },
            SharedRecord { tag: "tag".into(), ..good.clone() },
            SharedRecord { value: vec![0; MAX_RECORD_BYTES].into(), ..good.clone() },
            SharedRecord { version: u64::MAX, ..good.clone() },
            SharedRecord { expires_ms: 1, ..good.clone() },
        ];
        assert_eq!(bad.map(|record| check_record(record, Millis(1)).is_some()), [false; 6]);
        assert!(check_record(good, Millis(1)).is_some());
    }
}
