//! Remembers which addresses accept a payload in many parts.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};

use waystation_wire::gossip::Accepts;

/// Most addresses that are remembered. Beyond it all are forgotten, and the next short message of each node tells again.
const MAX_ADDRESSES: usize = 4096;

/// The addresses whose last datagram has said [`Accepts::ManyParts`]. Any other may be that of an earlier release.
#[derive(Default)]
pub(super) struct Receivers(HashSet<(IpAddr, u16)>);

impl Receivers {
    /// Records what the node at `address` has said.
    pub fn record(&mut self, address: SocketAddr, accepts: Accepts) {
        if accepts == Accepts::TwoParts {
            self.0.remove(&key(address));
        } else if self.0.insert(key(address)) && self.0.len() > MAX_ADDRESSES {
            self.0 = HashSet::from([key(address)]);
        }
    }

    /// What may be sent to `address`.
    pub fn accepts(&self, address: SocketAddr) -> Accepts {
        if self.0.contains(&key(address)) { Accepts::ManyParts } else { Accepts::TwoParts }
    }
}

/// A socket on `::` shows IPv4 senders in mapped form.
fn key(address: SocketAddr) -> (IpAddr, u16) {
    (address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_gets_many_parts_until_an_earlier_release_has_it() {
        let (mut receivers, address) = (Receivers::default(), "10.0.0.1:7401".parse().unwrap());
        assert_eq!(receivers.accepts(address), Accepts::TwoParts);
        for said in [Accepts::ManyParts, Accepts::TwoParts] {
            receivers.record("[::ffff:10.0.0.1]:7401".parse().unwrap(), said);
            assert_eq!(receivers.accepts(address), said);
        }
    }
}
