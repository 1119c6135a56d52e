//! The definition of a setting: its names, accepted values, default and help text.

use std::fmt;

use super::kind::Kind;

/// One setting. All of them are listed in [`table`](super::table).
#[derive(Debug)]
pub struct Setting {
    /// The environment variable, `RELAY_…`; error messages use it too.
    pub name: &'static str,
    /// The values that it accepts.
    pub kind: Kind,
    /// The default value; `None`: unset.
    pub default: Option<&'static str>,
    /// The help text, without the final full stop.
    pub doc: &'static str,
    /// Further environment variables that set it.
    pub aliases: &'static [Alias],
    /// Command-line flags that set it, with their dashes.
    pub flags: &'static [Alias],
}

/// Another name that sets a setting, or a part of it.
#[derive(Debug, Clone, Copy)]
pub struct Alias {
    /// The environment variable or flag.
    pub name: &'static str,
    /// How its value maps to that of the setting.
    pub meaning: Meaning,
}

/// How the value of an alias maps to that of the setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meaning {
    /// The setting's whole value.
    Whole,
    /// The host part of a socket address.
    Host,
    /// The port part of a socket address.
    Port,
    /// A boolean: true sets this value, or unsets the setting if the value is empty; false changes nothing.
    Switch(&'static str),
    /// Whole seconds, for a setting in milliseconds.
    Seconds,
}

impl Setting {
    /// Makes a setting without default, aliases and flags.
    #[must_use]
    pub const fn new(name: &'static str, kind: Kind, doc: &'static str) -> Self {
        Self { name, kind, default: None, doc, aliases: &[], flags: &[] }
    }

    /// Sets the default.
    #[must_use]
    pub const fn or(mut self, default: &'static str) -> Self {
        self.default = Some(default);
        self
    }

    /// Sets further environment variables that give the value.
    #[must_use]
    pub const fn aliases(mut self, aliases: &'static [Alias]) -> Self {
        self.aliases = aliases;
        self
    }

    /// Sets command-line flags that give the value.
    #[must_use]
    pub const fn flags(mut self, flags: &'static [Alias]) -> Self {
        self.flags = flags;
        self
    }

    /// The key in the configuration file: the name in lower case without `RELAY_`.
    #[must_use]
    pub fn key(&self) -> String {
        self.name.trim_start_matches("RELAY_").to_ascii_lowercase()
    }

    /// Whether the value must never be printed.
    #[must_use]
    pub const fn is_secret(&self) -> bool {
        matches!(
            self.kind,
            Kind::Secret
                | Kind::SigningSecret
                | Kind::VapidKey
                | Kind::Token
                | Kind::NoiseKey
                | Kind::PeerKey
                | Kind::PostgresUrl
        )
    }
}

/// Converts a key of the file to the spelling of [`Setting::key`]: `listen-addr` and `RELAY_LISTEN_ADDR` become
/// `listen_addr`.
pub(super) fn canonical_key(key: &str) -> String {
    let key = key.to_ascii_lowercase().replace('-', "_");
    key.strip_prefix("relay_").map(str::to_owned).unwrap_or(key)
}

impl Alias {
    /// An alias for the whole value.
    #[must_use]
    pub const fn whole(name: &'static str) -> Self {
        Self { name, meaning: Meaning::Whole }
    }

    /// An alias for the host of a socket address.
    #[must_use]
    pub const fn host(name: &'static str) -> Self {
        Self { name, meaning: Meaning::Host }
    }

    /// An alias for the port of a socket address.
    #[must_use]
    pub const fn port(name: &'static str) -> Self {
        Self { name, meaning: Meaning::Port }
    }

    /// An alias in whole seconds, for a setting in milliseconds.
    #[must_use]
    pub const fn seconds(name: &'static str) -> Self {
        Self { name, meaning: Meaning::Seconds }
    }

    /// A boolean alias that sets the value `on` if it is true; see [`Meaning::Switch`].
    #[must_use]
    pub const fn switch(name: &'static str, on: &'static str) -> Self {
        Self { name, meaning: Meaning::Switch(on) }
    }
}

/// Prints the alias as in the documentation: a switch with the value that turns it on.
impl fmt::Display for Alias {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.meaning {
            Meaning::Switch(_) if !self.name.starts_with('-') => write!(f, "{}=true", self.name),
            Meaning::Seconds => write!(f, "{} in seconds", self.name),
            _ => f.write_str(self.name),
        }
    }
}
