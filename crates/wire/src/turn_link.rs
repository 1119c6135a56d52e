//! The encrypted datagram between the TURN servers of a cluster.
//!
//! ```text
//! version 1 | key id 8 | counter 8 | ciphertext | tag 16
//! ciphertext: kind and family 1 | from 6 or 18 | to 6 or 18 | data
//! ```
//!
//! The upper half of the byte before the addresses is the [`Kind`], the lower half their family: 4 or 6. Each address
//! ends with its port.
//!
//! Datagrams are encrypted with ChaCha20-Poly1305 (RFC 8439), which also authenticates the header. Each run of a node
//! has a key for each run of another, derived from a secret of the cluster. It numbers its datagrams, and the number is
//! the nonce. So a recorded datagram is invalid at other nodes, and after a restart of either node. At the same run of
//! its receiver, [`ReplayWindow`] refuses it.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hmac;

use waystation_domain::ids::NodeRun;

/// Most data of one datagram: the largest UDP payload over IPv4 (65,507 bytes) without header, addresses and tag.
pub const MAX_DATA_BYTES: usize = 65_507 - HEADER_BYTES - MAX_ADDRESSES_BYTES - TAG_BYTES;

/// Largest distance of an accepted datagram from the newest one of its sender. The workers of a node share its counter,
/// and a delayed worker sends late.
const WINDOW: usize = 4096;

const VERSION: u8 = 1;
const ID_BYTES: usize = 8;
const HEADER_BYTES: usize = 1 + ID_BYTES + 8;
const MAX_ADDRESSES_BYTES: usize = 1 + 2 * (16 + 2);
const TAG_BYTES: usize = 16;

const IPV4: u8 = 4;
const IPV6: u8 = 6;

/// The kinds of datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Data from one relayed address to another.
    Data = 0,
    /// A datagram of a client, from its address to that of the sender at which it came in. The receiver has its
    /// allocation.
    FromClient = 1,
    /// A datagram for a client, from the receiver's address at which the client's came in to that of the client.
    ToClient = 2,
}

impl Kind {
    fn from_number(number: u8) -> Option<Self> {
        [Self::Data, Self::FromClient, Self::ToClient].into_iter().find(|kind| *kind as u8 == number)
    }
}

/// Reasons to drop a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejected {
    /// The datagram does not have this format.
    Malformed,
    /// The datagram has the format of another release.
    Version,
    /// No known run of a node has this key.
    Key,
    /// The datagram was damaged or forged.
    Seal,
    /// The datagram was received before, or is too old to tell.
    Replayed,
}

impl Rejected {
    /// The metric label.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Version => "version",
            Self::Key => "unknown_key",
            Self::Seal => "seal",
            Self::Replayed => "replayed",
        }
    }
}

/// Identifies a key in datagrams.
pub type KeyId = [u8; ID_BYTES];

/// The key for datagrams from one run of a node to one run of another.
pub struct LinkKey {
    /// The id by which the receiver finds the key.
    pub id: KeyId,
    aead: LessSafeKey,
}

impl fmt::Debug for LinkKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkKey").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The content of a datagram. [`Kind`] defines the meaning of the addresses.
#[derive(Debug, PartialEq, Eq)]
pub struct Opened<'a> {
    /// The number of the datagram.
    pub counter: u64,
    /// The kind of content.
    pub kind: Kind,
    /// The source of the data.
    pub from: SocketAddr,
    /// The destination of the data.
    pub to: SocketAddr,
    /// The data.
    pub data: &'a [u8],
}

impl LinkKey {
    /// Derives the key for datagrams from one run to another. `None` if the cryptographic library refuses it, which
    /// cannot happen with a secret of 32 bytes.
    #[must_use]
    pub fn new(secret: &[u8; 32], from: &NodeRun, to: &NodeRun) -> Option<Self> {
        // Node ids contain no spaces.
        let runs = format!("{from} {to}");
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, secret), runs.as_bytes());
        let derived: &[u8] = derived.as_ref();
        let (key, rest) = derived.split_first_chunk::<32>()?;
        let aead = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).ok()?);
        Some(Self { id: *rest.first_chunk()?, aead })
    }

    /// Encrypts data between two addresses of one family into `datagram`. No `counter` may be used twice. Returns false
    /// if the data exceeds [`MAX_DATA_BYTES`].
    #[must_use]
    pub fn seal(
        &self,
        counter: u64,
        kind: Kind,
        [from, to]: [SocketAddr; 2],
        data: &[u8],
        datagram: &mut Vec<u8>,
    ) -> bool {
        if data.len() > MAX_DATA_BYTES {
            return false;
        }
        datagram.clear();
        datagram.push(VERSION);
        datagram.extend_from_slice(&self.id);
        datagram.extend_from_slice(&counter.to_be_bytes());
        datagram.push((kind as u8) << 4 | if from.is_ipv4() { IPV4 } else { IPV6 });
        for address in [from, to] {
            match address.ip() {
                IpAddr::V4(ip) => datagram.extend_from_slice(&ip.octets()),
                IpAddr::V6(ip) => datagram.extend_from_slice(&ip.octets()),
            }
            datagram.extend_from_slice(&address.port().to_be_bytes());
        }
        datagram.extend_from_slice(data);
        let (header, text) = datagram.split_at_mut(HEADER_BYTES);
        let tag = self.aead.seal_in_place_separate_tag(nonce(counter), Aad::from(&*header), text);
        tag.map(|tag| datagram.extend_from_slice(tag.as_ref())).is_ok()
    }

    /// Decrypts a datagram in place.
    ///
    /// # Errors
    /// [`Rejected`].
    pub fn open<'a>(&self, datagram: &'a mut [u8]) -> Result<Opened<'a>, Rejected> {
        let (_, counter) = header(datagram)?;
        let (header, sealed) = datagram.split_at_mut(HEADER_BYTES);
        let text = self.aead.open_in_place(nonce(counter), Aad::from(&*header), sealed).map_err(|_| Rejected::Seal)?;
        content(counter, text).ok_or(Rejected::Malformed)
    }
}

/// The id of the key in the header of a datagram.
///
/// # Errors
/// [`Rejected`] if the header has another format.
pub fn key_id(datagram: &[u8]) -> Result<KeyId, Rejected> {
    header(datagram).map(|(id, _)| id)
}

fn header(datagram: &[u8]) -> Result<(KeyId, u64), Rejected> {
    let (version, rest) = datagram.split_first().ok_or(Rejected::Malformed)?;
    if *version != VERSION {
        return Err(Rejected::Version);
    }
    let (id, rest) = rest.split_first_chunk::<ID_BYTES>().ok_or(Rejected::Malformed)?;
    let counter = rest.first_chunk().ok_or(Rejected::Malformed)?;
    Ok((*id, u64::from_be_bytes(*counter)))
}

fn nonce(counter: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

fn content(counter: u64, text: &[u8]) -> Option<Opened<'_>> {
    let (first, rest) = text.split_first()?;
    let kind = Kind::from_number(first >> 4)?;
    let family = first & 0xf;
    let (from, rest) = address(family, rest)?;
    let (to, data) = address(family, rest)?;
    Some(Opened { counter, kind, from, to, data })
}

fn address(family: u8, bytes: &[u8]) -> Option<(SocketAddr, &[u8])> {
    let (ip, rest) = match family {
        IPV4 => bytes.split_first_chunk::<4>().map(|(ip, rest)| (IpAddr::from(*ip), rest))?,
        IPV6 => bytes.split_first_chunk::<16>().map(|(ip, rest)| (IpAddr::from(*ip), rest))?,
        _ => return None,
    };
    let (port, rest) = rest.split_first_chunk()?;
    Some((SocketAddr::new(ip, u16::from_be_bytes(*port)), rest))
}

/// Records the received datagrams of a sender. Threads share it without a lock.
pub struct ReplayWindow {
    newest: AtomicU64,
    /// The newest datagram of each remainder modulo [`WINDOW`].
    seen: Box<[AtomicU64]>,
}

impl Default for ReplayWindow {
    fn default() -> Self {
        Self { newest: AtomicU64::new(0), seen: (0..WINDOW).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl ReplayWindow {
    /// Whether the datagram with this number is new, and not too late. Numbers begin with 1.
    #[must_use]
    pub fn accept(&self, counter: u64) -> bool {
        let newest = self.newest.fetch_max(counter, Ordering::Relaxed).max(counter);
        let slot = &self.seen[counter as usize % WINDOW];
        newest - counter < WINDOW as u64 && slot.fetch_max(counter, Ordering::Relaxed) < counter
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use waystation_domain::ids::Generation;

    fn run(node: &str, generation: u64) -> NodeRun {
        NodeRun { node: node.parse().unwrap(), generation: Generation(generation) }
    }

    fn key(secret: u8, from: &NodeRun, to: &NodeRun) -> LinkKey {
        LinkKey::new(&[secret; 32], from, to).unwrap()
    }

    fn from_a_to_b() -> LinkKey {
        key(7, &run("a", 1), &run("b", 2))
    }

    const KINDS: [Kind; 3] = [Kind::Data, Kind::FromClient, Kind::ToClient];

    /// Relayed addresses of two nodes.
    fn addresses(is_ipv6: bool) -> [SocketAddr; 2] {
        let ips = if is_ipv6 { ["2001:db8::1", "2001:db8::2"] } else { ["192.0.2.1", "192.0.2.2"] };
        [SocketAddr::new(ips[0].parse().unwrap(), 50_001), SocketAddr::new(ips[1].parse().unwrap(), 50_002)]
    }

    fn sealed(key: &LinkKey, counter: u64, is_ipv6: bool, data: &[u8]) -> Vec<u8> {
        sealed_as(Kind::Data, key, counter, is_ipv6, data)
    }

    fn sealed_as(kind: Kind, key: &LinkKey, counter: u64, is_ipv6: bool, data: &[u8]) -> Vec<u8> {
        let mut datagram = vec![1; 5];
        assert!(key.seal(counter, kind, addresses(is_ipv6), data, &mut datagram));
        datagram
    }

    /// Nodes of different releases must understand each other. The bytes were made with Python's `hmac` and
    /// `cryptography`.
    #[test]
    fn the_format_stays_as_it_is() {
        let v4 =
            "0184573c8aae4fcc1500000000000001029678919a99af7d395160e002727f2fd23aec16b3972eb60f6da9f0c60e7e71c87218";
        let v6 = "0184573c8aae4fcc15000000000000010294989095206c2cf95162e2c120174abe57403f0810\
                  8492eda88ecc602f0920b8feb224198fcede083df1bd48d8f431572ab4f2c13717f293c7b9";
        let from_client =
            "0184573c8aae4fcc1500000000000001028678919a99af7d395160e002727f2fd23aec43f8a824e6525c50c13e362c3edd0b0a";
        let to_client = "0184573c8aae4fcc150000000000000102b4989095206c2cf95162e2c120174abe57403f0810\
                         8492eda88ecc602f0920b8feb224198fcede083df10e0f5838a5f00cad1fef13b202a5cf97";
        for (kind, is_ipv6, bytes) in [
            (Kind::Data, false, v4),
            (Kind::Data, true, v6),
            (Kind::FromClient, false, from_client),
            (Kind::ToClient, true, to_client),
        ] {
            assert_eq!(hex::encode(sealed_as(kind, &from_a_to_b(), 0x0102, is_ipv6, b"hello")), bytes);
        }
    }

    #[test]
    fn the_largest_datagram_fits_into_udp_and_more_is_refused() {
        let largest = [0; MAX_DATA_BYTES];
        assert_eq!(sealed(&from_a_to_b(), 1, true, &largest).len(), 65_507);
        assert!(!from_a_to_b().seal(1, Kind::Data, addresses(true), &[0; MAX_DATA_BYTES + 1], &mut Vec::new()));
    }

    #[test]
    fn a_datagram_is_for_one_run_of_one_node() {
        let datagram = sealed(&from_a_to_b(), 1, false, b"hello");
        let others = [
            key(8, &run("a", 1), &run("b", 2)),
            key(7, &run("b", 2), &run("a", 1)),
            key(7, &run("a", 3), &run("b", 2)),
            key(7, &run("a", 1), &run("b", 3)),
            key(7, &run("a", 1), &run("c", 2)),
        ];
        assert_eq!(key_id(&datagram), Ok(from_a_to_b().id));
        for other in others {
            assert_ne!(other.id, from_a_to_b().id);
            assert_eq!(other.open(&mut datagram.clone()), Err(Rejected::Seal));
        }
    }

    #[test]
    fn other_datagrams_are_refused() {
        let datagram = sealed(&from_a_to_b(), 1, false, b"");
        assert_eq!(key_id(b""), Err(Rejected::Malformed));
        assert_eq!(key_id(b"GET / HTTP/1.1"), Err(Rejected::Version));
        assert_eq!(key_id(&datagram[..HEADER_BYTES - 1]), Err(Rejected::Malformed));
        for length in HEADER_BYTES..datagram.len() {
            assert_eq!(from_a_to_b().open(&mut datagram[..length].to_vec()), Err(Rejected::Seal));
        }
        for text in [&b""[..], &[IPV4; 12], &[IPV6; 36], &[5; 40], &[0x20 | IPV4; 12], &[0x30 | IPV4; 40]] {
            assert_eq!(content(1, text), None);
        }
    }

    #[test]
    fn a_number_is_accepted_once_and_not_too_late() {
        let (window, most) = (ReplayWindow::default(), WINDOW as u64);
        let accepted = |counter| window.accept(counter);
        assert!(accepted(2) && accepted(1) && !accepted(1) && !accepted(2));
        assert!(accepted(most + 3) && accepted(4) && !accepted(3), "3 is too old");
        assert!(!accepted(4) && !accepted(most + 3));
        assert!(accepted(u64::MAX) && !accepted(most + 4) && !accepted(u64::MAX));
    }

    proptest! {
        #[test]
        fn sealed_datagrams_open_unless_they_are_damaged(
            data in prop::collection::vec(any::<u8>(), 0..100),
            counter: u64,
            is_ipv6: bool,
            kind in prop::sample::select(&KINDS[..]),
            at: prop::sample::Index,
        ) {
            let (key, [from, to]) = (from_a_to_b(), addresses(is_ipv6));
            let mut datagram = sealed_as(kind, &key, counter, is_ipv6, &data);
            let (mut damaged, bit) = (datagram.clone(), at.index(datagram.len() * 8));
            prop_assert_eq!(key.open(&mut datagram), Ok(Opened { counter, kind, from, to, data: &data }));
            damaged[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(key_id(&damaged) != Ok(key.id) || key.open(&mut damaged).is_err());
        }

        #[test]
        fn the_window_accepts_nothing_twice(counters in prop::collection::vec(1..3 * WINDOW as u64, 0..500)) {
            let (window, mut accepted) = (ReplayWindow::default(), std::collections::HashSet::new());
            for (index, counter) in counters.iter().enumerate() {
                let newest = counters[..=index].iter().max().unwrap();
                let is_new = newest - counter < WINDOW as u64 && accepted.insert(*counter);
                prop_assert_eq!(window.accept(*counter), is_new);
            }
        }
    }
}
