//! Nonces that the server does not have to store: each is the time, and a MAC over it and the client's address.

use aws_lc_rs::hmac;
use subtle::ConstantTimeEq;

use std::net::SocketAddr;
use std::time::Duration;

use waystation_domain::clock::Millis;

/// Time for which a nonce is accepted.
const LIFETIME: Duration = Duration::from_secs(3600);

/// Hexadecimal digits of the time in seconds, which comes first. The MAC follows.
const TIME_DIGITS: usize = 8;
const MAC_BYTES: usize = 10;
const MAC_DIGITS: usize = 2 * MAC_BYTES;

pub struct Nonces(hmac::Key);

impl Nonces {
    pub fn new(key: &[u8; 32]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, key))
    }

    /// A nonce for `client`, by the wall clock, because nodes of one cluster accept each other's nonces.
    pub fn make(&self, client: SocketAddr, now: Millis) -> String {
        let time = format!("{:0TIME_DIGITS$x}", now.0 / 1000);
        let mac = self.mac(&time, client);
        time + &mac
    }

    /// A nonce with which the client may sign an Allocate request from any port. It ends with the port that gets it.
    /// With other requests, whoever records them could change the allocations of the client's other ports.
    pub fn make_for_all_ports(&self, client: SocketAddr, now: Millis) -> String {
        format!("{}{}", self.make(client, now), client.port())
    }

    /// The time at which a nonce was made, if it is valid for `client`.
    pub fn check(&self, nonce: &str, client: SocketAddr, now: Millis) -> Option<Millis> {
        let (time, rest) = nonce.split_at_checked(TIME_DIGITS)?;
        let (mac, _port) = rest.split_at_checked(MAC_DIGITS)?;
        let expected = self.mac(time, client);
        let made = u64::from_str_radix(time, 16).ok()?;
        let age = (now.0 / 1000).abs_diff(made);
        let is_good = bool::from(mac.as_bytes().ct_eq(expected.as_bytes())) && age <= LIFETIME.as_secs();
        is_good.then_some(Millis(made * 1000))
    }

    /// Like [`Nonces::check`], for an Allocate request. If another port of the client got the nonce, the time is zero,
    /// so that the request does not count as new: it may be a recorded one of that port.
    pub fn check_for_allocate(&self, nonce: &str, client: SocketAddr, now: Millis) -> Option<Millis> {
        self.check(nonce, client, now).or_else(|| {
            let port = nonce.get(TIME_DIGITS + MAC_DIGITS..)?.parse().ok()?;
            self.check(nonce, SocketAddr::new(client.ip(), port), now).map(|_| Millis(0))
        })
    }

    fn mac(&self, time: &str, client: SocketAddr) -> String {
        let tag = hmac::sign(&self.0, format!("{time} {client}").as_bytes());
        hex::encode(&tag.as_ref()[..MAC_BYTES])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = Millis(1_800_000_000_000);

    #[test]
    fn a_nonce_is_valid_for_its_client_for_an_hour_at_every_node_with_the_key() {
        let (one, other, other_key) = (Nonces::new(&[1; 32]), Nonces::new(&[1; 32]), Nonces::new(&[2; 32]));
        let client = ([192, 0, 2, 1], 7).into();
        let nonce = one.make(client, NOW);
        assert_eq!(other.check(&nonce, client, NOW.plus(LIFETIME)), Some(NOW));
        assert_eq!(other.check(&nonce, client, NOW.plus(LIFETIME + Duration::from_secs(1))), None);
        assert_eq!(other.check(&nonce, ([192, 0, 2, 1], 8).into(), NOW), None);
        assert_eq!(other_key.check(&nonce, client, NOW), None);
        for bad in ["", "7", "zzzzzzzz", &nonce[1..], "ü".repeat(14).as_str()] {
            assert_eq!(one.check(bad, client, NOW), None, "{bad}");
        }
    }

    #[test]
    fn a_nonce_for_all_ports_is_valid_for_one_address_and_from_other_ports_for_allocate_requests_only() {
        let nonces = Nonces::new(&[1; 32]);
        let [client, neighbour] = [7, 8].map(|port| SocketAddr::from(([192, 0, 2, 1], port)));
        let nonce = nonces.make_for_all_ports(client, NOW);
        assert_eq!([client, neighbour].map(|port| nonces.check(&nonce, port, NOW)), [Some(NOW), None]);
        let check = |nonce: &str, client, now| nonces.check_for_allocate(nonce, client, now);
        assert_eq!(check(&nonce, client, NOW), Some(NOW));
        assert_eq!(check(&nonce, neighbour, NOW.plus(LIFETIME)), Some(Millis(0)));
        assert_eq!(check(&nonce, neighbour, NOW.plus(LIFETIME + Duration::from_secs(1))), None);
        assert_eq!(check(&nonce, ([192, 0, 2, 2], 7).into(), NOW), None);
        assert_eq!(check(&nonces.make(client, NOW), neighbour, NOW), None);
    }
}
