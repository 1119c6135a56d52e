//! When a certificate is renewed.

use std::time::Duration;

use waystation_domain::clock::Millis;
use waystation_security::server_certificate::ServerCertificate;

const HOUR: Duration = Duration::from_secs(3600);

/// The validity of a certificate.
#[derive(Debug, Clone, Copy)]
pub(super) struct Validity {
    pub not_before: Millis,
    pub not_after: Millis,
}

impl Validity {
    pub(super) fn of(certificate: &ServerCertificate) -> Self {
        Self { not_before: certificate.not_before, not_after: certificate.not_after }
    }

    pub(super) fn lifetime(self) -> Duration {
        self.not_after.since(self.not_before)
    }

    /// Returns when to renew: at the time that the authority has `suggested`, or with a third of the lifetime left. A
    /// wrong clock or suggestion must not have each new certificate replaced at once, so it is some time after it was
    /// `obtained`.
    pub(super) fn renewal(self, obtained: Millis, suggested: Option<Millis>) -> Millis {
        let third = self.lifetime() / 3;
        let latest = self.not_before.plus(self.lifetime() - third / 4);
        let due = suggested.map_or(self.not_before.plus(2 * third), |suggested| suggested.min(latest));
        due.max(obtained.plus(third.clamp(Duration::from_secs(1), HOUR)))
    }
}

/// Picks a time in the window that the authority suggests: evenly for all certificates (RFC 9773, section 4.2), and
/// the same each time for one.
pub(super) fn in_window(start: Millis, end: Millis, serial: &str) -> Millis {
    let [chance, ..] = waystation_domain::digest(&[serial.as_bytes()]);
    start.plus(end.since(start) / 256 * u32::from(chance))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = HOUR.saturating_mul(24);

    fn day(number: u32) -> Millis {
        Millis(0).plus(DAY * number)
    }

    #[test]
    fn a_certificate_is_renewed_when_the_authority_says_or_with_a_third_left() {
        let validity = Validity { not_before: day(0), not_after: day(120) };
        assert_eq!(validity.renewal(day(0), None), day(80));
        assert_eq!(validity.renewal(day(0), Some(day(7))), day(7));
        assert_eq!(validity.renewal(day(0), Some(day(500))), day(110), "it must not expire");
        assert_eq!(validity.renewal(day(3), Some(day(1))), day(3).plus(HOUR));
        assert_eq!(validity.renewal(day(900), None), day(900).plus(HOUR), "the clock is wrong");
    }

    #[test]
    fn certificates_spread_over_the_window() {
        let times: Vec<_> = (0..50).map(|serial| in_window(day(10), day(12), &serial.to_string())).collect();
        assert!(times.iter().all(|time| (day(10)..day(12)).contains(time)));
        assert!(times.iter().any(|time| *time < day(11)) && times.iter().any(|time| *time > day(11)));
        assert_eq!(in_window(day(12), day(10), "1"), day(12));
    }
}
