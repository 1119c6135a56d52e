//! The index of registrations by namespace, and the pages that peers discover.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use libp2p::PeerId;

use crate::replicated::Account;
use crate::replicated::table::{Entries, Entry, Index, Position, Table, newer, older};
use crate::streams::RecordFormat;
use waystation_config::P2pConfig;
use waystation_domain::clock::{Epoch, Millis};
use waystation_wire::p2p::peer_record::{FORMATS, LEGACY, STANDARD};

use super::cookie::{Cookie, SETTLING_MILLIS};
use super::refusal::RendezvousRefusal;
use super::registration::Registration;

/// Maximum size of a page. Clients read no more than 1 MiB.
const MAX_PAGE_BYTES: usize = 900 << 10;

pub type RegistrationTable = Table<Registration, Namespaces>;

/// An index of registrations by namespace.
#[derive(Debug, Default)]
pub struct Namespaces {
    namespaces: HashMap<Arc<str>, Namespace>,
    /// The registrations of all namespaces.
    all: ByFormat,
}

#[derive(Debug, Default)]
struct Namespace {
    registrations: ByFormat,
    /// Number of registrations, tombstones included.
    entries: usize,
}

/// Registrations by the format of their records, without tombstones.
type ByFormat = [Entries<Registration>; FORMATS.len()];

impl Namespaces {
    /// The registrations in a namespace, or in all, with records in this format.
    fn registrations(&self, namespace: Option<&str>, format: usize) -> Option<&Entries<Registration>> {
        let registrations = match namespace {
            None => &self.all,
            Some(name) => &self.namespaces.get(name)?.registrations,
        };
        registrations.get(format)
    }
}

impl Index<Registration> for Namespaces {
    /// All registrations in a namespace share its text.
    fn intern(&self, registration: Registration) -> Registration {
        match self.namespaces.get_key_value(&registration.namespace) {
            Some((known, _)) => Registration { namespace: known.clone(), ..registration },
            None => registration,
        }
    }

    fn insert(&mut self, position: Position, registration: &Arc<Registration>) {
        let namespace = self.namespaces.entry(registration.namespace.clone()).or_default();
        namespace.entries += 1;
        if !registration.is_tombstone() {
            namespace.registrations[registration.format].insert(position, registration.clone());
            self.all[registration.format].insert(position, registration.clone());
        }
    }

    fn remove(&mut self, position: Position, registration: &Registration) {
        self.all[registration.format].remove(&position);
        if let Some(namespace) = self.namespaces.get_mut(&registration.namespace) {
            namespace.registrations[registration.format].remove(&position);
            namespace.entries -= 1;
            if namespace.entries == 0 {
                self.namespaces.remove(&registration.namespace);
            }
        }
    }
}

impl RegistrationTable {
    /// Checks the limits for a registration from a client, and returns the account to charge. The limits on numbers
    /// apply if the peer is not yet registered in the namespace. The limits on memory apply if the registration takes
    /// more than the one that it replaces.
    ///
    /// # Errors
    /// The limit that is reached.
    pub fn check_limits(&self, new: &Registration, config: &P2pConfig) -> Result<Option<Account>, RendezvousRefusal> {
        let replaced = self.get(&new.key());
        if replaced.is_none() && self.usage(&new.peer).entries >= config.peer_max_registrations {
            return Err(RendezvousRefusal::PeerFull);
        }
        let adds_one = !new.is_tombstone() && replaced.is_none_or(|replaced| replaced.is_tombstone());
        if adds_one && self.count(&new.namespace) >= config.namespace_max_registrations {
            return Err(RendezvousRefusal::NamespaceFull);
        }
        self.check_memory(new, config.registrations_bytes, RendezvousRefusal::Full, RendezvousRefusal::AddressFull)
    }

    /// The number of registrations in a namespace, without tombstones.
    #[must_use]
    pub fn count(&self, namespace: &str) -> usize {
        self.index.namespaces.get(namespace).map_or(0, |known| known.registrations.iter().map(BTreeMap::len).sum())
    }

    /// The tombstone that replaces the registration under `key`, and lasts as long. If there is no registration here,
    /// the tombstone lasts as long as the longest one that may still arrive from another node, and is charged to
    /// `account`.
    ///
    /// # Errors
    /// The limit that is reached, if there is no registration here.
    pub fn tombstone(
        &self,
        key: &(Arc<str>, PeerId),
        stamp: Epoch,
        account: Option<Account>,
        config: &P2pConfig,
        now: Millis,
    ) -> Result<Registration, RendezvousRefusal> {
        if let Some(registration) = self.get(key).filter(|registration| !registration.is_tombstone()) {
            return Ok(Registration { record: Bytes::new(), stamp, ..(**registration).clone() });
        }
        let mut tombstone = Registration { stamp, account, ..Registration::longest_tombstone(key, now) };
        tombstone.account = self.check_limits(&tombstone, config)?;
        Ok(tombstone)
    }

    /// The format of the records that `peer` gets from a namespace, or from all: the one in which it signs its own. If
    /// neither `signs` nor a registration of the peer tells it, the peer is taken for one of those that it looks for:
    /// most applications use one implementation, and a namespace of their own.
    #[must_use]
    pub fn format_for(&self, peer: &PeerId, signs: RecordFormat, namespace: Option<&str>) -> usize {
        // The format of a tombstone may be made up.
        let own = namespace.and_then(|name| self.get(&(name.into(), *peer))).filter(|own| !own.is_tombstone());
        let count = |format| self.index.registrations(namespace, format).map_or(0, BTreeMap::len);
        match (signs, own) {
            (RecordFormat::Known(format), _) => format,
            (_, Some(own)) => own.format,
            (RecordFormat::Unsigned, None) if count(LEGACY) > 0 => LEGACY,
            _ if count(LEGACY) > count(STANDARD) => LEGACY,
            _ => STANDARD,
        }
    }

    /// A page of registrations in a namespace, or in all, with records in this format, and the cookie for the next
    /// page. It has at most `length` registrations, and none that `cookie` covers. Without a cookie, the newest come
    /// first. With one, registrations that are newer than those it covers come first, then the older ones.
    pub fn discover(
        &self,
        namespace: Option<&str>,
        format: usize,
        cookie: Option<Cookie>,
        length: usize,
        now: Millis,
    ) -> (Vec<Arc<Registration>>, Cookie) {
        let none = BTreeMap::new();
        let registrations = self.index.registrations(namespace, format).unwrap_or(&none);
        let mut page = Page { registrations: Vec::new(), bytes: 0, length };
        let settled = Epoch(now.0.saturating_sub(SETTLING_MILLIS) << 16);
        let cookie = match cookie {
            None => {
                let newest = registrations.last_key_value().map_or(Epoch::default(), |((stamp, _), _)| *stamp);
                let low = page.fill(registrations.values().rev()).unwrap_or(newest);
                let high = newest.min(settled);
                Cookie { low, high, reached: high }
            }
            Some(Cookie { low, high, reached }) => {
                // After a full page the client asks for the next one, which must not begin with the same registrations.
                // If it asks late, it gets them again, with those that have arrived between them.
                let is_next = reached > high.max(settled);
                let from = if is_next { reached } else { high };
                let newest = page.fill(newer(registrations, from)).unwrap_or(from);
                let low = page.fill(older(registrations, low)).unwrap_or(low);
                let high = if is_next { high } else { newest.min(settled) };
                Cookie { low, high, reached: if page.is_full() { newest } else { high } }
            }
        };
        (page.registrations, cookie)
    }
}

/// A page that is being filled.
struct Page {
    registrations: Vec<Arc<Registration>>,
    bytes: usize,
    length: usize,
}

impl Page {
    fn is_full(&self) -> bool {
        self.registrations.len() >= self.length || self.bytes >= MAX_PAGE_BYTES
    }

    /// Adds registrations in order until the page is full. Returns the stamp of the last one. Registrations with the
    /// same stamp are added together, because a cookie cannot tell them apart.
    fn fill<'a>(&mut self, registrations: impl Iterator<Item = &'a Arc<Registration>>) -> Option<Epoch> {
        let mut last = None;
        for registration in registrations {
            if self.is_full() && last != Some(registration.stamp) {
                break;
            }
            last = Some(registration.stamp);
            self.bytes += registration.record.len() + registration.namespace.len() + 32;
            self.registrations.push(registration.clone());
        }
        last
    }
}

#[cfg(test)]
mod tests;
