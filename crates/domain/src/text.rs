//! Makes untrusted text safe to put into a log line or a terminal, and keeps credentials out of both. It also
//! words counts.

use std::fmt::{Display, Write as _};

/// Replaces a path or URL in a message.
pub const NOT_SHOWN: &str = "(not shown, as it may be a secret)";

/// Longest excerpt, in characters.
const MAX_CHARS: usize = 200;

/// Returns the beginning of `text` as one line, in which characters that cannot be printed are escaped.
#[must_use]
pub fn excerpt(text: &str) -> String {
    let mut line = String::new();
    let mut characters = text.chars();
    for character in characters.by_ref().take(MAX_CHARS) {
        if character.is_ascii_graphic() { line.push(character) } else { line.extend(character.escape_debug()) }
    }
    line.extend(characters.next().map(|_| '…'));
    line
}

/// Whether a terminal obeys a character: it is a control character, separates lines or paragraphs, or changes the
/// direction of the text that follows.
#[must_use]
pub fn steers_terminal(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns `text` with JSON's escapes in place of the characters that steer a terminal, except for those in `kept`.
/// JSON has such characters only inside strings, so it keeps its meaning.
#[must_use]
pub fn escaped(text: &str, kept: &[char]) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if steers_terminal(character) && !kept.contains(&character) {
            // Writing to a string cannot fail.
            let _ = write!(shown, "\\u{:04x}", u32::from(character));
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Returns a number with its noun, such as `1 blob` or `3 key bindings`. The noun is given in the plural, and is the
/// last word before any "of".
pub fn counted<N: Display>(number: N, plural: &str) -> String {
    let number = number.to_string();
    let (noun, rest) = plural.split_at(plural.find(" of ").unwrap_or(plural.len()));
    let endings = [("ies", "y"), ("xes", "x"), ("s", "")];
    match endings.into_iter().find_map(|(many, one)| Some((noun.strip_suffix(many)?, one))) {
        Some((stem, ending)) if number == "1" => format!("1 {stem}{ending}{rest}"),
        _ => format!("{number} {plural}"),
    }
}

/// Like [`counted`], with a regular verb after the noun: `1 blob waits`, `2 blobs wait`.
pub fn counted_doing<N: Display>(number: N, plural: &str, verb: &str) -> String {
    let ending = if number.to_string() == "1" { "s" } else { "" };
    format!("{} {verb}{ending}", counted(number, plural))
}

/// A URL or address for a message, unless it may contain credentials.
pub fn shown_url(url: &str) -> &str {
    if has_credentials(url) { NOT_SHOWN } else { url }
}

/// Whether a text has a part that carries credentials in URLs: a user, a query or a fragment.
pub fn has_credentials(text: &str) -> bool {
    text.contains(['@', '?', '#'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_thing_is_in_the_singular() {
        let plurals = ["blobs", "mailboxes", "forwarding entries", "purges", "ids of other stores", "other"];
        let ones = ["1 blob", "1 mailbox", "1 forwarding entry", "1 purge", "1 id of other stores", "1 other"];
        assert_eq!(plurals.map(|plural| counted(1, plural)), ones);
        let waiting = [0, 1, 11].map(|number| counted_doing(number, "blobs", "wait"));
        assert_eq!(waiting, ["0 blobs wait", "1 blob waits", "11 blobs wait"]);
    }

    #[test]
    fn an_excerpt_is_one_short_line() {
        assert_eq!(excerpt("\"é\" \n\u{1b}[2J\u{202e}"), r#""é" \n\u{1b}[2J\u{202e}"#);
        assert_eq!(excerpt(&"é".repeat(201)), "é".repeat(200) + "…");
    }
}
