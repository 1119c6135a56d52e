//! A key binding, and its forms on disk and on the wire.

use bytes::{BufMut, Bytes, BytesMut};

use crate::convert;
use crate::proto::{BindingFound, Bound};
use waystation_domain::clock::Epoch;
use waystation_domain::principal::{Kind, Principal};
use waystation_store::{Record, RecordKind};

pub(super) const PREFIX: &[u8] = RecordKind::Binding.prefix().as_bytes();

/// The key that owns a name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Binding {
    /// The public key.
    pub key: Bytes,
    /// Epoch at which the key was first used for the name.
    pub bound_at: Epoch,
}

impl Binding {
    /// Whether this binding wins against `other`.
    #[must_use]
    pub fn beats(&self, other: &Self) -> bool {
        (self.bound_at, &self.key) < (other.bound_at, &other.key)
    }
}

/// Returns the name and the binding in a record; `None` if it is of another kind.
#[must_use]
pub fn parse(row: &[u8], record: &Record) -> Option<(Principal, Binding)> {
    Some((principal_in(PREFIX, row)?, decode(&record.value)?))
}

/// Encodes a binding for other nodes.
#[must_use]
pub fn bound(principal: &Principal, binding: &Binding) -> Bound {
    Bound { principal: Some(convert::principal(principal)), key: binding.key.clone(), bound_at: binding.bound_at.0 }
}

/// Decodes the binding that another node has sent; `None` if this release does not know its kind of name.
#[must_use]
pub fn bound_from(bound: Bound) -> Option<(Principal, Binding)> {
    let principal = convert::principal_from(bound.principal.as_ref())?;
    Some((principal, Binding { key: bound.key, bound_at: Epoch(bound.bound_at) }))
}

pub(super) fn binding_found(binding: &Binding) -> BindingFound {
    BindingFound { key: binding.key.clone(), bound_at: binding.bound_at.0, is_new: false }
}

/// The key of the record that binds a name.
#[must_use]
pub fn key_of(principal: &Principal) -> Bytes {
    row(PREFIX, principal)
}

pub(super) fn row(prefix: &[u8], principal: &Principal) -> Bytes {
    Bytes::from([prefix, &[principal.kind.byte()], principal.name.as_bytes()].concat())
}

pub(super) fn principal_in(prefix: &[u8], row: &[u8]) -> Option<Principal> {
    let (byte, name) = row.strip_prefix(prefix)?.split_first()?;
    let kind = [Kind::Vault, Kind::Session, Kind::Mailbox, Kind::Peer].into_iter().find(|kind| kind.byte() == *byte)?;
    Some(Principal { kind, name: std::str::from_utf8(name).ok()?.into() })
}

pub(super) fn encode(binding: &Binding) -> Bytes {
    let mut value = BytesMut::with_capacity(8 + binding.key.len());
    value.put_u64(binding.bound_at.0);
    value.put_slice(&binding.key);
    value.freeze()
}

pub(super) fn decode(value: &Bytes) -> Option<Binding> {
    let bound_at = u64::from_be_bytes(value.get(..8)?.try_into().ok()?);
    Some(Binding { key: value.slice(8..), bound_at: Epoch(bound_at) })
}
