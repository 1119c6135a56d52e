//! *Releases*, by which an operator takes a name from its key. A release makes the name's earlier bindings *void*. It
//! never expires, so that no old copy of a binding can undo it.
//!
//! A release is a record of the same kind as a [block](super::blocks), and reaches all nodes and clusters in the same
//! way. Another cluster's release counts only if its MAC proves the same operator secret.

use aws_lc_rs::hmac;
use bytes::Bytes;
use prost::Message;

use super::SharedKind;
use super::blocks::{Blocks, FOR_EVER};
use crate::convert;
use crate::proto::{SharedRecord, StoredRelease};
use waystation_domain::clock::Epoch;
use waystation_domain::digest;
use waystation_domain::principal::Principal;

/// Most names that have been released. Every node keeps them all in memory.
pub const MAX_RELEASES: usize = 20_000;

const ID_PREFIX: &str = "name/";

/// The latest release of a name.
#[derive(Debug, Clone)]
pub struct Release {
    /// The released name.
    pub name: Principal,
    /// When it was released.
    pub at: Epoch,
    /// The keys that lose and get it.
    pub terms: StoredRelease,
}

impl Release {
    /// Decodes a record; `None` if it is no release.
    #[must_use]
    pub fn of(record: &SharedRecord) -> Option<Self> {
        let is_release = record.kind == SharedKind::Block && record.id.starts_with(ID_PREFIX);
        let terms = StoredRelease::decode(is_release.then(|| record.value.clone())?).ok()?;
        Some(Self { name: convert::principal_from(terms.principal.as_ref())?, at: Epoch(record.version), terms })
    }

    /// Whether a binding is void. A key that has bound the name after the released one keeps it, so that the operator
    /// can repeat a release in a region that has missed the first.
    #[must_use]
    pub fn voids(&self, key: &Bytes, bound_at: Epoch) -> bool {
        if !self.terms.next_key.is_empty() {
            return *key != self.terms.next_key;
        }
        // The released binding may be dated in the future, which must not keep the name from being bound until then.
        let until = Epoch(self.terms.void_until);
        bound_at == until || (bound_at <= self.at && (bound_at < until || *key == self.terms.key))
    }
}

impl Blocks {
    /// Sets the secret of the regions that accept each other's releases.
    pub fn set_operator_secret(&self, secret: &[u8]) {
        self.operator_key.get_or_init(|| hmac::Key::new(hmac::HMAC_SHA256, secret));
    }

    /// The latest release of a name, if it has one.
    #[must_use]
    pub fn release(&self, name: &Principal) -> Option<Release> {
        Release::of(&self.releases.read().get(name)?.1)
    }

    /// Whether a release has made this binding void.
    #[must_use]
    pub fn is_void(&self, name: &Principal, key: &Bytes, bound_at: Epoch) -> bool {
        self.release(name).is_some_and(|release| release.voids(key, bound_at))
    }

    /// The releases whose sequence number among the [changes](Blocks::changes) is above `after`.
    pub(crate) fn releases_after(&self, after: u64) -> Vec<SharedRecord> {
        self.releases.read().values().filter(|(number, _)| *number > after).map(|(_, record)| record.clone()).collect()
    }

    /// Builds the record of a release, without storing it. Returns `None` if [`MAX_RELEASES`] other names have one.
    pub(crate) fn release_record(&self, Release { name, at, mut terms }: Release) -> Option<SharedRecord> {
        let id = format!("{ID_PREFIX}{}", hex::encode(digest(&[&[name.kind.byte()], name.name.as_bytes()])));
        let expires_ms = at.time().plus(FOR_EVER).0;
        let record =
            SharedRecord { kind: SharedKind::Block.into(), id, version: at.0, expires_ms, ..SharedRecord::default() };
        terms.principal = Some(convert::principal(&name));
        if let Some(key) = self.operator_key.get() {
            terms.mac = Bytes::copy_from_slice(hmac::sign(key, &signed(&record, &terms)).as_ref());
        }
        let has_room = self.release(&name).is_some() || self.releases.read().len() < MAX_RELEASES;
        has_room.then(|| SharedRecord { value: terms.encode_to_vec().into(), ..record })
    }

    /// Whether a release was made in a region that has this region's operator secret.
    pub(super) fn is_authentic(&self, record: &SharedRecord, terms: &StoredRelease) -> bool {
        self.operator_key.get().is_some_and(|key| hmac::verify(key, &signed(record, terms), &terms.mac).is_ok())
    }
}

/// The message that a release's MAC covers.
fn signed(record: &SharedRecord, terms: &StoredRelease) -> [u8; 32] {
    let terms = StoredRelease { mac: Bytes::new(), ..terms.clone() }.encode_to_vec();
    digest(&[record.id.as_bytes(), &record.version.to_be_bytes(), &record.expires_ms.to_be_bytes(), &terms])
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_platform::time;

    fn release(name: &str) -> Release {
        let terms = StoredRelease { key: "old".into(), void_until: 5, ..StoredRelease::default() };
        Release { name: Principal::vault(name), at: Epoch(time::now().0 << 16), terms }
    }

    #[test]
    fn only_an_unchanged_release_with_the_same_secret_is_accepted() {
        let [ours, theirs, without] = std::array::from_fn(|_| Blocks::default());
        ours.set_operator_secret(b"ours");
        theirs.set_operator_secret(b"theirs");
        let [good, foreign, bare] = [&ours, &theirs, &without].map(|by| by.release_record(release("a")).unwrap());
        assert!(ours.check(&good).is_ok() && without.check(&bare).is_err());
        let stolen = StoredRelease { next_key: "thief".into(), ..Release::of(&good).unwrap().terms };
        let stolen = SharedRecord { value: stolen.encode_to_vec().into(), ..good.clone() };
        let later = SharedRecord { version: good.version + 1, ..good };
        assert!([foreign, bare, stolen, later].iter().all(|record| ours.check(record).is_err()));
    }

    #[test]
    fn a_release_voids_earlier_bindings_and_no_later_ones() {
        let (mut release, old, new) = (release("a"), Bytes::from("old"), Bytes::from("new"));
        let later = Epoch(release.at.0 + 1);
        assert!(release.voids(&old, Epoch(6)) && release.voids(&new, Epoch(4)));
        assert!(!release.voids(&new, Epoch(6)) && !release.voids(&old, later));
        release.terms.void_until = u64::MAX;
        assert!(release.voids(&old, Epoch(u64::MAX)) && !release.voids(&new, later));
    }

    #[test]
    fn a_full_list_takes_no_new_name() {
        let blocks = Blocks::default();
        let record = |name: usize| blocks.release_record(release(&name.to_string()));
        assert!((0..MAX_RELEASES).all(|name| blocks.note(&record(name).unwrap())));
        assert!(record(MAX_RELEASES).is_none() && record(0).is_some());
    }
}
