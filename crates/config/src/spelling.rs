//! Normalises the spelling of values: quotes around them, a byte-order mark before them, and words and units of other
//! programs. Only unambiguous spellings are accepted; `512m` is not, because some programs read it as a power of ten
//! and others as a power of two.

use super::kind::{Kind, Unit};
use super::{networks, parse, postgres_url};

/// Log targets of the relays that this one replaces, as in log filters written for them.
const FORMER_TARGETS: [&str; 2] = ["vauchi_relay", "dusk_relay"];

/// This relay's log target.
const TARGET: &str = "waystation";

const MARK: char = '\u{feff}';
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('\u{201c}', '\u{201d}'), ('\u{2018}', '\u{2019}')];

/// Removes a leading byte-order mark and surrounding white space.
pub(super) fn trimmed(text: &str) -> &str {
    text.trim().trim_start_matches(MARK).trim()
}

/// Removes these and quotes around the whole value, because `docker run --env-file` and systemd pass quotes on.
pub(crate) fn unquoted(text: &str) -> &str {
    let text = trimmed(text);
    let inside = |(open, close)| text.strip_prefix(open)?.strip_suffix(close).filter(|inside| !inside.contains(open));
    QUOTES.into_iter().find_map(inside).map_or(text, str::trim)
}

impl Kind {
    /// Whether `text`, already trimmed and not empty, is a valid value. Any spelling of it counts, except that callers
    /// pass a log filter on as it is.
    #[must_use]
    pub fn accepts(&self, text: &str) -> bool {
        match self {
            Self::LogFilter => self.parses(text),
            _ => self.parses(&canonical(*self, text)),
        }
    }

    /// The accepted values, for the error message about the invalid value `given`.
    #[must_use]
    pub fn correction(&self, given: &str) -> String {
        if let Self::Path = self {
            return format!("{self} on this machine, without ~, variables, quotes, comments or a scheme");
        }
        if let Self::PostgresUrl = self
            && let Err(error) = postgres_url::check_syntax(given)
        {
            return format!("{self} ({error})");
        }
        if let Self::Networks = self
            && let Some(entry) = networks::invalid_entry(&canonical(*self, given))
        {
            return format!("{self} ({entry} is none of these)");
        }
        // A longer text may be a secret.
        if let Self::Integer { unit: Unit::Bytes, .. } = self
            && given.len() < parse::MIN_SECRET_BYTES
            && let Some([decimal, binary]) = meanings(given)
        {
            return format!("{self} (write {decimal} or {binary})");
        }
        self.to_string()
    }
}

/// Converts a value to its canonical spelling; an invalid value is returned unchanged.
pub(super) fn canonical(kind: Kind, text: &str) -> String {
    let spelled = match kind {
        Kind::Integer { unit, .. } => number(text, unit).map(|number| number.to_string()),
        Kind::Ratio => percentage(text).map(|ratio| ratio.to_string()),
        Kind::Boolean => parse::boolean(text).map(|is_on| is_on.to_string()),
        Kind::Choice { accepted, replaced } => choice(accepted, replaced, text),
        Kind::LogFilter => Some(text.split(',').map(directive).collect::<Vec<_>>().join(",")),
        // The name of a topic may contain spaces, and a part of a multiaddr is one by itself.
        Kind::Topics | Kind::Multiaddrs => json_list(text).map(|items| items.join(",")).filter(|list| !list.is_empty()),
        Kind::Texts if json_list(text).is_some() => list(text),
        Kind::Networks if !kind.parses(text) => list(&text.replace(" - ", "-")),
        _ if kind.is_list() && !kind.parses(text) => list(text),
        _ => None,
    };
    spelled.unwrap_or_else(|| text.to_owned())
}

/// Normalises a log filter for a node that is running.
pub(crate) fn log_filter(text: &str) -> String {
    canonical(Kind::LogFilter, unquoted(text))
}

/// Parses a time for a command, in the spellings that settings take.
pub(crate) fn seconds(text: &str) -> Option<u64> {
    number(unquoted(text), Unit::Seconds)
}

/// Parses a whole number with an optional unit: `100_000`, `1.5GB`, `512MiB`, `30s`, `1h30m`. Charts of Helm write a
/// large number as `1.048576e+06`.
pub(super) fn number(text: &str, unit: Unit) -> Option<u64> {
    let (number, suffix) = Decimal::read(text)?;
    let suffix = suffix.trim().to_ascii_lowercase();
    if suffix.is_empty() {
        return number.exactly(1);
    }
    match unit {
        Unit::Bytes => {
            let (bytes, is_whole) = number.times(bytes(&suffix)?)?;
            (is_whole || bytes > 0).then_some(bytes)
        }
        Unit::Milliseconds => duration(text),
        Unit::Seconds => duration(text).filter(|time| time.is_multiple_of(1000)).map(|time| time / 1000),
        Unit::Count | Unit::PerMinute => None,
    }
}

/// Returns the two meanings of a size such as `512m`, as an operator may write them.
pub(super) fn meanings(text: &str) -> Option<[String; 2]> {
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
    while !text.is_empty() {
        let (number, rest) = Decimal::read(text)?;
        let rest = rest.trim_start();
        let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rest.len()));
        total = total.checked_add(number.exactly(milliseconds(&unit.to_ascii_lowercase())?)?)?;
        text = rest.trim_start();
    }
    Some(total)
}

fn percentage(text: &str) -> Option<f64> {
    text.strip_suffix('%')?.trim_end().parse::<f64>().ok().map(|percent| percent / 100.0)
}

/// The accepted word that `text` spells in any case, or that is taken instead.
fn choice(accepted: &[&str], replaced: &[(&str, &str)], text: &str) -> Option<String> {
    // A choice of `true` removes a guard, so it needs that very word. Any spelling of `false` keeps the guard.
    if accepted.contains(&"true") {
        return (parse::boolean(text) == Some(false)).then(|| "false".to_owned());
    }
    let text = if text.eq_ignore_ascii_case("postgresql") { "postgres" } else { text };
    let mut words = accepted.iter().map(|word| (*word, *word)).chain(replaced.iter().copied());
    words.find(|(word, _)| word.eq_ignore_ascii_case(text)).map(|(_, taken)| taken.to_owned())
}

/// Puts commas between the items of a list, which may be JSON or have spaces, semicolons or line breaks between.
fn list(text: &str) -> Option<String> {
    let is_separator = |c: char| matches!(c, ',' | ';') || c.is_whitespace();
    let items =
        json_list(text).unwrap_or_else(|| text.split(is_separator).map(|item| unquoted(item).to_owned()).collect());
    let items: Vec<_> = items.into_iter().filter(|item| !item.is_empty()).collect();
    (!items.is_empty()).then(|| items.join(","))
}

fn json_list(text: &str) -> Option<Vec<String>> {
    serde_json::from_str(text).ok()
}

fn bytes(suffix: &str) -> Option<u64> {
    let powers = |base: u64, names: [&str; 4]| {
        let power = names.iter().position(|name| *name == suffix)?;
        base.checked_pow(u32::try_from(power).ok()? + 1)
    };
    let one = matches!(suffix, "b" | "byte" | "bytes").then_some(1);
    one.or_else(|| powers(1000, ["kb", "mb", "gb", "tb"]))
        .or_else(|| powers(1024, ["kib", "mib", "gib", "tib"]))
        .or_else(|| powers(1024, ["ki", "mi", "gi", "ti"]))
}

fn milliseconds(suffix: &str) -> Option<u64> {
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

/// Normalises one directive of a log filter: levels of other programs become those of this one, and targets of the
/// replaced relays become this relay's.
fn directive(text: &str) -> String {
    let text = text.trim();
    match text.rsplit_once('=') {
        Some((target, word)) => {
            // A module of theirs is no part of this relay, and must not decide the level of all of it.
            let target = if FORMER_TARGETS.contains(&target) { TARGET } else { target };
            format!("{target}={}", level(word).unwrap_or(word))
        }
        None => level(text).unwrap_or(text).to_owned(),
    }
}

/// The log level that syslog, Python, Java or .NET call by this word. Levels above `error` are errors here.
fn level(word: &str) -> Option<&'static str> {
    Some(match word.to_ascii_lowercase().as_str() {
        "off" | "none" | "silent" => "off",
        "error" | "err" | "critical" | "crit" | "fatal" | "alert" | "emergency" | "emerg" | "panic" => "error",
        "warn" | "warning" => "warn",
        "info" | "information" | "informational" | "notice" => "info",
        "debug" => "debug",
        "trace" | "all" => "trace",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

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

    #[test]
    fn numbers_have_units() {
        let cases = [
            (Unit::Bytes, "10GB", Some(10_000_000_000)),
            (Unit::Bytes, "512MiB", Some(512 << 20)),
            (Unit::Bytes, "2 Gi", Some(2 << 30)),
            (Unit::Bytes, "1_048_576", Some(1 << 20)),
            (Unit::Bytes, "1.5GB", Some(1_500_000_000)),
            (Unit::Bytes, "0.5 GiB", Some(512 << 20)),
            (Unit::Bytes, "1.1KiB", Some(1126)),
            (Unit::Bytes, "1.048576e+06", Some(1 << 20)),
            (Unit::Bytes, "0.1B", None),
            (Unit::Bytes, "1.5", None),
            (Unit::Bytes, "1,5GB", None),
            (Unit::Bytes, "512m", None),
            (Unit::Bytes, "30s", None),
            (Unit::Seconds, "30s", Some(30)),
            (Unit::Seconds, "5m", Some(300)),
            (Unit::Seconds, "2000ms", Some(2)),
            (Unit::Seconds, "1500ms", None),
            (Unit::Seconds, "1 day", Some(86_400)),
            (Unit::Seconds, "1.5h", Some(5400)),
            (Unit::Seconds, "1h30m", Some(5400)),
            (Unit::Seconds, "2 weeks 1 day", Some(1_296_000)),
            (Unit::Seconds, "7.776e+06", Some(7_776_000)),
            (Unit::Seconds, "1h30", None),
            (Unit::Milliseconds, "5 min", Some(300_000)),
            (Unit::Milliseconds, "1.5s", Some(1500)),
            (Unit::Count, "100_000", Some(100_000)),
            (Unit::Count, "60.0", Some(60)),
            (Unit::Count, "1e3", Some(1000)),
            (Unit::Count, "1e400", None),
            (Unit::Count, "1e", None),
            (Unit::Count, "1._0", None),
            (Unit::Count, "100k", None),
            (Unit::PerMinute, "60", Some(60)),
            (Unit::Bytes, "18446744073709551615TB", None),
            (Unit::Count, "_1", None),
            (Unit::Count, "1__0", None),
            (Unit::Count, "", None),
            (Unit::Count, "-1", None),
        ];
        for (unit, text, expected) in cases {
            assert_eq!(number(text, unit), expected, "{text:?} {unit:?}");
        }
    }

    #[test]
    fn a_size_with_a_bare_letter_has_two_meanings() {
        for (text, expected) in
            [("512m", ["512MB", "512MiB"]), ("1_0 G", ["10GB", "10GiB"]), ("1.5g", ["1.5GB", "1.5GiB"])]
        {
            assert_eq!(meanings(text).unwrap(), expected);
            assert!(expected.iter().all(|size| number(size, Unit::Bytes).is_some()), "{text}");
        }
        for text in ["m", "512", "512MB", "5kbm", "512s", "\u{212a}"] {
            assert_eq!(meanings(text), None, "{text}");
        }
    }

    #[test]
    fn filters_of_other_programs_mean_the_same_here() {
        let filter = |text| canonical(Kind::LogFilter, text);
        assert_eq!(filter("WARNING"), "warn");
        assert_eq!(filter("info, hyper=warning"), "info,hyper=warn");
        assert_eq!(filter("vauchi_relay=info"), "waystation=info");
        assert_eq!(filter("info,vauchi_relay::handler=CRITICAL"), "info,vauchi_relay::handler=error");
        assert_eq!(filter("info,waystation[session]=trace"), "info,waystation[session]=trace");
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_left(text: String) {
            unquoted(&text);
            for unit in [Unit::Count, Unit::PerMinute, Unit::Bytes, Unit::Seconds, Unit::Milliseconds] {
                if let Some(value) = number(&text, unit) {
                    prop_assert_eq!(number(&value.to_string(), unit), Some(value));
                }
            }
        }
    }
}
