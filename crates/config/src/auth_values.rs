//! Parses the values of the `RELAY_AUTH_*` settings, which say how the tokens of clients are checked.

use std::collections::HashSet;
use std::path::PathBuf;

use http::Uri;

use super::parse;
use super::placeholders;
use super::secret::Secret;
use super::service_set::{ALL, Service, ServiceSet};

/// The shortest secret, in bytes: HS256 needs a key as long as its hash (RFC 7518, section 3.2).
pub(super) const MIN_SIGNING_SECRET_BYTES: usize = 32;

/// The value of `RELAY_AUTH_JWKS`.
pub(super) enum Location {
    Path(PathBuf),
    Url(Uri),
}

impl Location {
    pub(super) fn parse(text: &str) -> Option<Self> {
        match parse::url(text) {
            Some(url) => Some(Self::Url(url)),
            None => parse::path(text).map(Self::Path),
        }
    }
}

/// Splits a list of issuers, audiences or names of claims, and removes repeats. A text without any item, such as a lone
/// comma, counts as one item, because an empty list would turn the check off.
pub(super) fn texts(list: &str) -> Vec<String> {
    let mut seen = HashSet::new();
    let items = parse::items(list).map(|item| item.trim_matches(['"', '\'']));
    let items: Vec<_> = items.filter(|item| !item.is_empty() && seen.insert(*item)).map(str::to_owned).collect();
    if items.is_empty() { vec![list.to_owned()] } else { items }
}

/// Parses the secret that signs tokens. A key in PEM or JWK format is refused, because everybody could sign tokens if
/// it were a public key.
pub(super) fn signing_secret(bytes: &[u8]) -> Option<Secret> {
    let is_key = ["-----BEGIN", "\"kty\""].iter().any(|sign| memchr::memmem::find(bytes, sign.as_bytes()).is_some());
    parse::secret(bytes).filter(|_| placeholders::secret_bytes(bytes) >= MIN_SIGNING_SECRET_BYTES && !is_key)
}

/// Parses the services that ask for a token, or `none`. The protocol of TURN has no place for one.
pub(super) fn services(text: &str) -> Option<ServiceSet> {
    if text.eq_ignore_ascii_case("none") {
        return Some(ServiceSet::of(|_| false));
    }
    if text.eq_ignore_ascii_case(ALL) {
        return Some(ServiceSet::of(|service| service != Service::Turn));
    }
    ServiceSet::parse(text).filter(|set| !set.has(Service::Turn))
}
