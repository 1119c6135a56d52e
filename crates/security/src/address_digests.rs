//! The digests that are stored and shown in place of a client's address. They have a key, because anybody can try all
//! IPv4 addresses against a plain hash.
//!
//! Blocks and refusals must outlast a replaced secret, and hold in other regions. So a node knows further keys besides
//! its own, and an address has several *spellings*: one under each key, and the plain hash that releases up to 0.5.0
//! have stored. To get from one spelling to the others, a digest is the start of the plain hash, encrypted in the
//! manner of SIV (RFC 5297): a MAC of these bytes comes first, and also selects the pad that hides them.

use std::fmt;
use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;
use aws_lc_rs::hmac;

use super::cluster_secret::ClusterSecret;
use super::limiter::DigestKey;
use waystation_domain::address::AddressKey;

/// Most keys that a node knows. Each secret that any region has ever had accounts for one.
pub const MAX_KEYS: usize = 256;

/// The key under which a cluster of 0.6.0 without a secret has stored its digests. Such a cluster saved no keys, so every
/// node knows this one. Anybody can compute it, so it serves only to recognise those digests.
static UNPROTECTED: LazyLock<Option<Arc<Key>>> =
    LazyLock::new(|| ClusterSecret::unprotected().address_key().ok().map(Key::new));

/// What all spellings of an address have in common: the start of its plain hash. It must not be stored or shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint([u8; 8]);

impl From<AddressKey> for Fingerprint {
    fn from(address: AddressKey) -> Self {
        Self(halves(DigestKey::of_address(address))[0])
    }
}

struct Key {
    bytes: [u8; 32],
    mac: hmac::Key,
}

impl Key {
    fn new(bytes: [u8; 32]) -> Arc<Self> {
        Arc::new(Self { bytes, mac: hmac::Key::new(hmac::HMAC_SHA256, &bytes) })
    }

    fn encrypt(&self, Fingerprint(plain): Fingerprint) -> DigestKey {
        let tag = self.mac(b't', plain);
        DigestKey((u128::from(tag) << 64 | u128::from(self.padded(tag, plain))).to_be_bytes())
    }

    /// Returns `None` for any digest that this key has not made.
    fn decrypt(&self, digest: DigestKey) -> Option<Fingerprint> {
        let [tag, hidden] = halves(digest);
        let tag = u64::from_be_bytes(tag);
        let plain = self.padded(tag, hidden).to_be_bytes();
        (self.mac(b't', plain) == tag).then_some(Fingerprint(plain))
    }

    fn padded(&self, tag: u64, bytes: [u8; 8]) -> u64 {
        self.mac(b'p', tag.to_be_bytes()) ^ u64::from_be_bytes(bytes)
    }

    fn mac(&self, purpose: u8, bytes: [u8; 8]) -> u64 {
        let mut message = [purpose; 9];
        message[1..].copy_from_slice(&bytes);
        let mac = hmac::sign(&self.mac, &message);
        u64::from_be_bytes(std::array::from_fn(|at| mac.as_ref()[at]))
    }
}

fn halves(digest: DigestKey) -> [[u8; 8]; 2] {
    [0, 8].map(|start| std::array::from_fn(|at| digest.0[start + at]))
}

/// The keys that a node knows. Its own is the first, and is random until it is set.
pub struct AddressDigests(ArcSwap<Vec<Arc<Key>>>);

impl Default for AddressDigests {
    fn default() -> Self {
        Self(ArcSwap::from_pointee(vec![Key::new(rand::random())]))
    }
}

impl fmt::Debug for AddressDigests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AddressDigests").finish_non_exhaustive()
    }
}

impl AddressDigests {
    /// Makes this the node's own key, and forgets all others.
    pub fn set_key(&self, key: [u8; 32]) {
        self.0.store(Arc::new(vec![Key::new(key)]));
    }

    /// Adds a further key. Beyond [`MAX_KEYS`], it replaces the one that was added first.
    pub fn add_key(&self, key: [u8; 32]) {
        self.0.rcu(|known| {
            let mut keys = Vec::clone(known);
            if keys.iter().all(|known| known.bytes != key) {
                keys.push(Key::new(key));
            }
            if keys.len() > MAX_KEYS {
                keys.remove(1);
            }
            keys
        });
    }

    /// Returns all keys, the node's own first.
    #[must_use]
    pub fn keys(&self) -> Vec<[u8; 32]> {
        self.0.load().iter().map(|key| key.bytes).collect()
    }

    /// Returns the digest of an address under the node's own key.
    #[must_use]
    pub fn of(&self, address: AddressKey) -> DigestKey {
        self.0.load()[0].encrypt(address.into())
    }

    /// Returns any spelling of an address, or any other plain hash, under the node's own key.
    #[must_use]
    pub fn conceal(&self, digest: DigestKey) -> DigestKey {
        self.0.load()[0].encrypt(self.fingerprint(digest))
    }

    /// Returns the fingerprint of any spelling.
    #[must_use]
    pub fn fingerprint(&self, digest: DigestKey) -> Fingerprint {
        self.0
            .load()
            .iter()
            .chain(&*UNPROTECTED)
            .find_map(|key| key.decrypt(digest))
            .unwrap_or(Fingerprint(halves(digest)[0]))
    }

    /// Returns all spellings of an address.
    pub fn spellings(&self, address: AddressKey) -> impl Iterator<Item = DigestKey> + use<> {
        let plain = DigestKey::of_address(address);
        self.with_keyed(plain, Fingerprint(halves(plain)[0]))
    }

    /// Returns a digest, and then its spelling under each key. If it is not that of an address, those match nothing.
    pub fn respellings(&self, digest: DigestKey) -> impl Iterator<Item = DigestKey> + use<> {
        self.with_keyed(digest, self.fingerprint(digest))
    }

    fn with_keyed(&self, first: DigestKey, plain: Fingerprint) -> impl Iterator<Item = DigestKey> + use<> {
        let keys = self.0.load_full();
        let unprotected = UNPROTECTED.as_ref().filter(|it| keys.iter().all(|key| key.bytes != it.bytes));
        let keyed = (0..keys.len()).map(move |at| keys[at].encrypt(plain));
        let keyed = keyed.chain(unprotected.into_iter().map(move |key| key.encrypt(plain)));
        std::iter::once(first).chain(keyed.filter(move |digest| *digest != first))
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn address(host: u8) -> AddressKey {
        IpAddr::from([192, 0, 2, host]).into()
    }

    fn with_key(byte: u8) -> AddressDigests {
        let digests = AddressDigests::default();
        digests.set_key([byte; 32]);
        digests
    }

    #[test]
    fn a_digest_depends_on_the_address_and_the_key_and_never_changes() {
        assert_eq!(hex::encode(with_key(1).of(address(1)).0), "10cd6f26b2b6282cc110a7334f7816f6");
        let others = [with_key(1).of(address(2)), with_key(2).of(address(1)), DigestKey::of_address(address(1))];
        for half in others.into_iter().flat_map(halves) {
            assert!(!halves(with_key(1).of(address(1))).contains(&half));
        }
    }

    #[test]
    fn only_its_key_leads_from_a_digest_to_the_other_spellings() {
        let (here, there) = (with_key(1), with_key(2).of(address(1)));
        assert_ne!(here.conceal(there), here.of(address(1)));
        here.add_key([2; 32]);
        let unprotected = UNPROTECTED.as_ref().unwrap().encrypt(address(1).into());
        let all = [DigestKey::of_address(address(1)), here.of(address(1)), there, unprotected];
        assert_eq!(Vec::from_iter(here.spellings(address(1))), all);
        assert_eq!(Vec::from_iter(here.respellings(there)), [there, all[1], unprotected]);
        assert_eq!(all.map(|digest| here.conceal(digest)), [all[1]; 4]);
    }

    #[test]
    fn a_full_list_keeps_the_own_key_and_the_latest() {
        let digests = with_key(0);
        let numbered = |number: usize| std::array::from_fn(|at| if at < 2 { number.to_le_bytes()[at] } else { 9 });
        (0..MAX_KEYS).flat_map(|number| [number; 2]).for_each(|number| digests.add_key(numbered(number)));
        assert_eq!(digests.keys(), Vec::from_iter([[0; 32]].into_iter().chain((1..MAX_KEYS).map(numbered))));
    }
}
