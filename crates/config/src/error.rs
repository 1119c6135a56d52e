//! Configuration errors. All errors of a configuration are reported together, so that one run is enough to fix them.

use std::path::{Path, PathBuf};

use super::origin::Origin;
use super::redacted;
use super::setting::{Setting, canonical_key};
use super::table;
use waystation_platform::file::shown_path;

/// One configuration error. It never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A value that its setting does not accept.
    #[error("{setting} must be {accepted}: {origin} gives {given}")]
    Invalid {
        /// The setting's name.
        setting: &'static str,
        /// The values that it accepts.
        accepted: String,
        /// The origin of the value.
        origin: Origin,
        /// The value in quotes; if it may be a secret, only that it is not shown.
        given: String,
    },
    /// A required setting has no value.
    #[error("{setting} must be set: {accepted}")]
    Missing {
        /// The setting's name.
        setting: &'static str,
        /// The values that it accepts.
        accepted: String,
    },
    /// Two names of one setting have different values in the same layer.
    #[error("{setting}: {first} and {second} disagree; set only one of them")]
    Conflict {
        /// The setting's name.
        setting: &'static str,
        /// The first name and its layer.
        first: Origin,
        /// The second name and its layer.
        second: Origin,
    },
    /// An environment variable is not UTF-8 text.
    #[error("{name} must be UTF-8 text")]
    NotText {
        /// The setting's name.
        setting: &'static str,
        /// The variable.
        name: String,
    },
    /// A comment, or a variable that nothing has replaced, stands where a value should be.
    #[error("{name} has {what} in place of its value: give it a value, or remove it")]
    Placeholder {
        /// The setting's name.
        setting: &'static str,
        /// The name that the operator has typed.
        name: String,
        /// What stands there.
        what: &'static str,
    },
    /// The configuration file cannot be read.
    #[error("cannot read the configuration file {path}: {reason}; check --config and RELAY_CONFIG")]
    File {
        /// The file, if it is certainly a path.
        path: PathBuf,
        /// Why it cannot be read.
        reason: String,
    },
    /// The configuration file is not TOML.
    #[error("the configuration file {path} is not TOML: {reason}")]
    NotToml {
        /// The file.
        path: PathBuf,
        /// The position of the syntax error.
        reason: String,
    },
    /// The configuration file has an unknown key.
    #[error("{key} in {path} is not a setting{} `waystation serve --help` lists them all", is_key_meant(key))]
    UnknownKey {
        /// The key.
        key: String,
        /// The file.
        path: PathBuf,
    },
    /// An environment variable is not a setting, but was probably meant as one.
    #[error(
        "{name} is not a setting, and ignoring it could leave the relay unprotected: correct or unset it{}",
        is_meant(*meant)
    )]
    UnknownGuard {
        /// The variable.
        name: String,
        /// The setting with the most similar name.
        meant: Option<&'static str>,
    },
    /// A setting that keeps strangers out is given without a value.
    #[error("{name} is set but empty, and without it {harm}: give it a value, or remove it")]
    EmptyLock {
        /// The name that the operator has typed.
        name: String,
        /// What would happen if it counted as unset.
        harm: &'static str,
    },
    /// The layers cannot be merged.
    #[error("the settings cannot be merged: {reason}")]
    Merge {
        /// The library's error.
        reason: String,
    },
    /// The send queue is smaller than the largest message.
    #[error(
        "RELAY_SEND_QUEUE_BYTES ({queue}) must be at least RELAY_MAX_MESSAGE_SIZE plus {margin} ({least}): raise the \
         first or lower the second"
    )]
    QueueTooSmall {
        /// The queue, in bytes.
        queue: u64,
        /// The room for framing, in bytes.
        margin: u64,
        /// The smallest valid size, in bytes.
        least: u64,
    },
    /// Two ports have one address, so the second cannot be opened.
    #[error("{one} and {other} have the same address: give one of them another port")]
    SameAddress {
        /// The first setting.
        one: &'static str,
        /// The second setting.
        other: &'static str,
    },
    /// libp2p has no transport for an address.
    #[error("cannot listen on {address} (RELAY_P2P_LISTEN): {reason}")]
    NoTransport {
        /// The address.
        address: String,
        /// Advice on a valid address.
        reason: &'static str,
    },
    /// `RELAY_SERVICES` names a service that its own switch turns off.
    #[error("RELAY_SERVICES lists {service}, but {switch} is false ({origin}): remove one of the two")]
    ServiceSwitchedOff {
        /// The service's name.
        service: &'static str,
        /// The setting that turns it off.
        switch: &'static str,
        /// The origin of that setting's value.
        origin: Origin,
    },
    /// A secret is set both directly and by a file.
    #[error("set {direct} or {file}, not both")]
    TwoSecrets {
        /// The setting with the secret.
        direct: &'static str,
        /// The setting with its file.
        file: &'static str,
    },
    /// A secondary secret is set without a primary one.
    #[error("{secondary} only works together with a primary secret: set {first} as well")]
    SecondaryAlone {
        /// The setting of the secondary secret.
        secondary: &'static str,
        /// The setting of the missing primary secret.
        first: &'static str,
    },
    /// The federation reaches beyond this machine without any authentication.
    #[error(
        "{setting} must stay on loopback, without TLS, unless clusters authenticate each other: set \
         RELAY_FEDERATION_SECRET, or all of RELAY_FEDERATION_TLS_CERT, RELAY_FEDERATION_TLS_KEY and \
         RELAY_FEDERATION_TLS_CA"
    )]
    FederationNeedsProof {
        /// The setting with the address.
        setting: &'static str,
    },
    /// Only some of the three TLS settings of the federation are set.
    #[error("set RELAY_FEDERATION_TLS_CERT, RELAY_FEDERATION_TLS_KEY and RELAY_FEDERATION_TLS_CA together")]
    HalfFederationTls,
    /// Two settings of the federation contradict each other.
    #[error("set {one} or {other}, not both: {reason}")]
    FederationContradiction {
        /// The first setting.
        one: &'static str,
        /// The second setting.
        other: &'static str,
        /// Why they exclude each other.
        reason: &'static str,
    },
    /// Certificate keys are pinned, but certificates are not configured.
    #[error("RELAY_FEDERATION_PINS only works with certificates: set RELAY_FEDERATION_TLS_CERT as well")]
    PinsWithoutTls,
    /// This node would accept blobs and offload them at once.
    #[error(
        "RELAY_FEDERATION_OFFLOAD_THRESHOLD must be less than RELAY_FEDERATION_OFFLOAD_REFUSE: lower the first or \
         raise the second"
    )]
    OffloadRatios,
    /// A file that a setting names cannot be used.
    #[error("{setting} {path}: {reason}; check the path, and the file's permissions and contents")]
    NamedFile {
        /// The setting's name.
        setting: &'static str,
        /// The file, if it is certainly a path.
        path: PathBuf,
        /// Why it cannot be used.
        reason: String,
    },
    /// An address for other nodes is reachable from other machines, and there is no cluster secret.
    #[error(
        "{setting} must be a loopback address such as 127.0.0.1 unless nodes authenticate each other: set \
         RELAY_CLUSTER_SECRET to the same value on all nodes"
    )]
    NeedsSecret {
        /// The setting with the address.
        setting: &'static str,
    },
    /// There are seeds, and no cluster secret.
    #[error(
        "RELAY_CLUSTER_SEEDS needs a cluster secret, or every user of a machine could join the cluster: set \
         RELAY_CLUSTER_SECRET to the same value on all nodes"
    )]
    SeedsWithoutSecret,
    /// The admin port is reachable from other machines without authentication.
    #[error(
        "RELAY_ADMIN_ADDR must be a loopback address such as 127.0.0.1 unless the port is protected: set \
         RELAY_ADMIN_TOKEN_FILE, RELAY_ADMIN_ROLES_FILE, or all of RELAY_ADMIN_TLS_CERT, RELAY_ADMIN_TLS_KEY and \
         RELAY_ADMIN_TLS_CA"
    )]
    NeedsAdminProof,
    /// Only some of the TLS settings of the admin port are set.
    #[error(
        "set RELAY_ADMIN_TLS_CERT and RELAY_ADMIN_TLS_KEY together; RELAY_ADMIN_TLS_CA is optional, and needs both"
    )]
    HalfAdminTls,
    /// Half a certificate.
    #[error("set RELAY_TURN_TLS_CERT and RELAY_TURN_TLS_KEY together")]
    HalfTurnTls,
    /// The first port is above the last.
    #[error(
        "RELAY_TURN_PORT_RANGE_START must not be above RELAY_TURN_PORT_RANGE_END: lower the first or raise the second"
    )]
    TurnPortRange,
    /// The TURN server has a public address in a family in which it does not listen.
    #[error(
        "RELAY_TURN_PUBLIC_IP has {public}, but RELAY_TURN_LISTEN_IPS has no address of that family: add one there, \
         such as {}, or remove the public address",
        if public.is_ipv4() { "0.0.0.0" } else { "::" }
    )]
    TurnFamily {
        /// The public address.
        public: std::net::IpAddr,
    },
    /// There is a TURN secret, but no address of the TURN server to give to clients.
    #[error("set RELAY_TURN_PUBLIC_HOST: clients that get TURN credentials also need the server's address")]
    NeedsTurnHost,
    /// The node listens on an unspecified address, and neither a host to advertise nor a seed is set, so other nodes
    /// cannot learn how to reach it.
    #[error(
        "set RELAY_ADVERTISE_HOST: {setting} is a wildcard address, which other nodes cannot connect to, and without \
         RELAY_CLUSTER_SEEDS this node cannot detect its own address"
    )]
    NeedsAdvertiseHost {
        /// The setting with the address.
        setting: &'static str,
    },
    /// Public keys are given without an audience.
    #[error("set RELAY_AUTH_AUDIENCE as well, or the provider's tokens for other applications would be admitted")]
    JwksWithoutAudience,
    /// The claims of tokens or the services that need them are given, but no key that signs them.
    #[error(
        "nothing gives the keys of tokens, without which the relay would be open: set RELAY_AUTH_ISSUER to the URL of \
         an OpenID provider, or set RELAY_AUTH_SECRET or RELAY_AUTH_JWKS"
    )]
    ClaimsWithoutKeys,
}

/// The end of the message about an unknown variable: suggests the nearest setting.
fn is_meant(nearest: Option<&'static str>) -> String {
    nearest.map(|name| format!("; did you mean {name}?")).unwrap_or_default()
}

/// The same for an unknown key of the configuration file.
fn is_key_meant(key: &str) -> String {
    let nearest = table::nearest_setting(&format!("RELAY_{}", canonical_key(key).to_ascii_uppercase()));
    nearest.map_or(";".to_owned(), |setting| format!("; did you mean {}?", setting.key()))
}

impl ConfigError {
    /// The setting that has no valid value in its layer because of this error.
    pub(super) fn faulty_setting(&self) -> Option<&'static str> {
        match self {
            Self::Invalid { setting, .. }
            | Self::Conflict { setting, .. }
            | Self::NotText { setting, .. }
            | Self::Placeholder { setting, .. } => Some(setting),
            _ => None,
        }
    }

    /// The error for a file at `path` that `setting` names and that cannot be used.
    pub(super) fn named_file(setting: &'static str, path: &Path, reason: String) -> Self {
        Self::NamedFile { setting, path: shown_path(path), reason }
    }

    /// The error for a value that `setting` does not accept.
    pub(super) fn invalid(setting: &Setting, accepted: String, origin: Origin, given: &str) -> Self {
        let given = redacted::refused(setting, &origin.name, given);
        Self::Invalid { setting: setting.name, accepted, origin, given }
    }
}

/// All errors of a configuration, printed one per line; never empty.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{1}")]
pub struct ConfigErrors(pub Vec<ConfigError>, String);

impl ConfigErrors {
    /// Returns `errors`, each of which is printed as `line` words it.
    pub(super) fn worded(errors: Vec<ConfigError>, line: impl Fn(&ConfigError) -> String) -> Self {
        let text = Vec::from_iter(errors.iter().map(line)).join("\n");
        Self(errors, text)
    }
}

impl From<ConfigError> for ConfigErrors {
    fn from(error: ConfigError) -> Self {
        vec![error].into()
    }
}

impl From<Vec<ConfigError>> for ConfigErrors {
    fn from(errors: Vec<ConfigError>) -> Self {
        Self::worded(errors, ToString::to_string)
    }
}
