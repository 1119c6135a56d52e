//! Cookies of discoveries: the range of stamps that a client has already received. Every node accepts the cookies of
//! the others.
//!
//! rust-libp2p's clients parse a cookie as eight bytes and a text. So it consists of a digest of the namespace, and of
//! two stamps in hexadecimal digits. After a full page with registrations of the last seconds, a plus sign replaces the
//! first digit of the second stamp, which is zero until the year 2527.

use waystation_domain::clock::Epoch;
use waystation_domain::placement::KeyHash;
use waystation_wire::p2p::peer_record::FORMATS;

/// The first characters of the text, for each format of the records.
const FORMAT_TAGS: [&[u8; 2]; FORMATS.len()] = [b"w2", b"w1"];

/// Length of a cookie in bytes.
const BYTES: usize = 8 + 2 + 2 * DIGITS;

/// Number of digits of a stamp.
const DIGITS: usize = 16;

/// Registrations younger than this are sent again to a client that asks for newer ones, because registrations from
/// other nodes may arrive out of order.
pub const SETTLING_MILLIS: u64 = 10_000;

/// A range of stamps. The client has received all registrations in it, and possibly later ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cookie {
    /// The oldest stamp.
    pub low: Epoch,
    /// The newest stamp.
    pub high: Epoch,
    /// The newest stamp of the last page if that was full, and else `high`. Between the two, registrations may still
    /// arrive from other nodes.
    pub reached: Epoch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CookieError {
    /// It is from another relay, and is treated like no cookie.
    Unknown,
    /// It is for another namespace.
    OtherNamespace,
}

impl Cookie {
    /// Encodes the cookie of an answer about `namespace`, or about all if `None`, with records in this format.
    #[must_use]
    pub fn encode(self, namespace: Option<&str>, format: usize) -> Vec<u8> {
        let low = self.low.0;
        let reached = self.reached.0;
        let stamps = if self.reached == self.high {
            format!("{low:016x}{reached:016x}")
        } else {
            format!("{low:016x}+{reached:015x}")
        };
        [&namespace_digest(namespace).to_be_bytes(), &FORMAT_TAGS[format][..], stamps.as_bytes()].concat()
    }

    /// Decodes a cookie, and the format of the records. A cookie with a plus sign does not contain `high`, so that is set
    /// to twice [`SETTLING_MILLIS`] before `reached`: once for late registrations, and once for the time between the
    /// client's pages.
    ///
    /// # Errors
    /// [`CookieError`].
    pub fn decode(bytes: &[u8], namespace: Option<&str>) -> Result<(Self, usize), CookieError> {
        let read = || {
            let (digest, text) = bytes.split_at_checked(8)?;
            let (tag, stamps) = text.split_at_checked(2).filter(|_| bytes.len() == BYTES)?;
            let format = FORMAT_TAGS.iter().position(|known| known[..] == *tag)?;
            let stamps = std::str::from_utf8(stamps).ok()?;
            let stamp = |digits: &str| u64::from_str_radix(digits, 16).ok().map(Epoch);
            let (low, last) = stamps.split_at_checked(DIGITS)?;
            let low = stamp(low)?;
            let reached = stamp(last)?;
            let unsettled = if last.starts_with('+') { (2 * SETTLING_MILLIS) << 16 } else { 0 };
            let high = Epoch(reached.0.saturating_sub(unsettled));
            Some((digest, (Self { low, high, reached }, format)))
        };
        let (digest, cookie) = read().ok_or(CookieError::Unknown)?;
        if digest == namespace_digest(namespace).to_be_bytes() { Ok(cookie) } else { Err(CookieError::OtherNamespace) }
    }
}

fn namespace_digest(namespace: Option<&str>) -> u64 {
    match namespace {
        None => KeyHash::of(&[b"all"]).0,
        Some(name) => KeyHash::of(&[b"namespace", name.as_bytes()]).0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_is_valid_for_its_namespace_only() {
        let cookie = Cookie { low: Epoch(1), high: Epoch(u64::MAX), reached: Epoch(u64::MAX) };
        for format in 0..FORMATS.len() {
            let sent = cookie.encode(Some("x"), format);
            assert_eq!((sent.len(), Cookie::decode(&sent, Some("x"))), (BYTES, Ok((cookie, format))));
        }
        let sent = cookie.encode(Some("x"), 0);
        for other in [None, Some("y"), Some("all")] {
            assert_eq!(Cookie::decode(&sent, other), Err(CookieError::OtherNamespace));
        }
        assert!(std::str::from_utf8(&sent[8..]).is_ok());
        let longer = [&sent[..], b"0"].concat();
        for unknown in [&[][..], &sent[..8], &sent[..sent.len() - 1], &longer, &[b'g'; BYTES]] {
            assert_eq!(Cookie::decode(unknown, Some("x")), Err(CookieError::Unknown));
        }
    }
}
