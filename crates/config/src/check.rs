//! Checks that involve several settings, and settings whose value may come from a file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::error::ConfigError;
use super::secret::Secret;
use super::setting::Setting;
use super::table;
use super::values::Values;
use super::{names, parse, placeholders};
use waystation_crypto::noise::StaticKey;
use waystation_domain::spelling::unquoted;
use waystation_platform::file;
use waystation_security::reload::{Fault, Partial, Reloaded, is_missing};
use waystation_security::web_push::VapidKey;

/// Space in a send queue for what the relay adds to the largest message, in bytes.
const ENVELOPE_BYTES: u64 = 1024;

/// Limit of the size of a secret's file, in bytes; a longer file was named by mistake.
const MAX_SECRET_FILE_BYTES: u64 = 64 * 1024;

/// The end of the message about a file without a valid secret.
const NOT_COUNTED: &str = " (a comment or a variable does not count)";

/// Checks that a send queue can hold the largest message.
pub(super) fn send_queue(values: &Values) -> Result<(), ConfigError> {
    if values.is_faulty(&table::SEND_QUEUE_BYTES) || values.is_faulty(&table::MAX_MESSAGE_SIZE) {
        return Ok(());
    }
    let queue: u64 = values.integer(&table::SEND_QUEUE_BYTES)?;
    let least = values.integer::<u64>(&table::MAX_MESSAGE_SIZE)? + ENVELOPE_BYTES;
    if queue < least { Err(ConfigError::QueueTooSmall { queue, margin: ENVELOPE_BYTES, least }) } else { Ok(()) }
}

/// Reads a secret from its setting or from its file; surrounding white space is ignored.
pub(super) fn secret(values: &Values, direct: &Setting, file: &Setting) -> Result<Option<Secret>, ConfigError> {
    direct_or_file(values, direct, file, parse::secret)
}

/// Reads a token like [`live_secret`]. It has no minimum length, because another service issued it.
pub(super) fn token(values: &Values, direct: &Setting, file: &'static Setting) -> Result<Option<Secret>, ConfigError> {
    live_secret(values, direct, file, parse_token)
}

fn parse_token(bytes: &[u8]) -> Option<Secret> {
    let text = std::str::from_utf8(bytes).ok()?;
    parse::token(unquoted(text)).filter(|token| !token.expose().is_empty() && placeholders::secret_bytes(bytes) > 0)
}

/// Reads a secret by `parse`. One from a file is reloaded when the file changes, and is empty while the file holds no
/// valid secret. If `parse` accepts an empty file, the file may also be missing.
pub(super) fn live_secret(
    values: &Values,
    direct: &Setting,
    file: &'static Setting,
    parse: fn(&[u8]) -> Option<Secret>,
) -> Result<Option<Secret>, ConfigError> {
    let kind = direct.kind;
    let read = move |bytes: &[u8]| match parse(bytes) {
        Some(secret) => (secret, None),
        None => (Secret::new(b""), Some(format!("must hold {kind}{NOT_COUNTED}"))),
    };
    let is_optional = parse(b"").is_some();
    match values.optional(file, parse::path)? {
        // Only a regular file can change; the contents of a pipe stay.
        Some(path) if (path.is_file() || (is_optional && is_missing(&path))) && !values.is_given(direct) => {
            revocable(file.name, file, path, is_optional, read).map(|file| Some(Secret::following(file)))
        }
        _ => direct_or_file(values, direct, file, parse),
    }
}

/// Reads the Noise key from its setting or from its file.
pub(super) fn noise_key(values: &Values, direct: &Setting, file: &Setting) -> Result<Option<StaticKey>, ConfigError> {
    direct_or_file(values, direct, file, |bytes| parse::noise_key(unquoted(std::str::from_utf8(bytes).ok()?)))
}

/// Reads the VAPID key from its setting or from its file.
pub(super) fn vapid_key(values: &Values, direct: &Setting, file: &Setting) -> Result<Option<VapidKey>, ConfigError> {
    direct_or_file(values, direct, file, |bytes| {
        VapidKey::parse(str::from_utf8(bytes).map_or(bytes, |text| unquoted(text).as_bytes()))
    })
}

/// Reads a value from the setting `direct`, or from the file that the setting `file` names.
pub(super) fn direct_or_file<T>(
    values: &Values,
    direct: &Setting,
    file: &Setting,
    parse: impl Fn(&[u8]) -> Option<T>,
) -> Result<Option<T>, ConfigError> {
    let read = |path: &Path| {
        let bytes = file::read(path, MAX_SECRET_FILE_BYTES)?;
        parse(&bytes).ok_or_else(|| format!("must hold {}{NOT_COUNTED}", direct.kind))
    };
    let named = values.optional(file, parse::path)?;
    match (values.optional(direct, |text| parse(text.as_bytes()))?, named) {
        (Some(_), Some(_)) => Err(ConfigError::TwoSecrets { direct: direct.name, file: file.name }),
        (None, Some(path)) => read(&path).map(Some).map_err(|reason| ConfigError::named_file(file.name, &path, reason)),
        (direct, None) => Ok(direct),
    }
}

/// Reads files that settings name and converts them with `make`, now and whenever they change.
pub(super) fn reloaded<T>(
    name: &'static str,
    files: &[(&'static Setting, PathBuf)],
    make: impl Fn(&[Vec<u8>]) -> Result<T, Fault> + Send + Sync + 'static,
) -> Result<Reloaded<T>, ConfigError> {
    Reloaded::new(name, files.iter().map(|(_, path)| path.clone()).collect(), make).map_err(|fault| {
        let setting = files.get(fault.index).map_or("", |(setting, _)| setting.name);
        ConfigError::named_file(setting, &fault.path, fault.reason)
    })
}

/// Reads the file of a secret or a list as [`Reloaded::revocable`] does.
pub(super) fn revocable<T>(
    name: &'static str,
    setting: &Setting,
    path: PathBuf,
    is_optional: bool,
    parse: impl Fn(&[u8]) -> Partial<T> + Clone + Send + Sync + 'static,
) -> Result<Reloaded<T>, ConfigError> {
    Reloaded::revocable(name, path, is_optional, parse)
        .map_err(|fault| ConfigError::named_file(setting.name, &fault.path, fault.reason))
}

/// Checks the addresses for other nodes: seeds need a cluster secret, as does an address that other machines can reach.
/// An unspecified address needs a host to advertise, or seeds by which to find the node's own address.
pub(super) fn cluster(values: &Values, has_secret: bool) -> Vec<ConfigError> {
    // An invalid value is already reported; it must not count as missing here.
    let has_secret =
        has_secret || values.is_faulty(&table::CLUSTER_SECRET) || values.is_faulty(&table::CLUSTER_SECRET_FILE);
    let seeds = values.optional(&table::CLUSTER_SEEDS, parse::seeds).ok().flatten().unwrap_or_default();
    let advertised = matches!(values.optional(&table::ADVERTISE_HOST, parse::host), Ok(Some(_)))
        || values.is_faulty(&table::ADVERTISE_HOST)
        || !seeds.is_empty()
        || values.is_faulty(&table::CLUSTER_SEEDS);
    let mut errors = Vec::from_iter((!has_secret && !seeds.is_empty()).then_some(ConfigError::SeedsWithoutSecret));
    for setting in [&table::GRPC_ADDR, &table::GOSSIP_ADDR, &table::TURN_LINK_ADDR] {
        if values.is_faulty(setting) {
            continue;
        }
        let Ok(ip) = values.address(setting).as_ref().map(SocketAddr::ip) else { continue };
        if !has_secret && !ip.is_loopback() {
            errors.push(ConfigError::NeedsSecret { setting: setting.name });
        }
        if !advertised && ip.is_unspecified() {
            errors.push(ConfigError::NeedsAdvertiseHost { setting: setting.name });
        }
    }
    errors
}

/// Checks that the TCP ports of this node differ.
pub(super) fn ports(values: &Values) -> Vec<ConfigError> {
    let mut known = BTreeMap::new();
    let same = |(other, address)| Some(ConfigError::SameAddress { one: known.insert(address, other)?, other });
    tcp_ports(values).into_iter().filter_map(same).collect()
}

/// The fixed addresses of the TCP ports, each with its setting. Those of libp2p and TURN are not among them.
pub(super) fn tcp_ports(values: &Values) -> Vec<(&'static str, SocketAddr)> {
    let mut settings =
        vec![&table::LISTEN_ADDR, &table::TLS_LISTEN_ADDR, &table::METRICS_ADDR, &table::GRPC_ADDR, &table::ADMIN_ADDR];
    if values.is_on(&table::FEDERATION_ENABLED) {
        settings.push(&table::FEDERATION_ADDR);
    }
    let valid = settings.into_iter().filter(|setting| !values.is_faulty(setting));
    let addresses = valid.filter_map(|setting| Some((setting.name, values.optional_address(setting)?)));
    // Port 0 is a free one.
    addresses.filter(|(_, address)| address.port() != 0).collect()
}

/// Warnings about settings that will not have the effect that the operator expects.
pub(super) fn without_effect(values: &Values) -> Vec<String> {
    let is_on = |setting: &Setting| values.is_on(setting);
    let is_given = |setting: &Setting| values.is_given(setting);
    let gossips_here = values.address(&table::GOSSIP_ADDR).is_ok_and(|address| address.ip().is_loopback());
    let seeds = values.optional(&table::CLUSTER_SEEDS, parse::seeds).ok().flatten().unwrap_or_default();
    let names_turn_server =
        is_on(&table::TURN_ENABLED) && is_on(&table::TURN_EXTERNAL) && is_given(&table::TURN_PUBLIC_HOST);
    let has_turn_secret = is_given(&table::TURN_SECRET) || is_given(&table::TURN_SECRET_FILE);
    let contact = values.optional(&table::web_push::WEB_PUSH_CONTACT, names::contact).ok().flatten();
    let found = [
        (
            contact.as_deref().is_some_and(names::is_local_contact),
            "RELAY_WEB_PUSH_CONTACT is not at a public domain. Apple refuses such contacts with BadJwtToken, so \
             iPhones and Safari would get no pushes",
        ),
        (
            is_given(&table::FEDERATION_PEERS) && !is_on(&table::FEDERATION_ENABLED),
            "RELAY_FEDERATION_PEERS has no effect without RELAY_FEDERATION_ENABLED=true",
        ),
        (
            is_given(&table::PROXY_PROTOCOL) && !is_given(&table::TRUSTED_PROXIES),
            "RELAY_PROXY_PROTOCOL has no effect without RELAY_TRUSTED_PROXIES",
        ),
        (
            (is_given(&table::ACME_EMAIL) || is_given(&table::ACME_EAB_ID)) && !is_given(&table::TLS_DOMAINS),
            "RELAY_ACME_EMAIL and RELAY_ACME_EAB_ID have no effect without RELAY_TLS_DOMAINS",
        ),
        (
            is_given(&table::CLIENT_IP_HEADER) && !is_given(&table::TRUSTED_PROXIES),
            "RELAY_CLIENT_IP_HEADER has no effect without RELAY_TRUSTED_PROXIES",
        ),
        (
            names_turn_server && !has_turn_secret,
            "RELAY_TURN_PUBLIC_HOST has no effect without RELAY_TURN_SECRET: clients get no credentials for that host",
        ),
        (
            gossips_here && seeds.iter().any(|seed| !is_on_this_machine(seed)),
            "RELAY_CLUSTER_SEEDS has no effect for other machines: RELAY_GOSSIP_ADDR is a loopback address, from which \
             none is reached",
        ),
    ];
    let found = found.into_iter().filter(|(applies, _)| *applies).map(|(_, warning)| warning.to_owned());
    found.chain(super::secondary::missing_files(values)).collect()
}

/// Whether a seed certainly is on this machine; no name is looked up.
fn is_on_this_machine(seed: &str) -> bool {
    match seed.parse::<SocketAddr>() {
        Ok(address) => address.ip().is_loopback(),
        Err(_) => seed.to_ascii_lowercase().starts_with("localhost"),
    }
}
