//! The kinds of value that settings have, and which texts are values of each.

use std::fmt;

use super::names::{self, MAX_DOMAINS};
use super::parse::{self, NO_TOPICS};
use super::peer_url::PeerUrl;
use super::public_ips::PublicIps;
use super::service_set::ServiceSet;
use super::{auth_values, postgres_url, proxy_protocol};
use waystation_domain::limits::{MAX_PUBLIC_URL_BYTES, MAX_TOPIC_BYTES, MAX_TOPICS};
use waystation_security::peer_key::PeerKey;
use waystation_security::web_push::VapidKey;

/// The type of a setting's value, with its range.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// A whole number from `min` to `max`.
    Integer {
        /// The smallest accepted value.
        min: u64,
        /// The largest accepted value.
        max: u64,
        /// The unit.
        unit: Unit,
    },
    /// A number from 0 to 1.
    Ratio,
    /// True or false.
    Boolean,
    /// One of a list of words.
    Choice {
        /// The words.
        accepted: &'static [&'static str],
        /// Words of other relays, each with the word that is taken instead. The data that they have stored is not read.
        replaced: &'static [(&'static str, &'static str)],
    },
    /// An IP address and a port.
    Address,
    /// A file or folder.
    Path,
    /// A name chosen by the operator, as in [`domain::ids`](waystation_domain::ids).
    Name,
    /// A host name or an IP address by which others reach this node.
    Host,
    /// An IPv4 address, an IPv6 address, or both.
    Ips,
    /// The same for addresses that others are told, or a host name that has them. Each may be followed by a slash and
    /// the address behind NAT.
    PublicIps,
    /// Host names and IP addresses for certificates, comma-separated.
    Domains,
    /// A host name or an IP address, with or without a port.
    HostAndPort,
    /// An email address.
    Email,
    /// A log level or a list of `tracing` directives.
    LogFilter,
    /// An `http` or `https` URL.
    Url,
    /// IP addresses, networks in CIDR notation and ranges, comma-separated.
    Networks,
    /// The ports that take the PROXY protocol, comma-separated, or `none`.
    ProxiedPorts,
    /// The name of an HTTP header.
    Header,
    /// Web origins, comma-separated, or `*` alone.
    Origins,
    /// `host:port` pairs, comma-separated.
    Seeds,
    /// URLs of federated clusters, comma-separated.
    Peers,
    /// Relay ids, each with the digest of the relay's key, comma-separated.
    Pins,
    /// libp2p multiaddresses, comma-separated.
    Multiaddrs,
    /// Ids of libp2p peers, comma-separated.
    PeerIds,
    /// Gossipsub topics, comma-separated, or `none`.
    Topics,
    /// Names of services, comma-separated, or `all`.
    Services,
    /// The URL at which clients reach a relay.
    ClientUrl,
    /// A shared secret of at least [`MIN_SECRET_BYTES`](super::MIN_SECRET_BYTES).
    Secret,
    /// A bearer token.
    Token,
    /// A Noise key pair.
    NoiseKey,
    /// A connection string of PostgreSQL, which may contain a password.
    PostgresUrl,
    /// The name of a schema in PostgreSQL.
    Schema,
    /// A private key of libp2p.
    PeerKey,
    /// Any text without control characters.
    Text,
    /// A file, or a URL.
    PathOrUrl,
    /// The secret with which tokens are signed.
    SigningSecret,
    /// Names of services that can ask for a token, comma-separated, or `all` or `none`.
    TokenServices,
    /// An email address, or a `mailto:` or `https:` URL.
    Contact,
    /// A private VAPID key.
    VapidKey,
    /// Texts without control characters, comma-separated.
    Texts,
}

/// The unit of a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// A count without a unit.
    Count,
    /// A rate per minute.
    PerMinute,
    /// Bytes.
    Bytes,
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
}

impl Kind {
    /// A whole number from `min` to `max`.
    #[must_use]
    pub const fn integer(min: u64, max: u64, unit: Unit) -> Self {
        Self::Integer { min, max, unit }
    }

    /// Whether `text` is a valid value in its canonical spelling.
    pub(super) fn parses(&self, text: &str) -> bool {
        match *self {
            Self::Integer { min, max, .. } => parse::integer(text, min, max).is_some(),
            Self::Ratio => parse::ratio(text).is_some(),
            Self::Boolean => parse::boolean(text).is_some(),
            Self::Choice { accepted, .. } => accepted.contains(&text),
            Self::Address => parse::address(text).is_some(),
            Self::Path => parse::path(text).is_some(),
            Self::Name => parse::name::<waystation_domain::ids::NodeId>(text).is_some(),
            Self::Host => parse::host(text).is_some(),
            Self::Ips => parse::ips(text).is_some(),
            Self::PublicIps => PublicIps::parse(text, [None; 2]).is_some(),
            Self::Domains => names::domains(text).is_some(),
            Self::HostAndPort => names::host_and_port(text).is_some(),
            Self::Email => names::email(text).is_some(),
            Self::LogFilter => parse::log_filter(text).is_some(),
            Self::Url => parse::url(text).is_some(),
            Self::Networks => parse::networks(text).is_some(),
            Self::ProxiedPorts => proxy_protocol::policies(text).is_some(),
            Self::Header => parse::name::<http::HeaderName>(text).is_some(),
            Self::Origins => parse::origins(text).is_some(),
            Self::Seeds => parse::seeds(text).is_some(),
            Self::Peers => PeerUrl::parse_list(text).is_some(),
            Self::Pins => parse::pins(text).is_some(),
            Self::Multiaddrs => parse::multiaddrs(text).is_some(),
            Self::PeerIds => parse::peer_ids(text).is_some(),
            Self::Topics => parse::topics(text).is_some(),
            Self::Services => ServiceSet::parse(text).is_some(),
            Self::ClientUrl => parse::client_url(text).is_some(),
            Self::Secret => parse::secret(text.as_bytes()).is_some(),
            Self::Token => parse::token(text).is_some(),
            Self::NoiseKey => parse::noise_key(text).is_some(),
            Self::PeerKey => PeerKey::parse(text.as_bytes()).is_some(),
            Self::PostgresUrl => postgres_url::check_syntax(text).is_ok(),
            Self::Schema => parse::schema(text).is_some(),
            Self::Text | Self::Texts => !text.contains(char::is_control),
            Self::PathOrUrl => auth_values::Location::parse(text).is_some(),
            Self::SigningSecret => auth_values::signing_secret(text.as_bytes()).is_some(),
            Self::TokenServices => auth_values::services(text).is_some(),
            Self::Contact => names::contact(text).is_some(),
            Self::VapidKey => VapidKey::parse(text.as_bytes()).is_some(),
        }
    }

    /// Whether the value is a list, which a configuration file may write as an array.
    #[must_use]
    pub const fn is_list(&self) -> bool {
        matches!(
            self,
            Self::Networks
                | Self::ProxiedPorts
                | Self::Ips
                | Self::PublicIps
                | Self::Domains
                | Self::Origins
                | Self::Seeds
                | Self::Services
                | Self::TokenServices
                | Self::Peers
                | Self::Pins
                | Self::Multiaddrs
                | Self::PeerIds
                | Self::Topics
                | Self::Texts
        )
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer { min, max, unit } => write!(f, "{min} to {max}{unit}"),
            Self::Ratio => f.write_str("0.0 to 1.0"),
            Self::Boolean => f.write_str("true or false"),
            Self::Choice { accepted, .. } => f.write_str(&accepted.join(" or ")),
            Self::Address => f.write_str("an IP address and port, such as 127.0.0.1:8080 or [::]:8080"),
            Self::Path => f.write_str("a path"),
            Self::Name => f.write_str("1 to 64 characters from A-Z, a-z, 0-9, '.', '_' and '-'"),
            Self::Host => f.write_str("a host name or an IP address that others can reach"),
            Self::Ips => f.write_str("an IPv4 address, an IPv6 address, or both with a comma between"),
            Self::PublicIps => {
                f.write_str("an IPv4 address, an IPv6 address, both with a comma between, or a host name; each also as outside/inside")
            }
            Self::LogFilter => {
                f.write_str("error, warn, info, debug, trace or directives such as info,waystation=debug")
            }
            Self::Domains => {
                write!(
                    f,
                    "at most {MAX_DOMAINS} host names in ASCII or IP addresses, without wildcards, with commas between"
                )
            }
            Self::HostAndPort => f.write_str("a host name or an IP address, with or without a port"),
            Self::Email => f.write_str("an email address"),
            Self::Url => f.write_str("an http:// or https:// URL"),
            Self::Networks => f.write_str("IP addresses, CIDR networks or ranges first-last, with commas between"),
            Self::ProxiedPorts => f.write_str("any of clients, p2p and turn, with commas between, or none"),
            Self::Header => f.write_str("the name of an HTTP header"),
            Self::Origins => f.write_str("origins such as https://app.example, with commas between, or * alone"),
            Self::Seeds => f.write_str("host:port pairs, with commas between"),
            Self::Peers => {
                f.write_str("http, https, ws or wss URLs without a path or ending in /federation, with commas between")
            }
            Self::Pins => f.write_str("relay ids, each with = and 64 hexadecimal digits, with commas between"),
            Self::Multiaddrs => f.write_str("addresses such as /ip4/0.0.0.0/tcp/4001, with commas between"),
            Self::PeerIds => f.write_str("peer ids such as 12D3KooW…, with commas between"),
            Self::Topics => {
                write!(
                    f,
                    "at most {MAX_TOPICS} names of at most {MAX_TOPIC_BYTES} bytes, with commas between, or {NO_TOPICS}"
                )
            }
            Self::Services => f.write_str("some of vault, mailbox, p2p and turn, with commas between, or all"),
            Self::ClientUrl => write!(f, "a ws, wss, http or https URL of at most {MAX_PUBLIC_URL_BYTES} bytes"),
            Self::Secret => write!(f, "at least {} bytes", parse::MIN_SECRET_BYTES),
            Self::Token => f.write_str("visible ASCII characters without spaces"),
            Self::NoiseKey => {
                f.write_str("base64url without padding of 64 bytes: an X25519 private key, then its public key")
            }
            Self::PeerKey => f.write_str(PeerKey::FORMS),
            Self::PostgresUrl => f.write_str("a postgres:// URL, or name=value pairs of libpq"),
            Self::Schema => f.write_str("1 to 63 characters from a-z, 0-9 and '_', not beginning with a digit or pg_"),
            Self::Text => f.write_str("one line of text"),
            Self::Texts => f.write_str("one or more values, with commas between"),
            Self::PathOrUrl => f.write_str("a path, or an http:// or https:// URL"),
            Self::SigningSecret => {
                write!(f, "at least {} bytes that are not a key in PEM or JWK form", auth_values::MIN_SIGNING_SECRET_BYTES)
            }
            Self::TokenServices => f.write_str("all, none, or any of vault, mailbox and p2p with commas between"),
            Self::Contact => f.write_str("an email address, with or without mailto:, or an https:// URL"),
            Self::VapidKey => f.write_str("an unencrypted private key of P-256: 32 bytes in base64 or hex, PEM, DER, a JWK, or the output of web-push"),
        }
    }
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Count => "",
            Self::PerMinute => " per minute",
            Self::Bytes => " bytes",
            Self::Seconds => " seconds",
            Self::Milliseconds => " milliseconds",
        })
    }
}
