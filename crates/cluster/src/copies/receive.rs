//! Receives the rows that a federated cluster copies to this one, validates them, and merges them into the store.
//!
//! Only rows that a client or an operator could have created are accepted. Where this cluster has a different row that
//! wins, it *keeps* its own row and returns it in the reply, so that the sender can merge it in turn.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use tokio::time::Instant;

use super::compare::compares_purges;
use super::{Copies, NOT_LISTED};
use crate::claims::Source;
use crate::claims::bindings::{Binding, bound, bound_from};
use crate::comparison::{BATCH_BYTES, BATCH_ROWS};
use crate::federation_api::{Caller, ClusterName};
use crate::links::pending_requests;
use crate::proto::{self, Bound, CopyRows, RowsCopied, SharedRecord, frame::Body, reply, row::Row};
use crate::replicated_records::{Reach, Removal, Rules, SharedKind, merged};
use waystation_domain::clock::{Epoch, MAX_CLOCK_LEAD, Millis};
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::principal::{Kind, Principal};
use waystation_platform::time;
use waystation_store::StoreError;

/// Longest name that is accepted. A client's name has up to 256 bytes, plus a short prefix.
const MAX_NAME_BYTES: usize = 320;

/// Largest record that is accepted, which is twice the size of the largest recovery proof.
const MAX_RECORD_BYTES: usize = 16 << 10;

const KEY_BYTES: usize = 32;

impl Copies {
    /// Replies to a caller's request to compare or store rows. The caller must belong to a cluster that the operator
    /// has listed.
    pub(super) async fn answer(self: Arc<Self>, caller: Caller, ask: u64, request: Body) {
        let Some(client) = self.federation.client.get() else { return };
        // The semaphore is never closed, and the caller's quota bounds the requests that wait for it.
        let _permit = self.answers.acquire().await;
        let cluster = client.caller_identity(caller).and_then(|identity| self.federation.cluster_with(&identity));
        let reply = match (cluster, request) {
            (_, Body::CompareRows(page)) if compares_purges(&page) => self.answer_compare(caller, page).await,
            // The caller may belong to a listed cluster whose identity is not known yet, so let it retry.
            (None, _) if client.all_clusters().iter().any(|listed| client.identity(listed).is_none()) => {
                Ok(pending_requests::busy())
            }
            (None, _) => Ok(reply::Body::Failed(NOT_LISTED.to_owned())),
            // Until this store has caught up, a backdated binding could take a name that another node has bound.
            _ if !self.claims.has_all() => Ok(pending_requests::busy()),
            (Some(_), Body::CompareRows(page)) => self.answer_compare(caller, page).await,
            (Some(cluster), Body::CopyRows(batch)) if batch.rows.len() <= BATCH_ROWS => {
                self.answer_copy(&cluster, batch).await
            }
            _ => Ok(reply::Body::Failed(format!("it takes at most {BATCH_ROWS} rows at once"))),
        };
        client.reply(caller, ask, reply.unwrap_or_else(|error| reply::Body::Failed(error.to_string())));
    }

    /// Merges a batch from a caller, and replies with the rows that this cluster keeps instead.
    async fn answer_copy(&self, from: &ClusterName, batch: CopyRows) -> Result<reply::Body, StoreError> {
        // A caller can claim to be any cluster, so no watermark is passed and no key is replaced here. Instead, this
        // node sends its own binding to the address that the operator has listed, and decides by that reply.
        let mut kept = self.merge_all(from, batch.rows.into_iter().filter_map(|row| row.row).collect(), None).await?;
        if batch.is_complete {
            self.set_sent_all(from).await?;
        }
        // Bound the reply. Records may be left out, because this cluster's own comparison sends them later.
        let mut bytes = 0;
        kept.retain(|row| {
            bytes += row.encoded_len();
            bytes <= BATCH_BYTES || matches!(row, Row::Binding(_))
        });
        let kept = kept.into_iter().map(|row| proto::Row { row: Some(row) }).collect();
        Ok(reply::Body::RowsCopied(RowsCopied { kept }))
    }

    /// Merges the rows of a cluster, and returns the rows that this cluster keeps instead. Only a binding that is later
    /// than `watermark` yields to another key.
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

    /// Merges one binding, and updates the list of conflicts. Returns this cluster's binding if it differs.
    async fn merge_binding(
        &self,
        from: &ClusterName,
        offered: Bound,
        watermark: Option<Epoch>,
    ) -> Result<Option<Row>, StoreError> {
        let Some((name, offered)) = check_binding(offered) else { return Ok(self.skip()) };
        let own = self.claims.learn(&name, offered.clone(), Source::Cluster(from, watermark)).await?.binding;
        let remote = self.remote(from);
        // The key is empty if the name was released here, and is still free.
        if own.key.is_empty() || own.key == offered.key {
            remote.conflicts.lock().remove(&name);
        } else if remote.conflicts.lock().insert(&name, Instant::now()) {
            self.queues.open(from).has_news.notify_one();
        } else {
            self.metrics.drop_one("federation", "conflicts");
        }
        Ok((own != offered && !own.key.is_empty()).then(|| Row::Binding(bound(&name, &own))))
    }

    /// Stores a record if it adds something. Otherwise returns this cluster's record if it differs.
    async fn merge_record(&self, from: &ClusterName, offered: SharedRecord) -> Result<Option<Row>, StoreError> {
        if offered.kind == SharedKind::Block {
            return match self.records.blocks.check(&offered) {
                Ok(()) => self.records.merge(&offered).await.map(|_| None),
                Err(_) => Ok(self.skip()),
            };
        }
        let Some((id, offered)) = check_record(offered, time::now()) else { return Ok(self.skip()) };
        let Some(kind) = SharedKind::of(&offered.kind) else { return Ok(self.skip()) };
        // The other key's records must not replace those of the key which owns the mailbox in this cluster.
        if kind.rules().removal == Removal::WithMailbox && self.is_mailbox_in_conflict(&MailboxKey(id)) {
            return Ok(None);
        }
        match self.records.fetch_here(kind, &offered.id).await? {
            Some(own) if merged(&own, &offered) == own => Ok((own != offered).then_some(Row::Replicated(own))),
            _ => self.records.store_copy(&offered, from).await.map(|()| None),
        }
    }

    /// Counts a row that is dropped because it is invalid or of a kind that is not copied.
    fn skip(&self) -> Option<Row> {
        self.metrics.drop_one("federation", "unfit_row");
        None
    }
}

/// Decodes a binding, or returns `None` if no client could have created it. The key is copied, so that the binding does
/// not keep the whole frame in memory.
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

/// Like [`check_binding`], for a record. Also returns the decoded id. A version far in the future is rejected, because
/// no client here could ever replace that record.
fn check_record(offered: SharedRecord, now: Millis) -> Option<([u8; 32], SharedRecord)> {
    let mut id = [0; 32];
    hex::decode_to_slice(&offered.id, &mut id).ok()?;
    let is_valid = Rules::of(&offered.kind).reach == Reach::Copied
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
        let good = SharedRecord {
            kind: SharedKind::RecoveryProof.into(),
            id: "ab".repeat(32),
            expires_ms: 9,
            ..Default::default()
        };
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
