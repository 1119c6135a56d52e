//! Reads values as people type and paste them, in settings and on the command line: in quotes, after a byte-order
//! mark, and with the units of other programs. Only unambiguous spellings are accepted. `512m` is not one, because some
//! programs read it as a power of ten and others as a power of two.

const MARK: char = '\u{feff}';
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('\u{201c}', '\u{201d}'), ('\u{2018}', '\u{2019}')];

/// Removes a leading byte-order mark and surrounding white space.
pub fn trimmed(text: &str) -> &str {
    text.trim().trim_start_matches(MARK).trim()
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
    Decimal::read(text).filter(|(_, unit)| unit.trim().is_empty())?.0.exactly(1)
}

/// Parses a size such as `1.5GB` or `512MiB`, or a plain number of bytes.
pub fn bytes(text: &str) -> Option<u64> {
    count(text).or_else(|| {
        let (number, unit) = Decimal::read(text)?;
        let (bytes, is_whole) = number.times(bytes_in(&unit.trim().to_ascii_lowercase())?)?;
        (is_whole || bytes > 0).then_some(bytes)
    })
}

/// Parses a time such as `30s` or `1h30m`, or a plain number of milliseconds.
pub fn milliseconds(text: &str) -> Option<u64> {
    count(text).or_else(|| duration(text))
}

/// Parses a time that is a whole number of seconds, with or without a unit.
pub fn seconds(text: &str) -> Option<u64> {
    count(text).or_else(|| duration(text).filter(|time| time.is_multiple_of(1000)).map(|time| time / 1000))
}

/// Returns the two meanings of a size such as `512m`, as an operator may write them.
pub fn meanings(text: &str) -> Option<[String; 2]> {
    let digits = text.strip_suffix(|last: char| "kmgtKMGT".contains(last))?;
    let size = digits.trim_end();
    let letter = text[digits.len()..].to_ascii_uppercase();
    Decimal::read(size).filter(|(_, rest)| rest.is_empty())?;
    let size = size.replace('_', "");
    Some([format!("{size}{letter}B"), format!("{size}{letter}iB")])
}

/// A decimal number: `digits` times ten to the power of `exponent`.
struct Decimal {
    digits: u64,
    exponent: i32,
}

impl Decimal {
    /// Reads the number at the start of `text`, and returns it with the rest.
    fn read(text: &str) -> Option<(Self, &str)> {
        let (whole, rest) = split_digits(text);
        let (fraction, rest) = rest.strip_prefix('.').map_or(("", rest), split_digits);
        let (power, rest) = match rest.strip_prefix(['e', 'E']) {
            Some(power) => split_digits(power.strip_prefix('+').unwrap_or(power)),
            None => ("0", rest),
        };
        let is_separated = whole.split('_').all(|part| !part.is_empty()) && !fraction.contains('_');
        let digits = (whole.replace('_', "") + fraction).parse().ok().filter(|_| is_separated)?;
        let exponent = power.parse::<i32>().ok()?.checked_sub(i32::try_from(fraction.len()).ok()?)?;
        Some((Self { digits, exponent }, rest))
    }

    /// The number times `size`, and whether that is whole; if it is not, the fraction is dropped.
    fn times(&self, size: u64) -> Option<(u64, bool)> {
        let product = u128::from(self.digits) * u128::from(size);
        let power = 10_u128.checked_pow(self.exponent.unsigned_abs())?;
        let (whole, rest) =
            if self.exponent < 0 { (product / power, product % power) } else { (product.checked_mul(power)?, 0) };
        Some((u64::try_from(whole).ok()?, rest == 0))
    }

    /// The number times `size`, if that is whole.
    fn exactly(&self, size: u64) -> Option<u64> {
        self.times(size).filter(|(_, is_whole)| *is_whole).map(|(whole, _)| whole)
    }
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '_').unwrap_or(text.len()))
}

/// Adds up a time such as `1.5 min` or `1h30m`, in milliseconds.
fn duration(mut text: &str) -> Option<u64> {
    let mut total = 0_u64;
    loop {
        let (number, rest) = Decimal::read(text)?;
        let rest = rest.trim_start();
        let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rest.len()));
        total = total.checked_add(number.exactly(milliseconds_in(&unit.to_ascii_lowercase())?)?)?;
        text = rest.trim_start();
        if text.is_empty() {
            return Some(total);
        }
    }
}

fn bytes_in(suffix: &str) -> Option<u64> {
    let powers = |base: u64, names: [&str; 4]| {
        let power = names.iter().position(|name| *name == suffix)?;
        base.checked_pow(u32::try_from(power).ok()? + 1)
    };
    let one = matches!(suffix, "b" | "byte" | "bytes").then_some(1);
    one.or_else(|| powers(1000, ["kb", "mb", "gb", "tb"]))
        .or_else(|| powers(1024, ["kib", "mib", "gib", "tib"]))
        .or_else(|| powers(1024, ["ki", "mi", "gi", "ti"]))
}

fn milliseconds_in(suffix: &str) -> Option<u64> {
    Some(match suffix {
        "ms" | "msec" | "millisecond" | "milliseconds" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => 1000,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        "w" | "week" | "weeks" => 604_800_000,
        _ => return None,
    })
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
