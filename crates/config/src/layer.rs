//! One layer of the configuration (defaults, file, environment or flags): its values, checked against the table of
//! settings and stored under the settings' keys.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::error::ConfigError;
use super::ignored_variables::rank;
use super::kind::{Kind, Unit};
use super::origin::{LayerKind, Origin};
use super::parse;
use super::placeholders;
use super::setting::{Alias, Meaning, Setting};
use super::spelling;
use super::table::SETTINGS;
use waystation_domain::spelling::{trimmed, unquoted};

/// The values of one layer. A socket address is stored as host and port, so that a higher layer can override one of
/// them.
pub(super) struct Layer {
    kind: LayerKind,
    pub(super) values: BTreeMap<String, (Origin, String)>,
    /// Warnings about values that are ignored, or read in another way than the operator may expect.
    pub(super) notes: Vec<String>,
    /// The settings that were given without a value, each with the name that was typed. Aliases are left out, because
    /// the files of other relays leave them empty on purpose.
    pub(super) empty: Vec<(&'static str, String)>,
}

/// The key of the host part of a socket address.
pub(super) fn host_key(setting: &Setting) -> String {
    format!("{}_host", setting.key())
}

/// The key of the port part of a socket address.
pub(super) fn port_key(setting: &Setting) -> String {
    format!("{}_port", setting.key())
}

impl Layer {
    /// An empty layer.
    pub(super) const fn new(kind: LayerKind) -> Self {
        Self { kind, values: BTreeMap::new(), notes: Vec::new(), empty: Vec::new() }
    }

    /// The layer of the defaults in the table.
    pub(super) fn defaults(errors: &mut Vec<ConfigError>) -> Self {
        let mut layer = Self::new(LayerKind::Default);
        for setting in SETTINGS {
            if let Some(text) = setting.default {
                layer.set(setting, Alias::whole(setting.name), text, errors);
            }
        }
        layer
    }

    /// The origin of the setting's value in this layer. Does not work for socket addresses, which are stored in two
    /// parts.
    pub(super) fn origin(&self, setting: &Setting) -> Option<&Origin> {
        self.values.get(&setting.key()).map(|(origin, _)| origin)
    }

    /// Sets `setting` to `text`, which was given under the name `alias`. A value of white space only is ignored.
    pub(super) fn set(&mut self, setting: &Setting, alias: Alias, text: &str, errors: &mut Vec<ConfigError>) {
        self.set_named(setting, alias.name, alias.meaning, text, errors);
    }

    /// The same for a `name` that need not be in the table, such as a key of the file as the operator has spelled it.
    pub(super) fn set_named(
        &mut self,
        setting: &Setting,
        name: &str,
        meaning: Meaning,
        text: &str,
        errors: &mut Vec<ConfigError>,
    ) {
        if let Some(what) = placeholder(setting, text) {
            let error = ConfigError::Placeholder { setting: setting.name, name: name.to_owned(), what };
            return self.refuse(setting, name, meaning, error, errors);
        }
        // Quotes are kept in a shared secret, because other nodes may have read them as a part of it.
        let is_shared = matches!(setting.kind, Kind::Secret);
        let text = if is_shared { trimmed(text) } else { unquoted(text) };
        if text.is_empty() {
            let is_own = meaning != Meaning::Port && setting.aliases.iter().all(|alias| alias.name != name);
            return self.empty.extend(is_own.then(|| (setting.name, name.to_owned())));
        }
        let origin = Origin { layer: self.kind, name: name.to_owned() };
        match entries(setting, meaning, text) {
            Ok(entries) => {
                self.notes.extend(warning(setting, name, text));
                self.insert(setting, &origin, entries, errors);
            }
            Err(accepted) => {
                let error = ConfigError::invalid(setting, accepted, origin, text);
                self.refuse(setting, name, meaning, error, errors);
            }
        }
    }

    /// Reports the error of a value that was given under `name`. If a name that wins over this one has set the setting,
    /// the value is ignored instead.
    pub(super) fn refuse(
        &mut self,
        setting: &Setting,
        name: &str,
        meaning: Meaning,
        error: ConfigError,
        errors: &mut Vec<ConfigError>,
    ) {
        match self.values.get(&key_of(setting, meaning)) {
            Some((first, _)) if wins(setting, first, name) => self.notes.push(ignored(name, first)),
            _ => errors.push(error),
        }
    }

    fn insert(
        &mut self,
        setting: &Setting,
        origin: &Origin,
        entries: Vec<(String, String)>,
        errors: &mut Vec<ConfigError>,
    ) {
        for (key, text) in entries {
            let (first, kept) = self.values.entry(key).or_insert_with(|| (origin.clone(), text.clone()));
            if *kept == text {
                continue;
            }
            if wins(setting, first, &origin.name) {
                self.notes.push(ignored(&origin.name, first));
            } else {
                let first = first.clone();
                let second = origin.clone();
                errors.push(ConfigError::Conflict { setting: setting.name, first, second });
            }
            return;
        }
    }
}

/// Says what `text` is, if it only stands where a value should be.
fn placeholder(setting: &Setting, text: &str) -> Option<&'static str> {
    // The name of a topic may begin with `#`.
    let is_comment = !matches!(setting.kind, Kind::Topics) && text.lines().any(placeholders::is_comment);
    if is_comment && placeholders::is_blank(text.as_bytes()) {
        return Some("a comment");
    }
    (setting.is_secret() && placeholders::is_reference(text)).then_some("a variable that nothing has replaced")
}

/// A warning about an accepted value that the operator probably means otherwise.
fn warning(setting: &Setting, name: &str, text: &str) -> Option<String> {
    match setting.kind {
        Kind::Choice { replaced, .. } => {
            let (word, taken) = replaced.iter().find(|(word, _)| word.eq_ignore_ascii_case(text))?;
            Some(format!("{name}: {word} means {taken} here, and what another relay has stored in {word} is not read"))
        }
        Kind::Path if !parse::is_complete(text) => {
            Some(format!("{name} names {text:?}, which exists: nothing replaces ~, variables or quotes in it"))
        }
        Kind::Url | Kind::ClientUrl | Kind::Peers if has_invalid_port(&spelling::canonical(setting.kind, text)) => {
            Some(format!("{name} has a port that is no number up to 65535: the URL counts as one without a port"))
        }
        Kind::Secret | Kind::SigningSecret if placeholders::before_comment(text).is_some() => {
            Some(format!("the comment behind the value of {name} is taken for a part of it"))
        }
        Kind::Secret if text != unquoted(text) => {
            Some(format!("the quotes around the value of {name} are taken for a part of it"))
        }
        _ => None,
    }
}

/// Whether one of these URLs has a port that is no number up to 65535. `http::Uri` accepts such URLs, and reports no
/// port for them.
pub fn has_invalid_port(urls: &str) -> bool {
    urls.split(',').filter_map(port_of).any(|port| !port.is_empty() && parse::port(port).is_none())
}

fn port_of(url: &str) -> Option<&str> {
    let (_, rest) = url.split_once("://")?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let host = authority.rsplit('@').next()?;
    // The colons before a bracket belong to an IPv6 address.
    host.rsplit(']').next()?.rsplit_once(':').map(|(_, port)| port)
}

/// Whether the value from `first` is kept if the variable `name` gives another one. In files and flags, two names that
/// disagree are a mistake.
fn wins(setting: &Setting, first: &Origin, name: &str) -> bool {
    first.layer == LayerKind::Environment && rank(setting, &first.name) < rank(setting, name)
}

/// The warning about the variable `name`, which does not set what `first` has set.
pub(super) fn ignored(name: &str, first: &Origin) -> String {
    format!("{name} is ignored, because {} is set", first.name)
}

/// A key that each value with this meaning sets.
fn key_of(setting: &Setting, meaning: Meaning) -> String {
    match (meaning, setting.kind) {
        (Meaning::Host, _) => host_key(setting),
        (Meaning::Port, _) | (Meaning::Whole, Kind::Address) => port_key(setting),
        _ => setting.key(),
    }
}

/// The keys that a value sets, with their texts; otherwise the accepted values.
fn entries(setting: &Setting, meaning: Meaning, text: &str) -> Result<Vec<(String, String)>, String> {
    let host = |ip: std::net::IpAddr| (host_key(setting), ip.to_string());
    let port = |number: u16| (port_key(setting), number.to_string());
    match (meaning, setting.kind) {
        (Meaning::Whole, Kind::Address) => parse::address(text)
            .map(|address: SocketAddr| vec![host(address.ip()), port(address.port())])
            .ok_or_else(|| setting.kind.correction(text)),
        (Meaning::Whole, kind) => match spelling::canonical(kind, text) {
            value if kind.parses(&value) => Ok(vec![(setting.key(), value)]),
            _ => Err(kind.correction(text)),
        },
        (Meaning::Host, _) => {
            parse::ip(text).map(|ip| vec![host(ip)]).ok_or_else(|| "an IP address or localhost".to_owned())
        }
        (Meaning::Port, _) => {
            parse::port(text).map(|number| vec![port(number)]).ok_or_else(|| "a port from 0 to 65535".to_owned())
        }
        (Meaning::Seconds, kind) => {
            let seconds = spelling::number(text, Unit::Seconds);
            let milliseconds = seconds.and_then(|seconds| seconds.checked_mul(1000)).map(|number| number.to_string());
            match milliseconds.filter(|text| kind.parses(text)) {
                Some(text) => Ok(vec![(setting.key(), text)]),
                None => Err(format!("whole seconds, as many as {kind} are")),
            }
        }
        (Meaning::Switch(on), _) => match parse::boolean(text) {
            Some(true) => Ok(vec![(setting.key(), on.to_owned())]),
            Some(false) => Ok(Vec::new()),
            None => Err(Kind::Boolean.to_string()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    fn layer(pairs: &[(Alias, &str)]) -> (Layer, Vec<ConfigError>) {
        let (mut layer, mut errors) = (Layer::new(LayerKind::Environment), Vec::new());
        for (alias, text) in pairs {
            layer.set(&table::LISTEN_ADDR, *alias, text, &mut errors);
        }
        (layer, errors)
    }

    #[test]
    fn names_that_agree_may_both_be_set() {
        let (layer, errors) =
            layer(&[(Alias::whole("RELAY_LISTEN_ADDR"), "127.0.0.1:80"), (Alias::port("PORT"), "80")]);
        assert_eq!((errors, layer.notes.len()), (vec![], 0));
        assert_eq!(layer.values.len(), 2);
    }

    #[test]
    fn names_that_disagree_are_both_named() {
        let (own, other) = (Alias::whole("RELAY_LISTEN_ADDR"), Alias::port("DCP_RELAY_PORT"));
        let (kept, errors) = layer(&[(own, "127.0.0.1:80"), (other, "81")]);
        assert_eq!(
            (errors, kept.notes.concat()),
            (vec![], "DCP_RELAY_PORT is ignored, because RELAY_LISTEN_ADDR is set".into())
        );
        let (_, errors) = layer(&[(other, "81"), (Alias::port("DCP_PORT"), "82")]);
        let shown = errors.iter().map(ToString::to_string).collect::<String>();
        assert!(errors.len() == 1 && shown.contains("DCP_RELAY_PORT") && shown.contains("DCP_PORT"), "{shown}");
    }

    #[test]
    fn white_space_is_no_value() {
        let (layer, errors) = layer(&[(Alias::port("PORT"), " \t")]);
        assert!(errors.is_empty() && layer.values.is_empty());
    }

    #[test]
    fn the_defaults_are_valid() {
        let mut errors = Vec::new();
        Layer::defaults(&mut errors);
        assert_eq!(errors, []);
    }
}
