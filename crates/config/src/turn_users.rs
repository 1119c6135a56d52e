//! The file with fixed TURN users: `name:password` on each line, as in coturn's `user=` option.

use std::collections::{HashMap, HashSet};
use std::fmt;

use super::placeholders;
use waystation_domain::spelling::unquoted;
use waystation_security::reload::Partial;

/// Longest user name, in bytes (RFC 8489, section 14.3).
const MAX_NAME_BYTES: usize = 508;

/// The fixed users of the TURN server.
#[derive(Debug, Clone, Default)]
pub struct TurnUsers(HashMap<String, TurnPassword>);

/// The password of a TURN user. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub enum TurnPassword {
    /// The password itself.
    Text(String),
    /// The MD5 digest of `name:realm:password`, with which clients sign (RFC 8489, section 9.2.2).
    Key([u8; 16]),
}

impl TurnUsers {
    /// The password of the user with this name.
    #[must_use]
    pub fn password(&self, name: &str) -> Option<&TurnPassword> {
        self.0.get(name)
    }

    /// Reads the valid lines. A fault names the line and none of its text, which may be a password.
    pub(super) fn from_file(bytes: &[u8]) -> Partial<Self> {
        let (mut users, mut seen, mut first_fault) = (HashMap::new(), HashSet::new(), None);
        for (number, line) in (1..).zip(bytes.split(|byte| *byte == b'\n')) {
            let fault = match str::from_utf8(line).map(str::trim) {
                Ok(line) if line.is_empty() || line.starts_with('#') => continue,
                Ok(line) => match user(line) {
                    Ok((name, password)) if seen.insert(name) => {
                        users.insert(name.to_owned(), password);
                        continue;
                    }
                    Ok((name, password)) => {
                        // Of two passwords, either may be the one that was to be replaced.
                        if users.get(name) != Some(&password) {
                            users.remove(name);
                        }
                        "repeats the name of an earlier line"
                    }
                    Err(fault) => fault,
                },
                Err(_) => "must be UTF-8 text",
            };
            first_fault.get_or_insert_with(|| format!("line {number} {fault}"));
        }
        (Self(users), first_fault)
    }
}

fn user(line: &str) -> Result<(&str, TurnPassword), &'static str> {
    const NO_USER: &str = "must be name:password, name:0xKEY or user=name:password";
    let entry = line.strip_prefix("user").and_then(|rest| rest.trim_start().strip_prefix('=')).unwrap_or(line);
    let (name, password) = unquoted(entry).split_once(':').ok_or(NO_USER)?;
    let value = placeholders::before_comment(password).unwrap_or(password);
    if placeholders::is_comment(password) || placeholders::is_reference(value) || unquoted(value).is_empty() {
        return Err("has no password: a comment or a variable does not count");
    }
    let name = unquoted(name);
    let password = unquoted(password);
    // Another option of coturn, such as `denied-peer-ip=::1`, must not become a user with a known password.
    if name.is_empty() || name.contains('=') {
        return Err(NO_USER);
    }
    if name.len() > MAX_NAME_BYTES {
        return Err("has a name of more than 508 bytes");
    }
    let Some(digits) = password.strip_prefix("0x") else { return Ok((name, TurnPassword::Text(password.to_owned()))) };
    let mut key = [0; 16];
    hex::decode_to_slice(digits, &mut key).map_err(|_| "must have 32 hexadecimal digits after 0x")?;
    Ok((name, TurnPassword::Key(key)))
}

impl fmt::Debug for TurnPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TurnPassword(…)")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> Result<TurnUsers, String> {
        let (users, fault) = TurnUsers::from_file(text.as_bytes());
        fault.map_or(Ok(users), Err)
    }

    #[test]
    fn an_invalid_line_takes_no_other_with_it() {
        let (users, _) = TurnUsers::from_file(b"ann:a\nbob\ncy:\xff\ndi:old\ndi:new\nann:a\neve:e");
        assert_eq!(HashSet::<&str>::from_iter(users.0.keys().map(String::as_str)), ["ann", "eve"].into());
    }

    #[test]
    fn users_are_read_as_people_and_coturn_write_them() {
        let expected = TurnPassword::Text("pass:word #1".into());
        for line in [
            "alice:pass:word #1",
            "user=alice:pass:word #1",
            "  user = \"alice:pass:word #1\"\r",
            "alice: 'pass:word #1'",
        ] {
            let users = parse(&format!("# Phones\r\n\r\n{line}\nuser:other\n")).unwrap();
            assert_eq!(users.password("alice"), Some(&expected), "{line}");
            assert!(users.password("user").is_some() && users.password("bob").is_none());
            assert!(!format!("{users:?}").contains("word #1"));
        }
        let users = parse(&format!("user=alice:0x{}", "aB".repeat(16))).unwrap();
        assert_eq!(users.password("alice"), Some(&TurnPassword::Key([0xab; 16])));
    }

    #[test]
    fn an_error_names_the_line_and_not_its_text() {
        let long = format!("{}:hunter2", "x".repeat(509));
        let malformed = ["hunter2", ":hunter2", "bob:", "bob:0xhunter2", "denied-peer-ip=::1", "alice:hunter2", &long];
        for bad in malformed.into_iter().chain(["bob: # hunter2", "bob:\"\" # hunter2", "bob:${hunter2}"]) {
            let error = parse(&format!("alice:first\n{bad}")).unwrap_err();
            assert!(error.starts_with("line 2 ") && !error.contains("hunter2"), "{bad}: {error}");
        }
    }

    proptest! {
        #[test]
        fn a_written_user_is_read(name in "[a-z@.0-9]{1,20}", password in "#?[a-zA-Z1-9:=+/][a-zA-Z1-9:=#+/]{0,40}") {
            let users = parse(&format!("{name}:{password}")).unwrap();
            prop_assert_eq!(users.password(&name), Some(&TurnPassword::Text(password)));
        }

        #[test]
        fn no_text_gives_an_empty_name_or_password(text in "[user=:0x \"'#\n]{0,30}|\\PC*") {
            for (name, password) in TurnUsers::from_file(text.as_bytes()).0.0 {
                prop_assert!(!name.is_empty() && password != TurnPassword::Text(String::new()));
            }
        }
    }
}
