//! Reads the layers of the configuration: the defaults, a TOML file, the environment and flags.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use ::config::{FileFormat, Source, Value, ValueKind};

use super::error::ConfigError;
use super::ignored_variables;
use super::layer::{Layer, ignored};
use super::origin::LayerKind;
use super::setting::{Alias, Meaning, Setting, canonical_key};
use super::table::SETTINGS;
use super::telemetry::{self, Telemetry};
use waystation_domain::spelling::unquoted;
use waystation_platform::file;
use waystation_platform::file::shown_path;

/// The environment variable that names the configuration file. It is not a setting, because a file cannot name itself.
pub const FILE_VARIABLE: &str = "RELAY_CONFIG";

/// Limit of the size of the configuration file, in bytes; a longer file was named by mistake.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The sources of a configuration. They are passed in and not read from the process, so that tests need no process of
/// their own.
#[derive(Clone, Default)]
pub struct Sources {
    /// The TOML file; `None`: there is none.
    pub file: Option<PathBuf>,
    /// Environment variables by name.
    pub environment: BTreeMap<String, OsString>,
    /// Command-line flags by name, with their dashes.
    pub flags: BTreeMap<&'static str, String>,
}

impl Sources {
    /// The sources of a process: the file is that of its flag, otherwise that of [`FILE_VARIABLE`].
    #[must_use]
    pub fn new(
        file: Option<PathBuf>,
        environment: BTreeMap<String, OsString>,
        flags: BTreeMap<&'static str, String>,
    ) -> Self {
        let path =
            |value: &OsString| -> PathBuf { value.to_str().map_or_else(|| value.into(), |text| unquoted(text).into()) };
        let named = || environment.get(FILE_VARIABLE).map(path).filter(|path| !path.as_os_str().is_empty());
        Self { file: file.or_else(named), environment, flags }
    }

    /// Reads the four layers, lowest first, and adds their errors to `errors`.
    pub(super) fn layers(&self, errors: &mut Vec<ConfigError>) -> [Layer; 4] {
        let file = self.file_layer(errors);
        let environment = self.environment_layer(&file, errors);
        [Layer::defaults(errors), file, environment, self.flag_layer(errors)]
    }

    fn environment_layer(&self, file: &Layer, errors: &mut Vec<ConfigError>) -> Layer {
        let mut layer = Layer::new(LayerKind::Environment);
        for setting in SETTINGS {
            let mut variables: Vec<_> =
                variables(setting).filter(|alias| !telemetry::is_standard(alias.name)).collect();
            variables.sort_by_key(|alias| ignored_variables::rank(setting, alias.name));
            for alias in variables {
                let Some(value) = self.environment.get(alias.name) else { continue };
                let reason = ignored_variables::reason(alias, unquoted(&value.to_string_lossy()));
                match (reason, value.to_str()) {
                    (Some(reason), _) => layer.notes.push(format!("{} is ignored: {reason}", alias.name)),
                    (None, Some(text)) => layer.set(setting, alias, text, errors),
                    (None, None) => {
                        let error = ConfigError::NotText { setting: setting.name, name: alias.name.to_owned() };
                        layer.refuse(setting, alias.name, alias.meaning, error, errors);
                    }
                }
            }
        }
        for (setting, name, text) in Telemetry::of(&self.environment).settings() {
            // These variables are for all programs, and the file is for the relay. Only the general endpoint overrides
            // it, like any alias.
            match file.origin(setting).filter(|_| name != telemetry::ENDPOINT) {
                Some(first) => layer.notes.push(ignored(name, first)),
                None => layer.set(setting, Alias::whole(name), &text, errors),
            }
        }
        layer
    }

    fn flag_layer(&self, errors: &mut Vec<ConfigError>) -> Layer {
        let mut layer = Layer::new(LayerKind::Flag);
        for setting in SETTINGS {
            for alias in setting.flags {
                if let Some(text) = self.flags.get(alias.name) {
                    layer.set(setting, *alias, text, errors);
                }
            }
        }
        layer
    }

    fn file_layer(&self, errors: &mut Vec<ConfigError>) -> Layer {
        let mut layer = Layer::new(LayerKind::File);
        let Some(path) = &self.file else { return layer };
        let mut entries = match read_toml(path) {
            Ok(entries) => entries,
            Err(error) => {
                errors.push(error);
                return layer;
            }
        };
        for setting in SETTINGS {
            // Keys may also be written as the help lists the settings, and with dashes.
            for (key, value) in entries.extract_if(.., |key, _| canonical_key(key) == setting.key()) {
                layer.set_named(setting, &key, Meaning::Whole, &text_of(setting, &value), errors);
            }
        }
        errors.extend(entries.into_keys().map(|key| ConfigError::UnknownKey { key, path: path.to_owned() }));
        layer
    }
}

/// Prints names only, because values may be secrets.
impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sources")
            .field("file", &self.file.as_deref().map(shown_path))
            .field("environment", &self.environment.keys())
            .field("flags", &self.flags.keys())
            .finish()
    }
}

/// The environment variables of a setting: its name first, then its aliases.
fn variables(setting: &Setting) -> impl Iterator<Item = Alias> {
    std::iter::once(Alias::whole(setting.name)).chain(setting.aliases.iter().copied())
}

fn read_toml(path: &Path) -> Result<BTreeMap<String, Value>, ConfigError> {
    let unread = |reason: String| ConfigError::File { path: shown_path(path), reason };
    let bytes = file::read(path, MAX_FILE_BYTES).map_err(unread)?;
    let text = String::from_utf8(bytes).map_err(|_| unread("it is not UTF-8 text".to_owned()))?;
    // The parser's message quotes the invalid line, which may contain a secret, so only its first line, the position,
    // is reported.
    let not_toml = |error: ::config::ConfigError| {
        let message = match error {
            ::config::ConfigError::FileParse { cause, .. } => cause.to_string(),
            other => other.to_string(),
        };
        let reason = message.lines().next().unwrap_or_default().to_owned();
        ConfigError::NotToml { path: path.to_owned(), reason }
    };
    let table = ::config::File::from_str(&text, FileFormat::Toml).collect().map_err(not_toml)?;
    Ok(table.into_iter().collect())
}

/// Converts a value of the file to the text that the environment would have. An array becomes a comma-separated list if
/// the setting is one.
fn text_of(setting: &Setting, value: &Value) -> String {
    match &value.kind {
        ValueKind::Array(items) if setting.kind.is_list() => {
            items.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
        }
        ValueKind::Array(_) => "[an array]".to_owned(),
        ValueKind::Table(_) => "[a table]".to_owned(),
        scalar => scalar.to_string(),
    }
}
