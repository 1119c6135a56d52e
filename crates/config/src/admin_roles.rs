//! The file that gives roles on the admin port: `ROLE token NAME TOKEN` or `ROLE certificate NAME` on each line.

use super::error::ConfigError;
use super::values::Values;
use super::{check, parse, placeholders, table};
use waystation_domain::digest;
use waystation_domain::spelling::{trimmed, unquoted};
use waystation_security::reload::{Partial, Reloaded};

/// Longest name, in bytes.
const MAX_NAME_BYTES: usize = 256;

/// One line of the file of roles.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AdminGrant {
    /// The name of the token, or a name in the certificate.
    pub name: String,
    /// The digest of the token; `None` for a certificate.
    pub token: Option<[u8; 32]>,
    /// Whether the caller may make changes and see ids, which a reader may not.
    pub is_operator: bool,
}

pub(super) fn read(values: &Values) -> Result<Option<Reloaded<Vec<AdminGrant>>>, ConfigError> {
    let setting = &table::ADMIN_ROLES_FILE;
    let Some(path) = values.optional(setting, parse::path)? else { return Ok(None) };
    check::revocable("the roles of the admin port", setting, path, false, grants).map(Some)
}

/// Reads the valid lines. A fault has the number of the line and none of its text, which may be a token.
fn grants(file: &[u8]) -> Partial<Vec<AdminGrant>> {
    let (mut grants, mut first_fault) = (Vec::<AdminGrant>::new(), None);
    for (number, line) in (1..).zip(String::from_utf8_lossy(file).replace("\r\n", "\n").split(['\n', '\r'])) {
        let fault = match grant(line) {
            Ok(None) => continue,
            Ok(Some(grant)) => {
                let is_same = |other: &&mut AdminGrant| {
                    other.token == grant.token && (grant.token.is_some() || other.name == grant.name)
                };
                let Some(earlier) = grants.iter_mut().find(is_same) else {
                    grants.push(grant);
                    continue;
                };
                // Either line may be the one that is meant.
                earlier.is_operator &= grant.is_operator;
                "repeats the token or certificate of an earlier line"
            }
            Err(fault) => fault,
        };
        first_fault.get_or_insert_with(|| format!("line {number} {fault}"));
    }
    (grants, first_fault)
}

fn grant(line: &str) -> Result<Option<AdminGrant>, &'static str> {
    let mut is_quoted = false;
    let words = trimmed(line).split(|letter: char| {
        is_quoted ^= matches!(letter, '"' | '“' | '”');
        letter.is_whitespace() && !is_quoted
    });
    let words = words.filter(|word| !word.is_empty()).take_while(|word| !word.starts_with('#'));
    let (role, name, token) = match Vec::from_iter(words.map(unquoted))[..] {
        [] => return Ok(None),
        [role, kind, name, token] if kind.eq_ignore_ascii_case("token") => (role, name, Some(token)),
        [role, kind, name] if kind.eq_ignore_ascii_case("certificate") => (role, name, None),
        _ => return Err("must be `ROLE token NAME TOKEN` or `ROLE certificate NAME`; a NAME with spaces needs \"\""),
    };
    let is_operator = role.eq_ignore_ascii_case("operator");
    if !is_operator && !role.eq_ignore_ascii_case("reader") {
        return Err("must begin with reader or operator");
    }
    let is_unfit = |letter: char| letter.is_control() || matches!(letter, '"' | char::REPLACEMENT_CHARACTER);
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || name.contains(is_unfit) {
        return Err("must have a name of 1 to 256 bytes of UTF-8, without quotes in it");
    }
    if token.is_some_and(|token| {
        placeholders::secret_bytes(token.as_bytes()) < parse::MIN_SECRET_BYTES || parse::token(token).is_none()
    }) {
        return Err("must end with a token of at least 16 visible ASCII characters");
    }
    Ok(Some(AdminGrant { name: name.to_owned(), token: token.map(|token| digest(&[token.as_bytes()])), is_operator }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_read_as_people_save_it() {
        let expected = [
            AdminGrant { name: "board".into(), token: Some(digest(&[b"0123456789#abcde="])), is_operator: false },
            AdminGrant { name: "Jo O'Neil #2".into(), token: None, is_operator: true },
        ];
        for file in [
            "reader token board 0123456789#abcde=\noperator certificate \"Jo O'Neil #2\"",
            "\u{feff}#\r\n Reader\tTOKEN 'board' \"0123456789#abcde=\" # B\roperator certificate “Jo O'Neil #2” \r\n",
        ] {
            assert_eq!(grants(file.as_bytes()), (expected.to_vec(), None));
        }
    }

    #[test]
    fn an_error_has_the_number_of_the_line_and_not_its_text() {
        let long = format!("reader certificate {}", "a".repeat(MAX_NAME_BYTES + 1));
        let lines = ["$", "reader token $", "reader token $ b", "$ token b $2", "operator token b $", &long];
        for line in lines.into_iter().chain(["reader certificate b $", "operator certificate a"]) {
            let file = format!("reader token a $\r\nreader certificate a\n{line}").replace('$', "hunter2-hunter2-x");
            let (valid, Some(error)) = grants(format!("{file}\nreader certificate z").as_bytes()) else { panic!() };
            let valid = Vec::from_iter(valid.iter().map(|grant| (grant.name.as_str(), grant.is_operator)));
            assert_eq!(valid, [("a", false), ("a", false), ("z", false)], "{line}");
            assert!(error.starts_with("line 3 ") && !error.contains("hunter2"), "{line}: {error}");
        }
    }
}
