//! The forms in which `receive` writes a message: its exact bytes, a line of JSON, a file, or text for a terminal.
//!
//! Anybody can send a message, and a terminal obeys the control characters that it is given. So both the text for a
//! terminal and the JSON have them escaped, except for tabs and line breaks in the text.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{IsTerminal, stdout};
use std::path::{Path, PathBuf};

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use indicatif::DecimalBytes;
use jiff::Timestamp;
use serde_json::json;

use super::status::note;
use super::stdout::Stdout;
use waystation_client::assembly::Message;
use waystation_domain::clock::Millis;
use waystation_platform::file;

/// The result of writing a message.
pub(super) enum Written {
    /// The message cannot be lost any more, so the relay may delete it.
    Done,
    /// Nothing was written, because the output is a terminal and the message is not text.
    NotText,
}

/// The destination of all messages.
pub(super) struct Output {
    stdout: Stdout,
    /// The directory for the messages. Standard output then gets only their paths.
    directory: Option<PathBuf>,
    is_json: bool,
}

impl Output {
    /// Creates the directory if it is missing.
    pub(super) fn new(directory: Option<PathBuf>, is_json: bool) -> anyhow::Result<Self> {
        if let Some(directory) = &directory {
            fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
        }
        Ok(Self { stdout: Stdout::open().context("cannot use standard output")?, directory, is_json })
    }

    /// Writes a message, and blocks until it is on disk or the reader of the pipe has taken it.
    pub(super) fn write(&self, message: &Message) -> anyhow::Result<Written> {
        let path = self.directory.as_deref().map(|directory| save(directory, message)).transpose()?;
        if self.is_json {
            self.stdout.write(json_line(message, path.as_deref()).as_bytes())?;
        } else if let Some(path) = path {
            self.stdout.write(&[path.as_os_str().as_encoded_bytes(), b"\n"].concat())?;
        } else if stdout().is_terminal() {
            let Some(text) = as_text(&message.data) else { return Ok(Written::NotText) };
            self.stdout.write(format!("From {}:\n{}", message.from, for_terminal(text)).as_bytes())?;
        } else {
            note(&format!("From {}: {}", message.from, DecimalBytes(message.data.len() as u64)));
            self.stdout.write(&message.data)?;
        }
        Ok(Written::Done)
    }
}

/// Saves a message as `SENDER/SEQUENCE-STREAM`, and returns the path. A sender's files thus sort by time, no sender can
/// choose a name or replace another sender's file, and a message that comes twice makes one file.
fn save(directory: &Path, Message { from, id, data, .. }: &Message) -> anyhow::Result<PathBuf> {
    let folder = directory.join(from.to_string());
    let name = format!("{}-{}", id.sequence, hex::encode(id.stream));
    let temporary = format!(".{name}.{}.tmp", std::process::id());
    let saved = file::write_private(&folder, &name, &temporary, data).and_then(|()| File::open(directory)?.sync_all());
    if saved.is_err() {
        // Remove the partial file, because the disk is probably full. The removal fails if the file was never created.
        drop(fs::remove_file(folder.join(temporary)));
    }
    saved.map(|()| folder.join(name)).with_context(|| format!("cannot save it in {}", directory.display()))
}

/// Returns the message as text if it is UTF-8 without a zero byte, which no text has but archives do.
fn as_text(data: &[u8]) -> Option<&str> {
    str::from_utf8(data).ok().filter(|text| !text.contains('\0'))
}

/// Returns the line of `--json`, which has the path of the saved file, or else the text, or else the bytes in Base64.
fn json_line(Message { from, id, data, .. }: &Message, path: Option<&Path>) -> String {
    let mut object = json!({ "id": id.to_string(), "from": from.to_string(), "size": data.len() });
    match (path, as_text(data)) {
        (Some(path), _) => object["file"] = path.display().to_string().into(),
        (None, Some(text)) => object["text"] = text.into(),
        (None, None) => object["base64"] = STANDARD.encode(data).into(),
    }
    // serde_json escapes only the control characters below U+0020. The others can occur only inside strings.
    let mut line = String::new();
    push_escaped(&mut line, &object.to_string());
    line + "\n"
}

/// Indents each line, so that a message cannot imitate the line that names a sender.
fn for_terminal(text: &str) -> String {
    let mut shown = String::new();
    for line in text.lines() {
        shown.push_str("  ");
        push_escaped(&mut shown, line);
        shown.push('\n');
    }
    shown
}

/// Appends `text` with JSON's escapes in place of all characters that control a terminal, except for tabs.
fn push_escaped(out: &mut String, text: &str) {
    for character in text.chars() {
        // These separate lines and paragraphs, or change the direction of the text that follows.
        let is_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if is_layout || (character.is_control() && character != '\t') {
            // Writing to a string cannot fail.
            let _ = write!(out, "\\u{:04x}", u32::from(character));
        } else {
            out.push(character);
        }
    }
}

/// Formats a time in UTC, to the second.
pub(super) fn rfc3339(time: Millis) -> String {
    Timestamp::from_second((time.0 / 1000).cast_signed()).unwrap_or_default().to_string()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_terminal_gets_ordinary_text_unchanged_but_indented() {
        assert_eq!(for_terminal("Grüße\t👩‍💻\r\nשלום"), "  Grüße\t👩‍💻\n  שלום\n");
        assert_eq!(for_terminal("a\x1b[2J\rb\u{9b}\u{202e}\x7f"), "  a\\u001b[2J\\u000db\\u009b\\u202e\\u007f\n");
    }

    proptest! {
        #[test]
        fn escaping_removes_all_control_characters_and_keeps_json_the_same(text in r"[\x00-\u{a0}\u{2020}-\u{2070}]*") {
            prop_assert!(!for_terminal(&text).contains(|c: char| c.is_control() && c != '\n' && c != '\t'));
            let mut line = String::new();
            push_escaped(&mut line, &json!(text).to_string());
            prop_assert!(!line.contains(char::is_control));
            prop_assert_eq!(serde_json::from_str::<String>(&line).unwrap(), text);
        }
    }
}
