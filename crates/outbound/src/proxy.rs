//! Parses the conventional variables `HTTPS_PROXY` and `NO_PROXY`, and decides which outgoing calls use the proxy.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderValue, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use percent_encoding::percent_decode_str;

use waystation_domain::spelling::unquoted;

/// A proxy, and the hosts that are called without it.
pub struct Proxy {
    /// Its URL, without the credentials.
    pub(super) uri: Uri,
    /// The value of `Proxy-Authorization`.
    pub(super) authorization: Option<HeaderValue>,
    /// The value of `NO_PROXY`, in lower case.
    exceptions: String,
    matcher: Matcher,
}

impl Proxy {
    /// Reads the two variables. Returns `None` if there is no proxy, or one that cannot be used.
    pub(super) fn from_environment(environment: &BTreeMap<String, OsString>) -> Option<Self> {
        Self::parse(variable(environment, "HTTPS_PROXY")?, variable(environment, "NO_PROXY").unwrap_or_default())
    }

    /// Whether `HTTPS_PROXY` is set to a proxy that cannot be used.
    #[must_use]
    pub fn is_unusable(environment: &BTreeMap<String, OsString>) -> bool {
        variable(environment, "HTTPS_PROXY").is_some() && Self::from_environment(environment).is_none()
    }

    /// Whether a call of this URL would have to go through a proxy that cannot be used.
    #[must_use]
    pub fn is_unusable_for(environment: &BTreeMap<String, OsString>, url: &Uri) -> bool {
        let usable = Self::parse("proxy", variable(environment, "NO_PROXY").unwrap_or_default());
        Self::is_unusable(environment) && usable.is_some_and(|proxy| proxy.carries(url))
    }

    /// Parses the values of the two variables. Returns `None` for a proxy of another kind, such as SOCKS.
    #[must_use]
    pub fn parse(url: &str, exceptions: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        // `Matcher` would end a password at an `@`, `/` or `#`, and take a part of it for the host, which is logged.
        let (user, host) = rest.rsplit_once('@').map_or((None, rest), |(user, host)| (Some(user), host));
        let uri: Uri = format!("{}://{host}", scheme.to_ascii_lowercase()).parse().ok()?;
        let authorization = user.and_then(|user| {
            let pair = if user.contains(':') { user.to_owned() } else { format!("{user}:") };
            format!("Basic {}", STANDARD.encode(percent_decode_str(&pair).collect::<Vec<_>>())).parse().ok()
        });
        let entries = exceptions.split([',', ' ']).map(|entry| entry.trim_start_matches("*.").trim_matches(['[', ']']));
        let matcher = Matcher::builder().https(uri.to_string()).no(Vec::from_iter(entries).join(","));
        let (matcher, is_usable) = (matcher.build_strict().ok()?, matches!(uri.scheme_str(), Some("http" | "https")));
        is_usable.then(|| Self { uri, authorization, exceptions: exceptions.to_ascii_lowercase(), matcher })
    }

    /// Whether a call of this URL goes through the proxy.
    pub(super) fn carries(&self, url: &Uri) -> bool {
        self.matcher.intercept(url).is_some()
    }

    /// Returns the URL, the credentials and the exceptions. Unlike the `Debug` form, this exposes the credentials.
    #[must_use]
    pub fn values(&self) -> (&Uri, Option<&[u8]>, &str) {
        (&self.uri, self.authorization.as_ref().map(HeaderValue::as_bytes), &self.exceptions)
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proxy").field("uri", &self.uri).finish_non_exhaustive()
    }
}

/// Reads an environment variable whose name may also be in lower case.
fn variable<'a>(environment: &'a BTreeMap<String, OsString>, name: &str) -> Option<&'a str> {
    let value = |name: &str| Some(unquoted(environment.get(name)?.to_str()?)).filter(|text| !text.is_empty());
    value(name).or_else(|| value(&name.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_is_read_as_people_write_it() {
        let read = |url| Proxy::parse(url, "").map(|proxy| (proxy.uri.to_string(), proxy.authorization));
        assert_eq!(read("proxy:3128"), Some(("http://proxy:3128/".to_owned(), None)));
        let basic = format!("Basic {}", STANDARD.encode("me:p@s@s/#")).parse().ok();
        assert_eq!(read("HTTPS://me:p%40s@s/#@proxy/"), Some(("https://proxy/".to_owned(), basic)));
        assert_eq!(read("socks5://proxy:1080"), None);
    }

    #[test]
    fn exceptions_are_domains_addresses_and_networks() {
        let carries = |exceptions, url: &str| Proxy::parse("proxy", exceptions).unwrap().carries(&url.parse().unwrap());
        for exceptions in ["*", "other, Corp.example", ".corp.example", "*.corp.example", "a corp.example"] {
            assert!(!carries(exceptions, "https://ca.corp.example/dir"), "{exceptions}");
        }
        for exceptions in ["", ",", "orp.example", "ca.corp.example:8443", "10.0.0.0/8"] {
            assert!(carries(exceptions, "https://ca.corp.example/dir"), "{exceptions}");
        }
        assert!(!carries("10.0.0.0/8", "https://10.1.2.3:9000/") && !carries("[::1]", "https://[::1]:9000/"));
        assert!(!carries("*", "https://10.1.2.3/") && !carries("*", "https://[::1]/"));
        assert!(!carries("::1", "https://[::1]/") && carries("2.3", "https://10.1.2.3/"));
        assert!(!carries("", "http://ca.corp.example/dir"));
    }
}
