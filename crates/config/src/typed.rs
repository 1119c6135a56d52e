//! The types that settings can have in the configuration.

use std::num::NonZeroU32;
use std::time::Duration;

use http::Uri;
use multiaddr::{Multiaddr, PeerId};

use super::LogFormat;
use super::error::ConfigError;
use super::parse;
use super::setting::Setting;
use super::values::Values;

/// A type that a setting can have in the configuration.
pub(super) trait Typed: Sized {
    /// Reads the value of `setting`.
    fn read(values: &Values, setting: &Setting) -> Result<Self, ConfigError>;
}

/// `None`: the setting is unset, or 0, which means that there is no limit.
impl<T: Typed> Typed for Option<T> {
    fn read(values: &Values, setting: &Setting) -> Result<Self, ConfigError> {
        let is_zero = values.optional(setting, |text| Some(parse::integer(text, 0, 0).is_some()))?;
        if is_zero == Some(false) { T::read(values, setting).map(Some) } else { Ok(None) }
    }
}

macro_rules! typed {
    (|$values:ident, $setting:ident| $($type:ty => $read:expr;)*) => {$(
        impl Typed for $type {
            fn read($values: &Values, $setting: &Setting) -> Result<Self, ConfigError> {
                $read
            }
        }
    )*};
}

typed! { |values, setting|
    bool => values.required(setting, parse::boolean);
    f64 => values.required(setting, parse::ratio);
    u64 => values.integer(setting);
    usize => values.integer(setting);
    NonZeroU32 => values.non_zero(setting);
    Duration => values.duration(setting);
    Uri => values.required(setting, parse::url);
    String => values.required(setting, |text| Some(text.to_owned()));
    LogFormat => values.required(setting, LogFormat::read);
    Vec<Multiaddr> => Ok(values.optional(setting, parse::multiaddrs)?.unwrap_or_default());
    Vec<PeerId> => Ok(values.optional(setting, parse::peer_ids)?.unwrap_or_default());
}
