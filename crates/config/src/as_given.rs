//! Adds to a message about settings the names under which the operator has given them, and their values.
//!
//! Messages call a setting by its own name, such as `RELAY_P2P_PORT`. An operator who has typed `DUSK_RELAY_PORT`,
//! `--port` or a key of the file would search for that name in vain.

use super::error::ConfigError;
use super::kind::Kind;
use super::origin::{LayerKind, Origin};
use super::redacted::RedactedValue;
use super::setting::Setting;
use super::table::SETTINGS;
use super::values::Values;
use super::{Config, ConfigErrors, Sources};

impl ConfigErrors {
    /// Adds to the text of each error how the operator has given the settings in it.
    pub(super) fn explained(errors: impl Into<Self>, values: &Values) -> Self {
        Self::worded(errors.into().0, |error| explain_error(error, values))
    }
}

impl Config {
    /// Returns `message`, followed by each setting in it that the operator has given under another name.
    #[doc(hidden)]
    pub fn explain(&self, message: &str) -> String {
        // `origins` has one origin for an address, although its host and its port may have one each. The file is not
        // read again, because it may be a pipe.
        let without_file = Sources { file: None, ..self.sources.clone() };
        let values = Values::merge(without_file.layers(&mut Vec::new()), &[]).ok();
        append(message, |setting| {
            let parts = values.as_ref().filter(|_| matches!(setting.kind, Kind::Address));
            let mut origins = parts.map(|values| values.chosen_origins(setting)).unwrap_or_default();
            if origins.is_empty() {
                origins.extend(self.origins.get(setting.name).cloned());
            }
            under_other_name(setting, &origins, self.shown.get(setting.name))
        })
    }
}

/// Describes the settings in an error. A conflict may involve a default, so values are shown wherever they come from.
fn explain_error(error: &ConfigError, values: &Values) -> String {
    let message = error.to_string();
    // These errors mention a setting only to suggest a spelling.
    if matches!(error, ConfigError::UnknownKey { .. } | ConfigError::UnknownGuard { .. }) {
        return message;
    }
    let shown = values.redacted();
    append(&message, |setting| {
        // The error of an invalid value has its origin already.
        if values.is_faulty(setting) || error.faulty_setting() == Some(setting.name) {
            return None;
        }
        let (origins, value) = (values.chosen_origins(setting), shown.get(setting.name));
        let default = if origins.is_empty() { " by default" } else { "" };
        under_other_name(setting, &origins, value)
            .or_else(|| Some(format!("{} is {}{default}", setting.name, printable(setting, value)?)))
    })
}

/// Appends the descriptions of the settings that `message` mentions, in parentheses and in the order of the message.
fn append(message: &str, describe: impl Fn(&Setting) -> Option<String>) -> String {
    let mut descriptions = Vec::new();
    for word in message.split(|character: char| !character.is_ascii_alphanumeric() && character != '_') {
        let description = SETTINGS.iter().find(|setting| setting.name == word).and_then(|setting| describe(setting));
        descriptions.extend(description.filter(|description| !descriptions.contains(description)));
    }
    if descriptions.is_empty() { message.to_owned() } else { format!("{message} ({})", descriptions.join("; ")) }
}

/// Describes a setting that an alias, a flag or the file has set; `None` for any other setting.
fn under_other_name(setting: &Setting, origins: &[Origin], value: Option<&RedactedValue>) -> Option<String> {
    if origins.iter().all(|origin| origin.name == setting.name) {
        return None;
    }
    let name = |origin: &Origin| match origin.layer {
        LayerKind::File => format!("{} in the configuration file", origin.name),
        LayerKind::Default | LayerKind::Environment | LayerKind::Flag => origin.name.clone(),
    };
    let names = Vec::from_iter(origins.iter().map(name)).join(" and ");
    let value = printable(setting, value).map(|value| format!("{value}, ")).unwrap_or_default();
    Some(format!("{} is {value}set by {names}", setting.name))
}

/// Returns a value only if its kind cannot hold a secret. Operators mix variables up, so a path or a name may be one.
fn printable<'a>(setting: &Setting, value: Option<&'a RedactedValue>) -> Option<&'a str> {
    let is_harmless = matches!(
        setting.kind,
        Kind::Integer { .. }
            | Kind::Ratio
            | Kind::Boolean
            | Kind::Choice { .. }
            | Kind::Address
            | Kind::Multiaddrs
            | Kind::Services
    );
    value.filter(|_| is_harmless).map(|value| value.text.as_str())
}
