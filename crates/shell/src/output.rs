//! The forms in which `receive` writes a message: its exact bytes, a line of JSON, a file, or text for a terminal.
//!
//! Anybody can send a message, and a terminal obeys the control characters that it is given. So both the text for a
//! terminal and the JSON have them escaped, except for tabs and line breaks in the text.

use std::io::{IsTerminal, stdout};
use std::path::{Path, PathBuf};
use std::slice;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use indicatif::DecimalBytes;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::folder::Folder;
use super::names::safe_name;
use super::status::note;
use super::stdout::Stdout;
use waystation_client::{ClientId, Message, Pointer};
use waystation_domain::text::escaped;

/// Why an attachment is gone.
pub(super) const GONE: &str = "it was withdrawn, or has expired";

/// The result of writing a message.
pub(super) enum Written {
    /// The message cannot be lost any more, so the relay may delete it.
    Done,
    /// Nothing was written, because the output is a terminal and the message is not text.
    NotText,
}

/// The destination of all messages.
pub(super) struct Output {
    pub(super) stdout: Stdout,
    /// The directory for the messages. Standard output then gets only their paths.
    pub(super) folder: Option<Arc<Folder>>,
    is_json: bool,
    /// Whether each message has to leave standard output before the next is written.
    pub(super) has_reader: bool,
}

impl Output {
    /// Creates the directory if it is missing.
    pub(super) fn new(directory: Option<PathBuf>, recipient: ClientId, is_json: bool) -> anyhow::Result<Self> {
        let create = |path: &Path| Folder::new(path, recipient).context(format!("cannot create {}", path.display()));
        let folder = directory.as_deref().map(create).transpose()?.map(Arc::new);
        let stdout = Stdout::open().context("cannot use standard output")?;
        Ok(Self { has_reader: stdout.has_reader(), stdout, folder, is_json })
    }

    /// Whether standard output gets the exact bytes of each message.
    pub(super) fn takes_bytes(&self) -> bool {
        self.folder.is_none() && !self.is_json && !stdout().is_terminal()
    }

    /// Saves ordinary messages in the folder, or gives an attachment its name there, and returns the paths. A caption
    /// that no JSON carries is saved like an ordinary message, so that it is not lost.
    pub(super) fn save(&self, messages: &[Message]) -> anyhow::Result<Vec<PathBuf>> {
        let Some(folder) = &self.folder else { return Ok(Vec::new()) };
        let save = || {
            let [message @ Message { attachment: Some(pointer), .. }] = messages else { return folder.save(messages) };
            if !pointer.caption.is_empty() && !self.is_json {
                folder.save(messages)?;
            }
            Ok(vec![folder.publish(message, &pointer.name)?])
        };
        save().with_context(|| format!("cannot save it in {}", folder.directory.display()))
    }

    /// Writes messages, or the paths at which they were saved, and blocks until that is on disk or the reader of the
    /// pipe has taken it. Returns the results of the first messages, and the failure at the next.
    pub(super) fn write(&self, messages: &[(Message, Option<PathBuf>)]) -> (Vec<Written>, anyhow::Result<()>) {
        let mut written = Vec::new();
        let write = |(message, path): &(_, Option<PathBuf>)| self.write_one(message, path.as_deref());
        let ended = messages.iter().map(write).try_for_each(|one| one.map(|one| written.push(one)));
        match if written.is_empty() { Ok(()) } else { self.stdout.write(&[]) } {
            Ok(()) => (written, ended),
            unsettled => (Vec::new(), ended.and(unsettled)),
        }
    }

    /// An attachment without a path is only described.
    fn write_one(&self, message: &Message, path: Option<&Path>) -> anyhow::Result<Written> {
        let Message { from, data, attachment, .. } = message;
        let size = attachment.as_ref().map_or(data.len() as u64, |pointer| pointer.size);
        if let Some(path) = path {
            self.stdout.write_part(&self.path_line(message, size, path))?;
        } else if self.is_json {
            self.stdout.write_part(json_line(&as_json(message, size, None)).as_bytes())?;
        } else if self.takes_bytes() {
            note(&format!("From {from}: {}", DecimalBytes(size)));
            self.stdout.write_part(data)?;
        } else {
            let body = match (attachment, as_text(data)) {
                (Some(it), text) => format!(" {}\n{}", summary(it), for_terminal(text.unwrap_or_default())),
                (None, Some(text)) => format!("\n{}", for_terminal(text)),
                (None, None) => return Ok(Written::NotText),
            };
            self.stdout.write_part(format!("From {from} at {}:{body}", rfc3339(message.stored_at())).as_bytes())?;
        }
        Ok(Written::Done)
    }

    /// Writes what is left of an attachment that is gone: its line of JSON, or its caption.
    pub(super) fn write_gone(&self, message: &Message) -> anyhow::Result<()> {
        let Some(pointer) = &message.attachment else { return Ok(()) };
        if self.is_json {
            let mut object = as_json(message, pointer.size, None);
            (object["status"], object["error"]) = ("gone".into(), GONE.into());
            self.stdout.write(json_line(&object).as_bytes())?;
        } else if let Some(folder) = self.folder.as_ref().filter(|_| !pointer.caption.is_empty()) {
            folder.save(slice::from_ref(message))?;
        }
        Ok(())
    }

    /// Returns the line that says that a message has been saved.
    pub(super) fn path_line(&self, message: &Message, size: u64, path: &Path) -> Vec<u8> {
        match self.is_json {
            true => json_line(&as_json(message, size, Some(path))).into(),
            false => [path.as_os_str().as_encoded_bytes(), b"\n"].concat(),
        }
    }

    /// Deletes what the folder remembers of attachments whose pointers cannot come again.
    pub(super) fn forget(&self, messages: &[Message]) -> anyhow::Result<()> {
        let Some(folder) = &self.folder else { return Ok(()) };
        messages.iter().try_for_each(|message| folder.forget(message)).context("cannot delete a temporary file")
    }
}

/// Describes an attachment for a warning.
pub(super) fn describe(message: &Message) -> String {
    format!("{} from {}", message.attachment.as_deref().map_or("a message".to_owned(), summary), message.from)
}

fn summary(pointer: &Pointer) -> String {
    format!("the attachment \"{}\" ({})", safe_name(&pointer.name, 1), DecimalBytes(pointer.size))
}

/// Returns the message as text if it is UTF-8 without a zero byte, which no text has but archives do.
pub(super) fn as_text(data: &[u8]) -> Option<&str> {
    str::from_utf8(data).ok().filter(|text| !text.contains('\0'))
}

/// Returns the object of `--json`, which has the path of the saved file, or else the text, or else the bytes in Base64.
/// An attachment has its name and type in place of its contents.
fn as_json(message: &Message, size: u64, path: Option<&Path>) -> Value {
    let (Message { from, id, data, attachment: pointer, .. }, time) = (message, rfc3339(message.stored_at()));
    let mut object = json!({ "id": id.to_string(), "from": from.to_string(), "size": size, "time": time });
    if message.missing > 0 {
        object["missing"] = message.missing.into();
    }
    if let Some(pointer) = pointer {
        object["name"] = safe_name(&pointer.name, 1).into();
        object["type"] = pointer.media_type.as_str().into();
        match as_text(&pointer.caption) {
            Some("") => {}
            Some(text) => object["caption"] = text.into(),
            None => object["caption_base64"] = STANDARD.encode(&pointer.caption).into(),
        }
    }
    match (path, as_text(data)) {
        (Some(path), _) => object["file"] = path.display().to_string().into(),
        (None, _) if pointer.is_some() => {}
        (None, Some(text)) => object["text"] = text.into(),
        (None, None) => object["base64"] = STANDARD.encode(data).into(),
    }
    object
}

fn json_line(object: &Value) -> String {
    // serde_json escapes only the control characters below U+0020. The others can occur only inside strings.
    escaped(&object.to_string(), &[]) + "\n"
}

/// Indents each line, so that a message cannot imitate the line that names a sender.
fn for_terminal(text: &str) -> String {
    text.lines().map(|line| format!("  {}\n", escaped(line, &['\t']))).collect()
}

/// Formats a time in UTC, to the second.
pub(super) fn rfc3339(time: SystemTime) -> String {
    let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    Timestamp::from_second(seconds.cast_signed()).unwrap_or_default().to_string()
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
            let line = json_line(&json!(text));
            prop_assert!(!line.trim_end().contains(char::is_control));
            prop_assert_eq!(serde_json::from_str::<String>(&line).unwrap(), text);
        }
    }
}
