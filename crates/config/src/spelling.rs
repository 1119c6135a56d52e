//! Converts the value of a setting to its canonical spelling, so that the words, lists and units of other programs work
//! here too.

use super::kind::{Kind, Unit};
use super::{networks, parse, postgres_url};
use waystation_domain::spelling::{bytes, count, meanings, milliseconds, seconds, unquoted};

/// Log targets of the relays that this one replaces, as in log filters written for them.
const FORMER_TARGETS: [&str; 2] = ["vauchi_relay", "dusk_relay"];

/// This relay's log target.
const TARGET: &str = "waystation";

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
pub fn log_filter(text: &str) -> String {
    canonical(Kind::LogFilter, unquoted(text))
}

/// Parses a whole number, which may have a unit of the setting's kind.
pub(super) fn number(text: &str, unit: Unit) -> Option<u64> {
    match unit {
        Unit::Bytes => bytes(text),
        Unit::Milliseconds => milliseconds(text),
        Unit::Seconds => seconds(text),
        Unit::Count | Unit::PerMinute => count(text),
    }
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
            (Unit::Bytes, "1kb", Some(1000)),
            (Unit::Bytes, "2.01 MB", Some(2_010_000)),
            (Unit::Bytes, "512Mi", Some(512 << 20)),
            (Unit::Bytes, "1_000 bytes", Some(1000)),
            (Unit::Bytes, "1e3KiB", Some(1_024_000)),
            (Unit::Bytes, "0.0GB", Some(0)),
            (Unit::Bytes, "18446744073709551615", Some(u64::MAX)),
            (Unit::Bytes, "18446744073709551616", None),
            (Unit::Bytes, "16777216TiB", None),
            (Unit::Bytes, "1 500 MB", None),
            (Unit::Bytes, "1K", None),
            (Unit::Bytes, "2 P", None),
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
            (Unit::Seconds, "1.5d", Some(129_600)),
            (Unit::Seconds, "0.1 Weeks", Some(60_480)),
            (Unit::Seconds, "30M 1.5H", Some(7200)),
            (Unit::Seconds, "3_600s1e3ms", Some(3601)),
            (Unit::Seconds, "36500d", Some(3_153_600_000)),
            (Unit::Seconds, "1e18w", None),
            (Unit::Seconds, "1h30", None),
            (Unit::Seconds, "1:30", None),
            (Unit::Seconds, "1,500s", None),
            (Unit::Seconds, "1 month", None),
            (Unit::Seconds, "1y", None),
            (Unit::Seconds, "1h ago", None),
            (Unit::Seconds, "", None),
            (Unit::Milliseconds, "2000ms", Some(2000)),
            (Unit::Milliseconds, "500us", None),
            (Unit::Milliseconds, "5 min", Some(300_000)),
            (Unit::Milliseconds, "1.5s", Some(1500)),
            (Unit::Count, "100_000", Some(100_000)),
            (Unit::Count, "60.0", Some(60)),
            (Unit::Count, "1e+05", Some(100_000)),
            (Unit::Count, "1e400", None),
            (Unit::Count, "1e", None),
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
