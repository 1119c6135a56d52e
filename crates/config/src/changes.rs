//! Finds the settings that differ between a running node and its sources, including those that are never shown.

use std::collections::BTreeMap;
use std::fmt;

use super::setting::Setting;
use super::table::{self, SETTINGS};
use super::values::Values;
use super::{Config, parse};
use waystation_domain::digest;
use waystation_platform::file;

/// The settings whose files a node reads only when it starts. It watches all other files.
const READ_ONCE: [&Setting; 10] = [
    &table::ACME_EAB_KEY_FILE,
    &table::CLUSTER_SECONDARY_SECRET_FILE,
    &table::CLUSTER_SECRET_FILE,
    &table::FEDERATION_OPERATOR_SECRET_FILE,
    &table::FEDERATION_SECONDARY_SECRET_FILE,
    &table::FEDERATION_SECRET_FILE,
    &table::NOISE_STATIC_KEY_FILE,
    &table::OUTBOUND_CA_FILE,
    &table::P2P_KEY_FILE,
    &table::web_push::WEB_PUSH_KEY_FILE,
];

/// The size of the largest of these files, which is that of the certificate authorities.
const MAX_FILE_BYTES: u64 = 1 << 20;

type Digests = BTreeMap<&'static str, [u8; 32]>;

/// Digests of what [`Config::shown`] lacks, by setting name. They are never printed.
#[derive(Clone)]
pub struct Fingerprints {
    /// Of the values that are redacted.
    values: Digests,
    /// Of the contents of the files that are read once.
    files: Digests,
    /// Of the values in the settings file that a variable or a flag overrides.
    overridden: Digests,
}

impl Fingerprints {
    pub(super) fn of(values: &Values) -> Self {
        let of_text = |name, text: Option<String>| Some((name, digest(&[text?.as_bytes()])));
        let of_file = |setting: &Setting| {
            let path = values.optional(setting, parse::path).ok()??;
            // The file of a secondary secret may be missing, which is the same as an empty one.
            let contents = file::read(&path, MAX_FILE_BYTES).unwrap_or_default();
            Some((setting.name, digest(&[contents.trim_ascii()])))
        };
        let redacted = values.redacted();
        let hidden = SETTINGS.iter().filter(|setting| redacted.get(setting.name).is_some_and(|value| value.hidden));
        Self {
            values: hidden.filter_map(|setting| of_text(setting.name, values.text(setting))).collect(),
            files: READ_ONCE.into_iter().filter_map(of_file).collect(),
            overridden: SETTINGS
                .iter()
                .filter_map(|setting| of_text(setting.name, values.overridden(setting)))
                .collect(),
        }
    }
}

impl fmt::Debug for Fingerprints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fingerprints(…)")
    }
}

impl Config {
    /// Returns the names of the settings that have another value in `new`, or whose file has other contents and is not
    /// watched.
    #[doc(hidden)]
    pub fn changed_in(&self, new: &Self) -> Vec<&'static str> {
        // This secret can be withdrawn while the node runs, although it cannot be replaced.
        let is_withdrawn =
            |name| name == table::FEDERATION_SECONDARY_SECRET_FILE.name && new.federation.secondary_secret.is_none();
        let differs = |name: &&'static str| {
            self.shown.get(name) != new.shown.get(name)
                || self.fingerprints.values.get(name) != new.fingerprints.values.get(name)
                || (self.fingerprints.files.get(name) != new.fingerprints.files.get(name) && !is_withdrawn(*name))
        };
        let mut names = Vec::from_iter(SETTINGS.iter().map(|setting| setting.name).filter(differs));
        names.sort_unstable();
        names
    }

    /// Returns the names of the settings that have changed in the file of `new` without effect, because a variable or a
    /// flag sets them too.
    #[doc(hidden)]
    pub fn overridden_in(&self, new: &Self) -> Vec<&'static str> {
        let before = &self.fingerprints.overridden;
        let changed = new.fingerprints.overridden.iter().filter(|(name, digest)| before.get(*name) != Some(*digest));
        changed.map(|(name, _)| *name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Kind, Sources};

    const OLD: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
    const NEW: &str = "1123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

    fn config(pairs: &[(&str, &str)]) -> Config {
        Config::from_pairs(pairs.iter().copied()).unwrap()
    }

    #[test]
    fn values_that_are_set_changed_or_removed_are_found() {
        let old = config(&[("RELAY_REGION", "eu"), ("RELAY_NODE_ID", "one")]);
        let new = config(&[("RELAY_REGION", "us"), ("RELAY_PUBLIC_URL", "wss://r")]);
        assert_eq!(old.changed_in(&new), ["RELAY_NODE_ID", "RELAY_PUBLIC_URL", "RELAY_REGION"]);
        assert_eq!(old.changed_in(&old), [""; 0]);
    }

    #[test]
    fn so_is_each_secret_and_the_hidden_part_of_a_url() {
        let secrets = SETTINGS.iter().filter(|of| matches!(of.kind, Kind::Secret | Kind::SigningSecret | Kind::Token));
        for name in secrets.map(|setting| setting.name) {
            let primary = name.replace("_SECONDARY", "");
            let with = |secret| {
                config(&[("RELAY_ACME_EAB_ID", "id"), ("RELAY_ACME_EAB_KEY", OLD), (&primary, OLD), (name, secret)])
            };
            assert_eq!(with(OLD).changed_in(&with(NEW)), [name]);
        }
        let name = "RELAY_VAULT_PUSH_URL";
        assert_eq!(config(&[(name, "http://push/?t=1")]).changed_in(&config(&[(name, "http://push/?t=2")])), [name]);
    }

    #[test]
    fn new_contents_count_if_their_file_is_not_watched() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let changes = |name, before: &str, after: &str| {
            let [old, new] = [before, after].map(|contents| {
                std::fs::write(&file, contents).unwrap();
                config(&[(name, file.path().to_str().unwrap()), ("RELAY_FEDERATION_SECRET", OLD)])
            });
            old.changed_in(&new)
        };
        let secondary = "RELAY_FEDERATION_SECONDARY_SECRET_FILE";
        for name in ["RELAY_CLUSTER_SECRET_FILE", "RELAY_P2P_KEY_FILE", "RELAY_WEB_PUSH_KEY_FILE", secondary] {
            assert_eq!(changes(name, OLD, NEW), [name]);
            assert_eq!(changes(name, OLD, &format!("{OLD}\n")), [""; 0]);
        }
        assert_eq!(changes(secondary, OLD, ""), [""; 0]);
        assert_eq!(changes("RELAY_AUTH_SECRET_FILE", OLD, NEW), [""; 0]);
    }

    #[test]
    fn an_edit_of_the_file_that_a_variable_overrides_is_found() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let load = |toml: &str| {
            std::fs::write(&file, toml).unwrap();
            let variables = [("RELAY_RATE_LIMIT", "1"), ("PORT", "9000")];
            let environment = variables.map(|(name, value)| (name.to_owned(), value.into())).into();
            Config::load(&Sources { file: Some(file.path().into()), environment, ..Sources::default() }).unwrap()
        };
        let running = load("rate_limit = 2");
        for harmless in ["rate_limit = 2", "rate_limit = 1", ""] {
            assert_eq!(running.overridden_in(&load(harmless)), [""; 0], "{harmless}");
        }
        let edited = load("rate_limit = 3\nlisten_addr = \"0.0.0.0:1\"");
        assert_eq!(running.overridden_in(&edited), ["RELAY_LISTEN_ADDR", "RELAY_RATE_LIMIT"]);
    }
}
