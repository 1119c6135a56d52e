//! Reads values as people type and paste them, in settings and on the command line: in quotes, and with the units of
//! other programs. Only unambiguous spellings are accepted. `512m` is not one, because some programs read it as a power
//! of ten and others as a power of two.

use std::time::Duration;

use bytesize::ByteSize;
use jiff::fmt::friendly::SpanParser;

const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('\u{201c}', '\u{201d}'), ('\u{2018}', '\u{2019}')];

/// Removes surrounding white space. A variable that a shell or Kubernetes has filled from a file begins with the
/// byte-order mark of that file, which is no part of the value either.
pub fn trimmed(text: &str) -> &str {
    text.trim().trim_start_matches('\u{feff}').trim()
}

/// Trims a value and removes quotes around it, because `docker run --env-file` and systemd pass quotes on.
pub fn unquoted(text: &str) -> &str {
    let text = trimmed(text);
    let inside = |(open, close)| text.strip_prefix(open)?.strip_suffix(close).filter(|inside| !inside.contains(open));
    QUOTES.into_iter().find_map(inside).map_or(text, str::trim)
}

/// Returns the token in `Bearer TOKEN`.
pub fn bearer(credentials: &str) -> Option<&str> {
    const SCHEME: &str = "Bearer ";
    let (scheme, token) = credentials.split_at_checked(SCHEME.len())?;
    scheme.eq_ignore_ascii_case(SCHEME).then(|| token.trim())
}

/// Parses a whole number such as `100_000`. Helm writes a large one as `1.048576e+06`.
pub fn count(text: &str) -> Option<u64> {
    split_number(text).filter(|(_, rest)| rest.is_empty())?.0.parse().ok()
}

/// Parses a size such as `1.5GB` or `512MiB`, or a plain number of bytes.
pub fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = split_number(text)?;
    let ByteSize(bytes) = match unit.trim_end().to_ascii_lowercase().as_str() {
        "" => return number.parse().ok(),
        "byte" | "bytes" => number.parse().ok()?,
        unit if unit.ends_with(['b', 'i']) => format!("{number} {unit}").parse().ok()?,
        _ => return None,
    };
    // bytesize saturates and rounds down. Neither may pass for a value, least of all for 0, which often lifts a limit.
    (bytes < u64::MAX && (bytes > 0 || number == "0")).then_some(bytes)
}

/// Parses a time such as `30s` or `1h30m`, or a plain number of milliseconds.
pub fn milliseconds(text: &str) -> Option<u64> {
    count(text).or_else(|| whole_units(duration(text)?, Duration::from_millis(1)))
}

/// Parses a time that is a whole number of seconds, with or without a unit.
pub fn seconds(text: &str) -> Option<u64> {
    count(text).or_else(|| whole_units(duration(text)?, Duration::from_secs(1)))
}

/// Returns the two meanings of a size such as `512m`, as an operator may write them.
pub fn meanings(text: &str) -> Option<[String; 2]> {
    let (size, letter) = split_number(text)?;
    let letter = letter.to_ascii_uppercase();
    matches!(&*letter, "K" | "M" | "G" | "T").then(|| [format!("{size}{letter}B"), format!("{size}{letter}iB")])
}

/// Returns the number at the start of `text` and the rest. The number is written out without separators and exponent,
/// which neither bytesize nor jiff reads.
fn split_number(text: &str) -> Option<(String, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit() || "_.eE+".contains(c));
    let groups = Vec::from_iter(text.strip_suffix(rest)?.split('_'));
    let number = groups.iter().all(|group| group.starts_with(|c: char| c.is_ascii_digit())).then(|| groups.concat())?;
    let plain = match number.parse::<u64>() {
        Ok(whole) => whole.to_string(),
        Err(_) => number.parse::<f64>().ok()?.to_string(),
    };
    Some((plain, rest.trim_start()))
}

/// Adds up a time such as `1.5 min` or `1h30m`. Each part goes to jiff by itself, and days and weeks go as hours,
/// because the chart's schema allows any order of the parts and a fraction in each.
fn duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_lowercase();
    let (mut total, mut text) = (Duration::ZERO, text.as_str());
    loop {
        let (number, unit) = split_number(text)?;
        let rest = unit.trim_start_matches(|c: char| c.is_ascii_alphabetic());
        let (unit, factor) = match unit.strip_suffix(rest)? {
            "d" | "day" | "days" => ("h", 24),
            "w" | "week" | "weeks" => ("h", 7 * 24),
            unit => (unit, 1),
        };
        let part = SpanParser::new().parse_unsigned_duration(format!("{number}{unit}")).ok()?;
        total = total.checked_add(part.checked_mul(factor)?)?;
        text = rest.trim_start();
        if text.is_empty() {
            return Some(total);
        }
    }
}

fn whole_units(time: Duration, unit: Duration) -> Option<u64> {
    let (time, unit) = (time.as_nanos(), unit.as_nanos());
    u64::try_from(time / unit).ok().filter(|_| time.is_multiple_of(unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_marks_around_a_value_are_no_part_of_it() {
        for text in
            ["/data", " /data\r\n", "\u{feff}/data", "\"/data\"", "'/data' ", "\u{201c}/data\u{201d}", "\" /data\""]
        {
            assert_eq!(unquoted(text), "/data", "{text:?}");
        }
        for text in ["\"/data", "/data'", "\"a\",\"b\"", "\""] {
            assert_eq!(unquoted(text), text, "not around all of it");
        }
    }
}
