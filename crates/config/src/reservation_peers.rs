//! The libp2p peers that may take a reservation.

use std::collections::HashSet;

use multiaddr::{Multiaddr, PeerId, Protocol};

use super::error::ConfigError;
use super::values::Values;
use super::{check, parse, table};
use waystation_domain::spelling::unquoted;
use waystation_security::reload::{Partial, Reloaded};

/// The peers that may take a reservation: those of both lists, or all if there is neither.
#[derive(Debug, Clone, Default)]
pub struct ReservationPeers {
    listed: Option<HashSet<PeerId>>,
    /// The peers of `RELAY_P2P_RESERVATION_PEERS_FILE`.
    pub file: Option<Reloaded<HashSet<PeerId>>>,
}

impl ReservationPeers {
    pub(super) fn read(values: &Values) -> Result<Self, ConfigError> {
        let setting = &table::P2P_RESERVATION_PEERS_FILE;
        let load = |path| check::revocable(setting.name, setting, path, false, from_file);
        Ok(Self {
            listed: values.optional(&table::P2P_RESERVATION_PEERS, parse::peer_ids)?.map(HashSet::from_iter),
            file: values.optional(setting, parse::path)?.map(load).transpose()?,
        })
    }

    /// Returns whether there is no list, so that every peer may take a reservation.
    #[must_use]
    pub fn allows_all(&self) -> bool {
        self.listed.is_none() && self.file.is_none()
    }

    /// Returns whether `peer` may take a reservation.
    #[must_use]
    pub fn allows(&self, peer: &PeerId) -> bool {
        self.allows_all()
            || self.listed.as_ref().is_some_and(|listed| listed.contains(peer))
            || self.file.as_ref().is_some_and(|file| file.current().contains(peer))
    }
}

/// Parses peer ids with white space or commas between them, and comments after `#`. The error shows no content, because
/// a file that was named by mistake may hold a secret.
fn from_file(bytes: &[u8]) -> Partial<HashSet<PeerId>> {
    let text = String::from_utf8_lossy(bytes);
    let (mut peers, mut first_fault) = (HashSet::new(), None);
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.split('#').next().unwrap_or_default();
        let items = line.split(|c: char| matches!(c, ',' | ';') || c.is_whitespace()).map(unquoted);
        // An invalid line counts for nothing, because it may be meant as a comment, such as `// 12D3KooW…`.
        match items.filter(|item| !item.is_empty()).map(peer_id).collect::<Option<Vec<_>>>() {
            Some(ids) => peers.extend(ids),
            None => first_fault = first_fault.or(Some(number)),
        }
    }
    let describe = |number: usize| format!("line {number} must hold peer ids such as 12D3KooW…, or a comment after #");
    (peers, first_fault.map(describe))
}

/// Parses a peer id, or an address that ends in one, as peers print it.
fn peer_id(text: &str) -> Option<PeerId> {
    text.parse().ok().or_else(|| match text.parse::<Multiaddr>().ok()?.pop()? {
        Protocol::P2p(peer) => Some(peer),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Config;

    #[test]
    fn a_file_has_ids_and_addresses_as_people_write_them() {
        let [a, b, c, old] = [(); 4].map(|()| PeerId::random());
        let text = format!("# {old}\r\n{a} # laptop\r\n\r\n \"{b}\", /ip4/192.0.2.1/tcp/1/p2p/{c}\n");
        assert_eq!(from_file(text.as_bytes()), ([a, b, c].into(), None));
        let (valid, Some(reason)) = from_file(format!("{a}\ns3cret\n// {old}\n{b}").as_bytes()) else { panic!() };
        assert_eq!(valid, [a, b].into());
        assert!(reason.starts_with("line 2 ") && !reason.contains("s3cret"), "{reason}");
    }

    #[test]
    fn all_peers_may_reserve_only_if_there_is_no_list() {
        let (listed, stranger, empty) = (PeerId::random(), PeerId::random(), tempfile::NamedTempFile::new().unwrap());
        let allowed = |pairs: &[(&str, &str)]| {
            let peers = Config::from_pairs(pairs.iter().copied()).unwrap().reservation_peers;
            [listed, stranger].map(|peer| peers.allows(&peer))
        };
        let id = listed.to_string();
        let list = ("RELAY_P2P_RESERVATION_PEERS", id.as_str());
        let file = ("RELAY_P2P_RESERVATION_PEERS_FILE", empty.path().to_str().unwrap());
        assert_eq!(allowed(&[]), [true, true]);
        assert_eq!(allowed(&[list]), [true, false]);
        assert_eq!(allowed(&[file]), [false, false]);
        assert_eq!(allowed(&[list, file]), [true, false]);
    }

    proptest! {
        #[test]
        fn a_comment_adds_no_peer_and_hides_none(comment in "[^\n]*") {
            let peer = PeerId::random();
            prop_assert_eq!(from_file(format!("#{comment}\n{peer}#{comment}").as_bytes()), ([peer].into(), None));
        }

        #[test]
        fn any_bytes_are_read_or_refused_with_their_line(bytes: Vec<u8>) {
            prop_assert!(from_file(&bytes).1.is_none_or(|reason| reason.starts_with("line ")));
        }
    }
}
