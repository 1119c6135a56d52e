//! The merged layers: the text of every setting, with typed access to it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::error::ConfigError;
use super::kind::{Kind, Unit};
use super::layer::{Layer, host_key, port_key};
use super::origin::{LayerKind, Origin};
use super::parse;
use super::redacted::RedactedValue;
use super::setting::Setting;
use super::table::SETTINGS;

/// The merged values of all layers. Every text was checked when its layer was read.
pub(super) struct Values {
    given: BTreeMap<String, (Origin, String)>,
    faulty: BTreeSet<&'static str>,
    empty: BTreeMap<&'static str, String>,
    /// The texts of the settings file for which a higher layer has others, by key.
    overridden: BTreeMap<String, String>,
    /// The warnings of all layers.
    pub(super) notes: Vec<String>,
}

impl Values {
    /// Merges layers, lowest first; `errors` are those found while reading them.
    pub(super) fn merge(layers: [Layer; 4], errors: &[ConfigError]) -> Result<Self, ConfigError> {
        let mut given = overlay(&layers).map_err(|error| ConfigError::Merge { reason: error.to_string() })?;
        let in_file = layers.iter().flat_map(|layer| &layer.values).filter(|(_, (of, _))| of.layer == LayerKind::File);
        let overridden = in_file.filter(|(key, (_, text))| given.get(*key).is_some_and(|(_, kept)| kept != text));
        let overridden = overridden.map(|(key, (_, text))| (key.clone(), text.clone())).collect();
        // A switch has unset the setting.
        given.retain(|_, (_, text)| !text.is_empty());
        let faulty = errors.iter().filter_map(ConfigError::faulty_setting).collect();
        let empty = layers.iter().flat_map(|layer| &layer.empty).cloned().collect();
        Ok(Self { given, faulty, empty, overridden, notes: layers.into_iter().flat_map(|layer| layer.notes).collect() })
    }

    /// The origin of each setting's value; settings without a value are omitted. Keys of the file are spelled as
    /// [`Setting::key`], however the operator has spelled them.
    pub(super) fn origins(&self) -> BTreeMap<&'static str, Origin> {
        let origin = |setting: &Setting| {
            let keys = [setting.key(), host_key(setting), port_key(setting)];
            let Origin { layer, name } =
                keys.iter().filter_map(|key| self.given.get(key)).map(|(origin, _)| origin).max()?.clone();
            Some(Origin { layer, name: if layer == LayerKind::File { setting.key() } else { name } })
        };
        SETTINGS.iter().filter_map(|setting| Some((setting.name, origin(setting)?))).collect()
    }

    /// The origin of a setting's value. Does not work for socket addresses, which are stored in two parts.
    pub(super) fn origin(&self, setting: &Setting) -> Option<&Origin> {
        self.given.get(&setting.key()).map(|(origin, _)| origin)
    }

    /// The origins of a setting's value other than the default. A socket address may have two, for host and port.
    pub(super) fn chosen_origins(&self, setting: &Setting) -> Vec<Origin> {
        let keys = keys(setting);
        let origins = keys.iter().filter_map(|key| self.given.get(key)).map(|(origin, _)| origin.clone());
        let mut origins = Vec::from_iter(origins.filter(|origin| origin.layer != LayerKind::Default));
        origins.dedup();
        origins
    }

    /// Whether the value comes from another layer than the defaults.
    pub(super) fn is_chosen(&self, setting: &Setting) -> bool {
        !self.chosen_origins(setting).is_empty()
    }

    /// The port of a socket address, if no layer but the defaults has set it.
    pub(super) fn default_port(&self, setting: &Setting) -> Option<u16> {
        let (origin, text) = self.given.get(&port_key(setting)).filter(|_| !self.is_faulty(setting))?;
        parse::port(text).filter(|_| origin.layer == LayerKind::Default)
    }

    /// Gives a socket address a port that follows from another setting, which comes from `origin`.
    pub(super) fn replace_port(&mut self, setting: &Setting, origin: Origin, port: u16) {
        self.given.insert(port_key(setting), (origin, port.to_string()));
    }

    /// Gives `setting` a value that follows from another setting, which comes from `origin`.
    pub(super) fn replace(&mut self, setting: &Setting, origin: Origin, text: &str) {
        self.given.insert(setting.key(), (origin, text.to_owned()));
    }

    /// Replaces the default of a setting. Does not work for socket addresses, which are stored in two parts.
    pub(super) fn set_default(&mut self, setting: &Setting, text: &str) {
        if !self.is_chosen(setting) {
            self.replace(setting, Origin { layer: LayerKind::Default, name: setting.name.to_owned() }, text);
        }
    }

    /// Returns the value of a setting that may be unset.
    pub(super) fn optional<T>(
        &self,
        setting: &Setting,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, ConfigError> {
        let Some((origin, text)) = self.given.get(&setting.key()) else { return Ok(None) };
        let invalid = || ConfigError::invalid(setting, setting.kind.correction(text), origin.clone(), text);
        parse(text).map(Some).ok_or_else(invalid)
    }

    /// The error for a value that its layer has accepted, and that is not one of the `accepted` ones after all.
    pub(super) fn invalid(&self, setting: &Setting, accepted: String) -> ConfigError {
        match self.given.get(&setting.key()) {
            Some((origin, text)) => ConfigError::invalid(setting, accepted, origin.clone(), text),
            None => missing(setting),
        }
    }

    /// Returns the value of a setting that has a default.
    pub(super) fn required<T>(
        &self,
        setting: &Setting,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, ConfigError> {
        self.optional(setting, parse)?.ok_or_else(|| missing(setting))
    }

    /// Whether a switch is on. One without a valid value counts as off.
    pub(super) fn is_on(&self, switch: &Setting) -> bool {
        self.required(switch, parse::boolean).unwrap_or_default()
    }

    /// Returns a whole number.
    pub(super) fn integer<T: TryFrom<u64>>(&self, setting: &Setting) -> Result<T, ConfigError> {
        let Kind::Integer { min, max, .. } = setting.kind else { return Err(missing(setting)) };
        self.required(setting, |text| T::try_from(parse::integer(text, min, max)?).ok())
    }

    /// Returns a whole number that is not zero.
    pub(super) fn non_zero(&self, setting: &Setting) -> Result<std::num::NonZeroU32, ConfigError> {
        let number: u32 = self.integer(setting)?;
        number.try_into().map_err(|_| missing(setting))
    }

    /// Returns a duration; the number is in the setting's unit.
    pub(super) fn duration(&self, setting: &Setting) -> Result<Duration, ConfigError> {
        let number = self.integer(setting)?;
        match setting.kind {
            Kind::Integer { unit: Unit::Milliseconds, .. } => Ok(Duration::from_millis(number)),
            _ => Ok(Duration::from_secs(number)),
        }
    }

    /// Returns a socket address, assembled from its host and port.
    pub(super) fn address(&self, setting: &Setting) -> Result<SocketAddr, ConfigError> {
        self.optional_address(setting).ok_or_else(|| missing(setting))
    }

    /// Returns the socket address of a setting that may be unset.
    pub(super) fn optional_address(&self, setting: &Setting) -> Option<SocketAddr> {
        let part = |key: String| self.given.get(&key).map(|(_, text)| text.as_str());
        let ip = part(host_key(setting)).and_then(parse::ip);
        let port = part(port_key(setting)).and_then(parse::port);
        ip.zip(port).map(SocketAddr::from)
    }

    /// The value of a setting as text, which may be a secret.
    pub(super) fn text(&self, setting: &Setting) -> Option<String> {
        match setting.kind {
            Kind::Address => self.optional_address(setting).map(|address| address.to_string()),
            _ => self.given.get(&setting.key()).map(|(_, text)| text.clone()),
        }
    }

    /// The parts of a setting's value in the file that a variable or a flag overrides, if there are any.
    pub(super) fn overridden(&self, setting: &Setting) -> Option<String> {
        let keys = keys(setting);
        let parts = Vec::from_iter(keys.iter().filter_map(|key| self.overridden.get(key)).map(String::as_str));
        (!parts.is_empty()).then(|| parts.join(" "))
    }

    /// The printable value of each setting; settings without a value are omitted.
    pub(super) fn redacted(&self) -> BTreeMap<&'static str, RedactedValue> {
        let redacted = |setting: &&Setting| Some((setting.name, RedactedValue::of(setting, &self.text(setting)?)));
        SETTINGS.iter().filter_map(redacted).collect()
    }

    /// Whether any layer sets the value, valid or not. Does not work for socket addresses, which are stored in two
    /// parts.
    pub(super) fn is_given(&self, setting: &Setting) -> bool {
        self.given.contains_key(&setting.key()) || self.is_faulty(setting)
    }

    /// The name under which a layer has the setting without a value, as from a script whose own variable is unset.
    pub(super) fn left_empty_as(&self, setting: &Setting) -> Option<&str> {
        self.empty.get(setting.name).map(String::as_str)
    }

    /// Whether a layer has an invalid value for the setting; the merged value may then be that of a lower layer.
    pub(super) fn is_faulty(&self, setting: &Setting) -> bool {
        self.is_faulty_name(setting.name)
    }

    /// [`Values::is_faulty`] by the setting's name.
    pub(super) fn is_faulty_name(&self, name: &str) -> bool {
        self.faulty.contains(name)
    }
}

/// Has `config` lay each layer over those before it. It merges the numbers of the layers in place of the values, so that
/// each value keeps its origin.
fn overlay(layers: &[Layer]) -> Result<BTreeMap<String, (Origin, String)>, ::config::ConfigError> {
    let mut builder = ::config::Config::builder();
    for (number, layer) in (0_u8..).zip(layers) {
        for key in layer.values.keys() {
            builder = builder.set_override(key, number)?;
        }
    }
    let winners: BTreeMap<String, usize> = builder.build()?.try_deserialize()?;
    let values = winners.iter().filter_map(|(key, number)| layers.get(*number)?.values.get_key_value(key));
    Ok(values.map(|(key, value)| (key.clone(), value.clone())).collect())
}

/// The keys under which the value of a setting is stored.
fn keys(setting: &Setting) -> Vec<String> {
    match setting.kind {
        Kind::Address => vec![host_key(setting), port_key(setting)],
        _ => vec![setting.key()],
    }
}

fn missing(setting: &Setting) -> ConfigError {
    ConfigError::Missing { setting: setting.name, accepted: setting.kind.to_string() }
}
