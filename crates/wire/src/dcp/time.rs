//! Reads timestamps as `Date.parse` does in practice, and writes them as `toISOString` does.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::temporal::DateTimePrinter;
use jiff::tz::Offset;

use waystation_domain::clock::Millis;

/// Longest text that is parsed. The longest useful one, with nanoseconds and offset, has 35 bytes.
const MAX_TEXT_BYTES: usize = 64;

/// Parses a timestamp; `None` if `text` is not a date.
///
/// Accepts RFC 3339 with `Z` or an offset, with or without a fraction; the same without a zone, read as UTC (JavaScript
/// reads it as its own local time, which no other machine knows); and a date alone, read as midnight UTC. Fractions are
/// cut to milliseconds. A time before 1970 becomes 1970: it is a valid date, and far out of range of every check either
/// way.
#[must_use]
pub fn parse(text: &str) -> Option<Millis> {
    if text.len() > MAX_TEXT_BYTES {
        return None;
    }
    let parsed = match text.parse::<Timestamp>() {
        Ok(parsed) => parsed,
        Err(_) => Offset::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok()?,
    };
    Some(Millis(u64::try_from(parsed.as_millisecond()).unwrap_or(0)))
}

/// Writes `at` as `toISOString` does: `2026-01-02T03:04:05.678Z`. Times after the year 9999 are written as its end.
#[must_use]
pub fn format(at: Millis) -> String {
    let millis = i64::try_from(at.0).unwrap_or(i64::MAX);
    let time = Timestamp::from_millisecond(millis).unwrap_or(Timestamp::MAX);
    DateTimePrinter::new().precision(Some(3)).timestamp_to_string(&time)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// 9999-12-30T22:00:00.999Z, the latest time that `jiff` can represent.
    const LAST: i64 = 253_402_207_200_999;

    const SAMPLE: Millis = Millis(1_767_323_045_678);

    #[test]
    fn all_formats_in_use_give_the_same_time() {
        for text in [
            "2026-01-02T03:04:05.678Z",
            "2026-01-02T03:04:05.678999Z",
            "2026-01-02T03:04:05.678901234+00:00",
            "2026-01-02T05:34:05.678+02:30",
            "2026-01-01T19:04:05.678-08:00",
            "2026-01-02T03:04:05.678",
        ] {
            assert_eq!(parse(text), Some(SAMPLE), "{text}");
        }
        assert_eq!(parse("2026-01-02T03:04:05Z"), Some(Millis(1_767_323_045_000)));
        assert_eq!(parse("2026-01-02T03:04:05"), Some(Millis(1_767_323_045_000)));
        assert_eq!(parse("2026-01-02T03:04"), Some(Millis(1_767_323_040_000)));
        assert_eq!(parse("2026-01-02"), Some(Millis(1_767_312_000_000)));
        assert_eq!(parse("1900-01-01T00:00:00Z"), Some(Millis(0)));
    }

    #[test]
    fn invalid_dates_are_rejected() {
        let long = format!("2026-01-02T03:04:05.{}Z", "6".repeat(60));
        for text in ["", "now", "1767323045678", "2026-13-01", "2026-02-30T00:00:00Z", "2026-01-02T25:00:00Z", &long] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_time_is_written_as_javascript_does() {
        assert_eq!(format(SAMPLE), "2026-01-02T03:04:05.678Z");
        assert_eq!(format(Millis(0)), "1970-01-01T00:00:00.000Z");
        assert_eq!(format(Millis(951_782_400_007)), "2000-02-29T00:00:00.007Z");
        assert_eq!(format(Millis(u64::MAX)), "9999-12-30T22:00:00.999Z");
    }

    proptest! {
        #[test]
        fn a_written_time_is_read_again(millis in 0..=u64::try_from(LAST).unwrap()) {
            prop_assert_eq!(parse(&format(Millis(millis))), Some(Millis(millis)));
        }

        #[test]
        fn any_text_is_read_or_rejected(text in "\\PC{0,70}|[0-9TZ:.+ -]{0,40}") {
            prop_assert!(parse(&text).is_none_or(|at| at.0 <= u64::try_from(LAST).unwrap()));
        }
    }
}
