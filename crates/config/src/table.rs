//! The table of all settings: a setting that is not in it does not exist. Each file of this folder defines a part.

/// Defines settings as statics, and lists them as the part of the table that is named first, so that none can be
/// missing from it.
///
/// A struct before the settings becomes a part of the configuration. It has a field for each setting with
/// `=> field: Type`, and those in its braces, which are computed from `values`.
macro_rules! settings {
    ($part:ident; $($id:ident = $setting:expr;)*) => {
        $(pub(crate) static $id: Setting = $setting;)*

        pub(super) static $part: &[&Setting] = &[$(&$id),*];
    };
    (
        $part:ident;
        $(#[$about:meta])*
        pub struct $config:ident |$values:ident| {
            $($(#[$about_own:meta])* $own:ident: $own_type:ty = $value:expr,)*
        }
        $(
            $id:ident $(=> $field:ident: $type:ty)? =
                Setting::new($name:literal, $kind:expr, $doc:literal $(,)?) $(.$with:ident($given:expr))*;
        )*
    ) => {
        $(#[$about])*
        pub struct $config {
            $($(#[$about_own])* pub $own: $own_type,)*
            $($(#[doc = concat!($doc, " (`", $name, "`).")] pub $field: $type,)?)*
        }

        impl $config {
            pub(crate) fn read(
                $values: &crate::values::Values,
            ) -> Result<Self, crate::ConfigError> {
                Ok(Self {
                    $($own: $value,)*
                    $($($field: crate::typed::Typed::read($values, &$id)?,)?)*
                })
            }
        }

        settings! { $part; $($id = Setting::new($name, $kind, $doc)$(.$with($given))*;)* }
    };
}

mod admin;
mod auth;
mod cluster;
mod federation;
pub(super) mod gif;
pub(super) mod gossip;
mod groups;
mod kinds;
pub(super) mod kubernetes;
pub(super) mod limits;
pub(super) mod mailbox;
pub(super) mod memory;
pub(super) mod node;
pub(super) mod observe;
pub(super) mod p2p;
mod postgres;
mod print;
mod tls;
pub(super) mod turn;
pub(super) mod vault;
pub(super) mod web_push;

use super::setting::Setting;

pub(super) use admin::*;
pub(super) use auth::*;
pub(super) use cluster::*;
pub(super) use federation::*;
pub(super) use gif::*;
pub(super) use gossip::*;
pub(super) use limits::*;
pub(super) use mailbox::*;
pub(super) use node::*;
pub(super) use observe::*;
pub(super) use p2p::*;
pub(super) use postgres::*;
pub use print::{grouped_markdown, help, markdown};
pub(super) use tls::*;
pub(super) use turn::*;
pub(super) use vault::*;

/// The similarity from which an unknown name counts as a misspelt setting; 1 is identical.
pub(super) const MIN_SIMILARITY: f64 = 0.7;

/// All parts of the table, in the order in which they are documented.
const PARTS: [&[&Setting]; 24] = [
    NODE,
    TLS,
    ROCKSDB,
    POSTGRES,
    LOGS,
    TRACES,
    METRICS,
    ADMIN,
    kubernetes::KUBERNETES,
    OUTBOUND,
    LIMITS,
    memory::MEMORY,
    AUTH,
    VAULT,
    MAILBOX,
    NOISE,
    web_push::WEB_PUSH,
    CLUSTER,
    FEDERATION,
    PUBLIC_ADDRESSES,
    P2P,
    GOSSIP,
    GIF,
    TURN,
];

/// The number of settings.
const COUNT: usize = {
    let mut count = 0;
    let mut part = 0;
    while part < PARTS.len() {
        count += PARTS[part].len();
        part += 1;
    }
    count
};

static ALL: [&Setting; COUNT] = {
    let mut all = [&LISTEN_ADDR; COUNT];
    let mut part = 0;
    let mut at = 0;
    let mut of_part = 0;
    while at < COUNT {
        if of_part == PARTS[part].len() {
            (part, of_part) = (part + 1, 0);
            continue;
        }
        all[at] = PARTS[part][of_part];
        (at, of_part) = (at + 1, of_part + 1);
    }
    all
};

/// All settings, in the order in which they are documented.
pub static SETTINGS: &[&Setting] = &ALL;

/// The setting with the most similar name, if any is similar enough to suggest it for an unknown one.
#[must_use]
pub fn nearest(name: &str) -> Option<&'static str> {
    nearest_setting(name).map(|setting| setting.name)
}

/// [`nearest`], as the whole setting.
pub(super) fn nearest_setting(name: &str) -> Option<&'static Setting> {
    // Some secrets can only be given in a file, and people write out a word that a name abbreviates.
    let is_file = |setting: &&Setting| setting.name.strip_suffix("_FILE") == Some(name);
    let is_written_out = |setting: &&Setting| name.strip_prefix(setting.name).is_some_and(|rest| !rest.contains('_'));
    if let Some(meant) = SETTINGS.iter().copied().find(|setting| is_file(setting) || is_written_out(setting)) {
        return Some(meant);
    }
    let similarity = |setting: &&Setting| strsim::normalized_damerau_levenshtein(name, setting.name);
    let nearest = SETTINGS.iter().copied().max_by(|one, other| similarity(one).total_cmp(&similarity(other)))?;
    (similarity(&nearest) >= MIN_SIMILARITY).then_some(nearest)
}

#[cfg(test)]
mod tests;
