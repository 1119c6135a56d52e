//! Makes untrusted text safe to put into a log line or a terminal, and keeps credentials out of both.

use std::fmt::Write as _;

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
    fn an_excerpt_is_one_short_line() {
        assert_eq!(excerpt("\"é\" \n\u{1b}[2J\u{202e}"), r#""é" \n\u{1b}[2J\u{202e}"#);
        assert_eq!(excerpt(&"é".repeat(201)), "é".repeat(200) + "…");
    }
}
