//! Values of settings as they may be printed, with secrets redacted.

use super::kind::Kind;
use super::parse::{self, MIN_SECRET_BYTES};
use super::setting::Setting;
use waystation_domain::text::has_credentials;

/// Replaces a redacted value.
const HIDDEN: &str = "(hidden)";

/// Ends of names under which secrets are set, or files that hold them.
const FOR_SECRETS: [&str; 4] = ["_FILE", "_KEY", "_SECRET", "_TOKEN"];

/// The printable value of a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedactedValue {
    /// The value, redacted if needed.
    pub text: String,
    /// Whether the value or a part of it is redacted.
    pub hidden: bool,
}

impl RedactedValue {
    /// Redacts secrets, and the credentials and query of a URL.
    pub(super) fn of(setting: &Setting, text: &str) -> Self {
        if setting.is_secret() {
            return Self { text: HIDDEN.to_owned(), hidden: true };
        }
        match setting.kind {
            Kind::Url => url(text),
            Kind::PathOrUrl if text.contains("://") => url(text),
            _ => Self { text: text.to_owned(), hidden: false },
        }
    }
}

/// Describes the refused value `text`, which was given under `name`. Operators mix variables up, so a text as long as a
/// secret may be one wherever it stands.
pub(super) fn refused(setting: &Setting, name: &str, text: &str) -> String {
    let is_for_secret = |name: &str| FOR_SECRETS.iter().any(|end| name.ends_with(end));
    let may_be_secret = setting.is_secret()
        || [setting.name, name].into_iter().any(is_for_secret)
        || text.len() >= MIN_SECRET_BYTES
        || has_credentials(text);
    if may_be_secret { "something else (not shown)".to_owned() } else { format!("{text:?}") }
}

/// Redacts a URL: it may have a user and a password before its host, and a token in its query.
fn url(text: &str) -> RedactedValue {
    let hidden = || RedactedValue { text: HIDDEN.to_owned(), hidden: true };
    let Some(uri) = parse::url(text) else { return hidden() };
    let (Some(scheme), Some(authority)) = (uri.scheme_str(), uri.authority()) else { return hidden() };
    let host = authority.as_str().rsplit_once('@').map(|(_, host)| host);
    if host.is_none() && uri.query().is_none() {
        return RedactedValue { text: text.to_owned(), hidden: false };
    }
    let user = if host.is_some() { "(hidden)@" } else { "" };
    let query = if uri.query().is_some() { "?(hidden)" } else { "" };
    let text = format!("{scheme}://{user}{}{}{query}", host.unwrap_or(authority.as_str()), uri.path());
    RedactedValue { text, hidden: true }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn secrets_are_redacted() {
        let secret = "only these nodes know";
        let pairs = [
            ("RELAY_CLUSTER_SECRET", secret),
            ("RELAY_METRICS_TOKEN", "s3cret"),
            ("RELAY_OTLP_ENDPOINT", "http://user:pass@c:4317/x?token=s3cret"),
            ("RELAY_VAULT_PUSH_URL", "http://push/x"),
        ];
        let config = Config::from_pairs(pairs).unwrap();
        let shown = |name: &str| (config.shown[name].text.as_str(), config.shown[name].hidden);
        assert_eq!(shown("RELAY_CLUSTER_SECRET"), ("(hidden)", true));
        assert_eq!(shown("RELAY_METRICS_TOKEN"), ("(hidden)", true));
        assert_eq!(shown("RELAY_OTLP_ENDPOINT"), ("http://(hidden)@c:4317/x?(hidden)", true));
        assert_eq!(shown("RELAY_VAULT_PUSH_URL"), ("http://push/x", false));
        assert_eq!(shown("RELAY_LISTEN_ADDR"), ("0.0.0.0:8080", false));
        assert!(!config.shown.contains_key("RELAY_NODE_ID"));
        let all = format!("{:?}", config.shown);
        assert!(!all.contains(secret) && !all.contains("s3cret") && !all.contains("pass"), "{all}");
        assert!(!format!("{config:?}").contains(secret));
    }
}
