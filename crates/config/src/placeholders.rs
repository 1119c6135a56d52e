//! Recognises text that stands where a value should be: a comment, or a variable that nothing has replaced. Compose,
//! `docker run --env-file` and systemd pass both on. As a secret, such a text is known to all who have seen the template.

use waystation_domain::spelling::{trimmed, unquoted};

/// The signs with which a comment begins in the formats that people mistake a file of variables for.
const OTHER_SIGNS: [&str; 2] = ["; ", "// "];

/// Whether a line is only a comment. A random secret may begin with `#` too, but has no white space in or before it.
pub(super) fn is_comment(line: &str) -> bool {
    let text = unquoted(line);
    let has_space = line.trim_end().contains(char::is_whitespace);
    let is_hashed = text.starts_with('#') && (has_space || text.bytes().all(|byte| byte == b'#'));
    is_hashed || OTHER_SIGNS.iter().any(|sign| text.starts_with(sign))
}

/// Returns what precedes the comment at the end of a line, if it has one.
pub(super) fn before_comment(line: &str) -> Option<&str> {
    let is_apart = |at: &usize| line[..*at].ends_with([' ', '\t']) && line[at + 1..].starts_with([' ', '\t']);
    line.match_indices('#').map(|(at, _)| at).find(is_apart).map(|at| &line[..at])
}

/// Whether a text is only a variable or a command that a shell should have replaced.
pub(super) fn is_reference(text: &str) -> bool {
    let text = unquoted(text);
    let pairs = [("${", "}"), ("$(", ")"), ("{{", "}}")];
    let is_name =
        |name: &str| name.contains('_') && name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'));
    pairs.iter().any(|(open, close)| text.starts_with(open) && text.ends_with(close))
        || text.strip_prefix('$').is_some_and(is_name)
}

/// Counts the bytes of a secret that belong to no comment or reference. Those stay a part of the secret all the same,
/// because other nodes have read them so.
pub(super) fn secret_bytes(secret: &[u8]) -> usize {
    let Ok(text) = str::from_utf8(secret) else { return secret.trim_ascii().len() };
    let is_plain = |line: &str| !is_comment(line) && before_comment(line).is_none() && !is_reference(line);
    if text.lines().all(is_plain) {
        return secret.trim_ascii().len();
    }
    let values = text.lines().filter(|line| !is_comment(line)).map(|line| before_comment(line).unwrap_or(line));
    values.filter(|value| !is_reference(value)).map(|value| trimmed(value).len()).sum()
}

/// Whether the file of a secret holds nothing but white space and comments.
pub(super) fn is_blank(file: &[u8]) -> bool {
    str::from_utf8(file).is_ok_and(|text| text.lines().all(|line| line.trim_ascii().is_empty() || is_comment(line)))
}

#[cfg(test)]
mod tests {
    use crate::table::SETTINGS;
    use crate::{Config, Kind};

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    const PLACEHOLDERS: [&str; 9] = [
        "# make one with: openssl rand -hex 32",
        " #make-one-with-openssl-rand-hex-32-please",
        "\"# make one with: openssl rand -hex 32\"",
        "\"\" # make one with: openssl rand -hex 32",
        "; make one with: openssl rand -hex 32",
        "########################################",
        "${THE_SECRET_OF_THE_RELAY_IN_PRODUCTION}",
        "$THE_SECRET_OF_THE_RELAY_IN_PRODUCTION",
        "$(cat /etc/waystation/the-secret-of-it) # made by hand",
    ];

    fn refusal(pairs: &[(&str, &str)]) -> String {
        Config::from_pairs(pairs.iter().copied()).err().map(|errors| errors.to_string()).unwrap_or_default()
    }

    #[test]
    fn no_placeholder_becomes_a_secret_in_a_variable_or_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        let secrets = SETTINGS.iter().filter(|of| matches!(of.kind, Kind::Secret | Kind::SigningSecret | Kind::Token));
        let names = secrets.map(|setting| setting.name).filter(|name| !name.contains("ACME"));
        for name in names.chain(["RELAY_ADMIN_TOKEN"]) {
            let from_file = format!("{name}_FILE");
            for text in PLACEHOLDERS {
                let refused = refusal(&[(name, text)]);
                assert!(refused.contains(name) && !refused.contains("openssl rand"), "{name}={text}: {refused}");
                if !name.contains("SECONDARY") {
                    std::fs::write(path, format!("{text}\r\n\r\n")).unwrap();
                    assert!(refusal(&[(&from_file, path)]).contains(&from_file), "{from_file}: {text}");
                }
            }
        }
    }

    #[test]
    fn a_comment_is_no_value_of_any_other_setting() {
        let others = ["RELAY_AUTH_AUDIENCE", "RELAY_AUTH_ISSUER", "RELAY_DATA_DIR", "DCP_RELAY_HOST", "HOST"];
        for name in others {
            assert!(refusal(&[(name, "# to do")]).starts_with(&format!("{name} has a comment")), "{name}");
        }
        assert!(refusal(&[("HOST", "127.0.0.1 # behind nginx")]).contains("HOST"));
        assert_eq!(refusal(&[("RELAY_P2P_GOSSIP_TOPICS", "#news, #sport")]), "");
    }

    #[test]
    fn a_secondary_file_with_only_comments_holds_no_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "# The old secret goes here during a rotation.\n\n# Empty it afterwards.\n").unwrap();
        let path = file.path().to_str().unwrap();
        let config = Config::from_pairs([
            ("RELAY_CLUSTER_SECRET", SECRET),
            ("RELAY_CLUSTER_SECONDARY_SECRET_FILE", path),
            ("RELAY_AUTH_SECRET", SECRET),
            ("RELAY_AUTH_SECONDARY_SECRET_FILE", path),
        ]);
        let Config { cluster, auth, .. } = config.unwrap();
        assert!(cluster.secondary_secret.is_none());
        assert_eq!(auth.unwrap().secondary_secret.unwrap().expose(), b"");
    }

    #[test]
    fn a_real_secret_stays_as_it_is_and_a_comment_behind_it_has_a_warning() {
        for (secret, warnings) in [(format!("#{SECRET}"), 0), (format!("${SECRET}"), 0), (format!("{SECRET} # eu"), 1)]
        {
            let config = Config::from_pairs([("RELAY_CLUSTER_SECRET", secret.as_str())]).unwrap();
            assert_eq!(config.notes.len(), warnings, "{secret}");
            assert_eq!(config.cluster.secret.unwrap().expose(), secret.as_bytes());
        }
        let padded = format!("{} # make one with: openssl rand -hex 32", &SECRET[..20]);
        assert!(refusal(&[("RELAY_AUTH_SECRET", &padded)]).contains("at least 32 bytes"));
    }
}
