//! Recovery proofs, kept as replicated records so that every node of every region finds them.
//!
//! A proof stored by a client with a proven key can be replaced and purged with that key only. Every client may read
//! any proof.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;

use super::{Connections, Request};
use crate::refusal::{BlobRefusal, FrameRefusal};
use crate::session::{Outcome, Session, acknowledgment, frame};
use waystation_cluster::proto::SharedRecord;
use waystation_cluster::replicated_records::SharedKind;
use waystation_cluster::replicated_records::proof::{StoredProof, decode, encode};
use waystation_domain::clock::{Epoch, HybridClock, Millis};
use waystation_observe::work::Work;
use waystation_platform::time;
use waystation_store::StoreError;
use waystation_wire::vauchi::outgoing::{RecoveryProof, RelayPayload};
use waystation_wire::vauchi::payload::{RecoveryKeyHash, RecoveryProofQuery, RecoveryProofStore, Status};

const TTL: Duration = Duration::from_secs(90 * 24 * 3600);

/// How far writes of clients without a proven key are dated back, in milliseconds. That is longer than a write takes,
/// even if the clocks of two nodes differ by seconds.
const DATED_BACK_MS: u64 = 60_000;

const MAX_PROOF_BYTES: usize = 8 << 10;

/// The number of hashes in a query that count as one request against the rate, and that are looked up at once.
pub const HASHES_PER_REQUEST: usize = 50;

/// Maximum number of hashes in one query.
const MAX_QUERIED: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Written {
    /// There was no proof before.
    New,
    /// There was one.
    Replaced,
    /// Nothing is written, because another key owns the proof.
    Refused,
}

impl Connections {
    pub(super) fn recovery_store(self: &Arc<Self>, request: Request<'_>, store: RecoveryProofStore) {
        let Some(hash) = store.key_hash else { return self.ignore(request, FrameRefusal::Hash) };
        if store.proof_data.len() > MAX_PROOF_BYTES {
            return self.refuse(request, BlobRefusal::ProofSize);
        }
        let this = self.clone();
        let session = request.session.clone();
        let id = request.id.to_owned();
        request.run(true, async move {
            let written = this.write_proof(&session, hash, Some(store.proof_data)).await;
            this.context.metrics.work.record(Work::Records, &written);
            match written {
                Ok(Written::Refused) => this.failed(&session, &id, BlobRefusal::Unproven),
                Ok(written) => {
                    this.context.metrics.mailbox.recovery_stored.inc();
                    if written == Written::New {
                        this.count_proof(hash, 1);
                    }
                    Outcome::answer(acknowledgment(&id, Status::Stored))
                }
                Err(error) => this.failed(&session, &id, this.context.record_refused("recovery", &error)),
            }
        });
    }

    /// Answers a query with all the proofs that exist, or refuses it. A response without one of them would say that
    /// there is none.
    pub(super) fn recovery_query(self: &Arc<Self>, request: Request<'_>, query: RecoveryProofQuery) {
        let mut hashes = query.key_hashes;
        hashes.sort_unstable();
        hashes.dedup();
        if hashes.len() > MAX_QUERIED {
            return self.refuse(request, BlobRefusal::QuerySize);
        }
        let (this, session, id) = (self.clone(), request.session.clone(), request.id.to_owned());
        request.run(true, async move {
            this.find_proofs(&session, &hashes)
                .await
                .map_or_else(|why| this.failed(&session, &id, why), Outcome::answer)
        });
    }

    /// Returns the frame that answers a query.
    async fn find_proofs(&self, session: &Session, hashes: &[RecoveryKeyHash]) -> Result<Bytes, BlobRefusal> {
        // Half of the outbox stays free for other frames.
        let room = session.channel.limit().min(session.channel.outbox.limit() / 2);
        let too_large =
            if room == session.channel.limit() { BlobRefusal::QuerySize } else { BlobRefusal::ResponseSize };
        let mut proofs = Vec::new();
        let mut bytes = 0;
        for some in hashes.chunks(HASHES_PER_REQUEST) {
            let found = try_join_all(some.iter().map(|hash| self.find_proof(*hash))).await?;
            bytes += found.iter().flatten().map(Bytes::len).sum::<usize>();
            // Each byte takes at least two characters in JSON.
            if 2 * bytes > room {
                return Err(too_large);
            }
            proofs.extend(some.iter().zip(found).filter_map(|(hash, proof)| Some((*hash, proof?))));
        }
        let proofs: Vec<_> =
            proofs.iter().map(|(hash, proof)| RecoveryProof { key_hash: *hash, proof_data: proof }).collect();
        let answer = frame(RelayPayload::RecoveryProofResponse(&proofs));
        if answer.len() <= room { Ok(answer) } else { Err(too_large) }
    }

    /// Returns `None` only if all nodes that may have the proof have said that they lack it.
    async fn find_proof(&self, hash: RecoveryKeyHash) -> Result<Option<Bytes>, BlobRefusal> {
        let found = self.context.cluster.records.look_up(SharedKind::RecoveryProof, &hash.to_string()).await;
        match found.map_err(|error| self.context.record_refused("recovery", &error))? {
            (None, false) => Err(BlobRefusal::NoAnswer),
            (record, _) => Ok(record.and_then(|record| decode(&record.value, record.version)?.proof)),
        }
    }

    /// Deletes a proof; false if there is none, or another key owns it.
    pub(super) async fn purge_proof(&self, session: &Session, hash: RecoveryKeyHash) -> Result<bool, StoreError> {
        let there = self.read_proof(hash).await?.is_some_and(|stored| stored.proof.is_some());
        let purged = there && self.write_proof(session, hash, None).await? == Written::Replaced;
        if purged {
            self.count_proof(hash, -1);
        }
        Ok(purged)
    }

    /// Corrects the metric of stored proofs by their number in the store, which leaves out expired ones.
    pub async fn count_proofs(&self) {
        let has_proof =
            |record: &SharedRecord| decode(&record.value, record.version).is_some_and(|stored| stored.proof.is_some());
        let metric = &self.context.metrics.mailbox.recovery_proofs;
        let before = metric.get();
        match self.context.cluster.records.count_owned(SharedKind::RecoveryProof, has_proof).await {
            // Adds the difference, so that changes made during the count stay in the metric.
            Ok(proofs) => {
                metric.inc_by(i64::try_from(proofs).unwrap_or(i64::MAX).saturating_sub(before));
            }
            Err(error) => self.context.store_failed("recovery", &error),
        }
    }

    /// Adds to the metric of stored proofs if this node is the one that counts this proof.
    fn count_proof(&self, hash: RecoveryKeyHash, change: i64) {
        if self.context.cluster.records.is_first_owner(SharedKind::RecoveryProof, &hash.to_string()) {
            self.context.metrics.mailbox.recovery_proofs.inc_by(change);
        }
    }

    /// Replaces the stored proof, unless another key owns it.
    async fn write_proof(
        &self,
        session: &Session,
        hash: RecoveryKeyHash,
        proof: Option<Bytes>,
    ) -> Result<Written, StoreError> {
        let known = self.read_proof(hash).await?;
        if let Some(StoredProof { owner: Some(owner), proof: Some(_), .. }) = &known
            && session.who.key.as_ref() != Some(owner)
        {
            return Ok(Written::Refused);
        }
        let had_proof = known.as_ref().is_some_and(|stored| stored.proof.is_some());
        let replaced = Epoch(known.map_or(0, |stored| stored.version));
        let version = match session.who.key {
            Some(_) => self.context.cluster.claims.next_epoch(replaced),
            None => unproven_version(replaced, time::now()),
        };
        let owner = session.who.key.filter(|_| proof.is_some());
        let record = SharedRecord {
            kind: SharedKind::RecoveryProof.into(),
            id: hash.to_string(),
            tag: String::new(),
            value: encode(owner.as_ref(), proof.as_deref()),
            version: version.0,
            expires_ms: time::now().plus(TTL).0,
        };
        self.context.cluster.records.store(record).await?;
        Ok(if had_proof { Written::Replaced } else { Written::New })
    }

    async fn read_proof(&self, hash: RecoveryKeyHash) -> Result<Option<StoredProof>, StoreError> {
        let found = self.context.cluster.records.fetch(SharedKind::RecoveryProof, &hash.to_string()).await?;
        Ok(found.and_then(|record| decode(&record.value, record.version)))
    }
}

/// The version of a write by a client without a proven key, which replaces the version `replaced`.
///
/// Every node keeps the largest version. So a proof that its owner stores at the same moment, on whichever node, stays
/// although this write did not find it.
fn unproven_version(replaced: Epoch, now: Millis) -> Epoch {
    let past = Millis(now.0.saturating_sub(DATED_BACK_MS));
    HybridClock::default().tick(past).max(Epoch(replaced.0.saturating_add(1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_crypto::ed25519::PublicKey;

    #[test]
    fn a_write_without_a_key_is_newer_than_what_it_replaces_and_older_than_what_an_owner_writes_meanwhile() {
        let now = Millis(1_771_000_000_000);
        let owners = HybridClock::default().tick(now);
        assert!(unproven_version(Epoch(0), now.plus(Duration::from_secs(10))) < owners);
        assert!(unproven_version(owners, now) > owners);
        let first = unproven_version(Epoch(0), now);
        assert!(unproven_version(first, now) > first);
    }

    #[test]
    fn a_recovery_record_is_decoded_as_it_was_encoded() {
        let owner = PublicKey([7; 32]);
        for (owner, proof) in [(None, None), (None, Some(&b""[..])), (Some(&owner), Some(b"abc")), (Some(&owner), None)]
        {
            let stored = decode(&encode(owner, proof), 3).unwrap();
            assert_eq!((stored.owner.as_ref(), stored.proof.as_deref(), stored.version), (owner, proof, 3));
        }
        assert!(decode(&Bytes::new(), 0).is_none());
        assert!(decode(&Bytes::from_static(&[2, 1, 1]), 0).is_none());
    }
}
