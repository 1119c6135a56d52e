//! Parses the kinds of arguments that several commands take.

use std::convert::Infallible;
use std::path::PathBuf;

use waystation_domain::spelling::{bearer, seconds, unquoted};
use waystation_platform::file;

/// The longest lifetime of a token or a message, in seconds: a hundred years.
const MAX_TTL_SECS: u64 = 36_500 * 86_400;

/// Most bytes that are read for a token, which is far more than a token may have.
pub const MAX_INPUT_BYTES: u64 = 1 << 20;

/// Parses an argument that is a path, without the quotes that `docker run --env-file` and systemd pass on. An empty
/// path stands for no file.
pub fn path(text: &str) -> Result<PathBuf, Infallible> {
    Ok(unquoted(text).into())
}

/// Parses a text of at most `BYTES` bytes.
pub fn at_most<const BYTES: usize>(text: &str) -> Result<String, String> {
    if text.len() <= BYTES { Ok(text.to_owned()) } else { Err(format!("give at most {BYTES} bytes")) }
}

/// Parses the lifetime of a token or a message, in seconds.
pub fn ttl(text: &str) -> Result<u64, &'static str> {
    let ttl = seconds(unquoted(text)).filter(|ttl| (1..=MAX_TTL_SECS).contains(ttl));
    ttl.ok_or("give a time from 1s to 36500d, such as 15m, 12h or 30d")
}

/// Returns the token in a text as people paste it: in quotes, wrapped into lines, or as the whole header of a request.
pub fn as_pasted(bytes: Vec<u8>) -> String {
    let input = String::from_utf8_lossy(&file::in_utf8(bytes)).into_owned();
    let text = unquoted(&input);
    let header = text.split_once(':').filter(|(name, _)| name.eq_ignore_ascii_case("authorization"));
    let credentials = header.map_or(text, |(_, value)| value.trim());
    bearer(credentials).unwrap_or(credentials).split_whitespace().collect()
}
