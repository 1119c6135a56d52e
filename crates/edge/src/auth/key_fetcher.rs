//! Downloads the JWK Set of an issuer, either from a configured URL or from the URL that OpenID discovery returns.
//!
//! These keys decide who is admitted, so plain HTTP is allowed only within trusted networks, and a redirect may never
//! lead from HTTPS to HTTP.

use std::io::Read;
use std::time::Duration;

use flate2::read::GzDecoder;
use http::header::{ACCEPT, LOCATION, USER_AGENT};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use serde::Deserialize;
use url::Url;

use waystation_config::{AuthConfig, Issuer, JwksSource};
use waystation_domain::causes::with_causes;
use waystation_domain::text::excerpt;
use waystation_domain::text::shown_url;
use waystation_outbound::{Forbidden, Outbound, OutboundClient, Resolver};
use waystation_platform::file::in_utf8;
use waystation_security::jwk_set::JwkSet;

/// The timeout for downloading one document, including redirects. It is short because clients may be waiting.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The largest document that is accepted, in bytes. A JWK Set in a file has the same limit.
const MAX_BYTES: usize = 256 * 1024;

const MAX_REDIRECTS: usize = 3;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Fetches the keys of one issuer.
pub struct KeyFetcher {
    /// The URL of the JWK Set or, with discovery, of the provider's configuration document.
    pub url: Uri,
    /// With discovery, the issuer that the configuration document must state. `None` if `url` is the JWK Set itself.
    pub discovers: Option<String>,
    outbound: Outbound,
    https: OutboundClient,
    /// The client for plain HTTP. It connects only to loopback and to networks that the operator trusts.
    http: OutboundClient,
}

#[derive(Deserialize)]
struct ProviderConfiguration {
    issuer: String,
    jwks_uri: String,
}

impl KeyFetcher {
    /// Returns `None` if the issuer's keys do not come from a server.
    pub fn new(issuer: &Issuer, config: &AuthConfig, outbound: &Outbound) -> Result<Option<Self>, rustls::Error> {
        let (url, discovers) = match &issuer.public_keys {
            Some(JwksSource::Url(url)) => (url.clone(), None),
            Some(JwksSource::Discovery(url)) => (url.clone(), issuer.name.clone()),
            _ => return Ok(None),
        };
        let http = outbound.restricted_client(Resolver::local(config.http_networks.clone()), TIMEOUT)?;
        Ok(Some(Self { url, discovers, outbound: outbound.clone(), https: outbound.client(TIMEOUT)?, http }))
    }

    /// Returns the current set, or a message for the operator.
    pub async fn fetch(&self) -> Result<JwkSet, String> {
        let Some(issuer) = &self.discovers else {
            return self
                .download_set(&self.url)
                .await
                .map_err(|cause| format!("cannot fetch RELAY_AUTH_JWKS: {cause}"));
        };
        let shown = shown_url(issuer);
        let url =
            self.discover(issuer).await.map_err(|cause| format!("OpenID discovery fails for {shown}: {cause}"))?;
        self.download_set(&url).await.map_err(|cause| format!("cannot fetch the jwks_uri of {shown}: {cause}"))
    }

    /// Downloads the provider's configuration, checks that its issuer is `expected`, and returns its `jwks_uri`.
    async fn discover(&self, expected: &str) -> Result<Uri, String> {
        let document = self.download(&self.url).await?;
        let ProviderConfiguration { issuer, jwks_uri } =
            serde_json::from_slice(&document).map_err(|_| "the answer is not JSON with issuer and jwks_uri")?;
        if issuer != expected {
            return Err(format!(
                "the provider calls itself \"{}\", which RELAY_AUTH_ISSUER must match",
                excerpt(&issuer)
            ));
        }
        resolve_link(&self.url, &jwks_uri)
    }

    async fn download_set(&self, url: &Uri) -> Result<JwkSet, String> {
        JwkSet::parse(&self.download(url).await?).map_err(|error| format!("the answer {error}"))
    }

    async fn download(&self, url: &Uri) -> Result<Vec<u8>, String> {
        let downloaded = tokio::time::timeout(TIMEOUT, self.follow_redirects(url.clone())).await;
        downloaded.unwrap_or_else(|_| Err(self.outbound.explain(url, "the server does not answer in time")))
    }

    async fn follow_redirects(&self, mut url: Uri) -> Result<Vec<u8>, String> {
        for _ in 0..=MAX_REDIRECTS {
            let (head, body) = self.get(&url).await?.into_parts();
            match head.headers.get(LOCATION).and_then(|location| location.to_str().ok()) {
                Some(location) if head.status.is_redirection() => url = resolve_link(&url, location)?,
                _ if head.status.is_success() => return read_body(body).await.map(in_utf8),
                _ => return Err(format!("the server answers {}", head.status)),
            }
        }
        Err(format!("the server redirects more than {MAX_REDIRECTS} times"))
    }

    async fn get(&self, url: &Uri) -> Result<Response<Incoming>, String> {
        let request = Request::get(url)
            .header(ACCEPT, "application/jwk-set+json, application/json")
            .header(USER_AGENT, waystation_outbound::USER_AGENT)
            .body(Full::default())
            .map_err(|error| error.to_string())?;
        let client = if url.scheme_str() == Some("https") { &self.https } else { &self.http };
        client.request(request).await.map_err(|error| match Forbidden::has_caused(&error) {
            true => self.outbound.explain(url, "plain HTTP works only on loopback and in RELAY_AUTH_HTTP_NETWORKS"),
            false => self.outbound.explain(url, &with_causes(&error)),
        })
    }
}

/// Resolves a link or redirect relative to `base`. Fails if it leads from HTTPS to plain HTTP.
fn resolve_link(base: &Uri, link: &str) -> Result<Uri, String> {
    let url = Url::parse(&base.to_string()).and_then(|base| base.join(link)).ok();
    url.filter(|url| url.scheme() == "https" || Some(url.scheme()) == base.scheme_str())
        .and_then(|url| url.as_str().parse().ok())
        .ok_or_else(|| format!("the server refers to {}, which is no https:// URL", excerpt(shown_url(link))))
}

/// Reads a body of at most [`MAX_BYTES`], and decompresses it if necessary. Some servers use gzip without being asked.
async fn read_body(body: Incoming) -> Result<Vec<u8>, String> {
    let unread = |cause: &dyn std::fmt::Display| format!("cannot read an answer of at most {MAX_BYTES} bytes: {cause}");
    let body = Limited::new(body, MAX_BYTES).collect().await.map_err(|error| unread(&error))?.to_bytes();
    if !body.starts_with(&GZIP_MAGIC) {
        return Ok(body.into());
    }
    let mut plain = Vec::new();
    GzDecoder::new(&*body).take(MAX_BYTES as u64 + 1).read_to_end(&mut plain).map_err(|error| unread(&error))?;
    if plain.len() > MAX_BYTES { Err(unread(&"it is longer once it is decompressed")) } else { Ok(plain) }
}
