//! Connects `waystation admin` and the console to a node's admin port, with TLS and a token if they are given.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use http::Uri;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Request, Status};

use super::args::Target;
use crate::admin_client::AdminClient;
use waystation_domain::text::shown_url;
use waystation_platform::file;
use waystation_platform::file::shown_path;
use waystation_runtime::loopback::reached_from_here;

/// Time-out for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest file with a token, certificates or a key, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Interval of HTTP/2 pings while a call waits for data.
const KEEPALIVE: Duration = Duration::from_secs(20);

/// Largest response that is read, in bytes. A page of 1,000 sessions with the longest names fits.
const MAX_ANSWER_BYTES: usize = 16 << 20;

/// The gRPC client of the admin port.
pub type Client = AdminClient<InterceptedService<Channel, Metadata>>;

/// The bearer token and the reason that each call sends.
#[derive(Clone)]
pub struct Metadata {
    token: Option<MetadataValue<Ascii>>,
    reason: Option<String>,
}

impl Interceptor for Metadata {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.token {
            request.metadata_mut().insert(http::header::AUTHORIZATION.as_str(), token.clone());
        }
        if let Some(reason) = &self.reason {
            request.metadata_mut().insert_bin("reason-bin", MetadataValue::from_bytes(reason.as_bytes()));
        }
        Ok(request)
    }
}

/// The address of a node with the contents of the files for it.
pub struct Connector {
    endpoint: Endpoint,
    metadata: Metadata,
}

impl Connector {
    /// Reads the files.
    ///
    /// # Errors
    /// When the address is invalid, or a file cannot be read.
    pub fn new(target: &Target) -> anyhow::Result<Self> {
        let uri = target.uri()?;
        let is_tls = uri.scheme_str() == Some("https");
        let mut endpoint = Endpoint::from(uri)
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEPALIVE)
            .user_agent(concat!("waystation/", env!("CARGO_PKG_VERSION")))?;
        if is_tls {
            endpoint = endpoint.tls_config(tls(target)?)?;
        }
        let token_file = target.token_file.as_deref().filter(|_| target.has_token());
        Ok(Self { endpoint, metadata: Metadata { token: token_file.map(token).transpose()?, reason: None } })
    }

    pub(super) fn with_reason(self, reason: Option<String>) -> Self {
        Self { metadata: Metadata { reason, ..self.metadata }, ..self }
    }

    /// Connects to the node.
    ///
    /// # Errors
    /// When the node cannot be reached.
    pub async fn connect(self) -> anyhow::Result<Client> {
        let channel =
            self.endpoint.connect_with_connector(waystation_outbound::tcp_connector()).await.map_err(|error| {
                let reason = anyhow::Error::from(error);
                anyhow::anyhow!("cannot reach {}: {}", shown_url(&self.endpoint.uri().to_string()), reason.root_cause())
            })?;
        Ok(AdminClient::with_interceptor(channel, self.metadata).max_decoding_message_size(MAX_ANSWER_BYTES))
    }
}

impl Target {
    /// Returns the admin port at `address`, without TLS and token.
    pub fn plain(address: SocketAddr) -> Self {
        Self { addr: address.to_string(), token_file: None, ca: None, cert: None, key: None, server_name: None }
    }

    /// Whether calls carry a token.
    pub fn has_token(&self) -> bool {
        self.token_file.as_deref().is_some_and(|file| !file.as_os_str().is_empty())
    }

    /// Returns the URL of the admin port.
    ///
    /// # Errors
    /// If `--addr` is not an address, or contradicts the options for TLS.
    pub(super) fn uri(&self) -> anyhow::Result<Uri> {
        uri(&self.addr, self.ca.is_some() || self.cert.is_some())
    }
}

fn uri(address: &str, secure: bool) -> anyhow::Result<Uri> {
    let scheme = if secure { "https" } else { "http" };
    // A node that listens on all addresses is reached over loopback.
    let address = address.parse().map_or_else(|_| address.to_owned(), |listen| reached_from_here(listen).to_string());
    let text = if address.contains("://") { address } else { format!("{scheme}://{address}") };
    let uri: Uri = text.parse().context("--addr or RELAY_ADMIN_ADDR is not an address")?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.port_u16().is_none() {
        bail!("--addr or RELAY_ADMIN_ADDR must be host:port, or such a URL with http:// or https://");
    }
    if secure && uri.scheme_str() == Some("http") {
        bail!("--ca and --cert need TLS, but the address begins with http://: use https://");
    }
    Ok(uri)
}

fn tls(target: &Target) -> anyhow::Result<ClientTlsConfig> {
    let mut config = ClientTlsConfig::new();
    config = match &target.ca {
        Some(file) => config.ca_certificate(Certificate::from_pem(read(file)?)),
        None => config.trust_anchors(webpki_roots::TLS_SERVER_ROOTS.iter().cloned()),
    };
    if let (Some(certificate), Some(key)) = (&target.cert, &target.key) {
        config = config.identity(Identity::from_pem(read(certificate)?, read(key)?));
    }
    if let Some(name) = &target.server_name {
        config = config.domain_name(name);
    }
    Ok(config)
}

fn token(file: &Path) -> anyhow::Result<MetadataValue<Ascii>> {
    let text = String::from_utf8(read(file)?).ok();
    let value = text.and_then(|text| format!("Bearer {}", text.trim()).parse::<MetadataValue<Ascii>>().ok());
    let mut value = value.with_context(|| format!("{} holds no token", file.display()))?;
    value.set_sensitive(true);
    Ok(value)
}

/// Reads a file as the node does, without the byte-order mark that editors on Windows write.
fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let read = file::read(path, MAX_FILE_BYTES).map_err(anyhow::Error::msg);
    read.with_context(|| format!("cannot read {}", shown_path(path).display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_becomes_a_url() {
        assert_eq!(uri("127.0.0.1:9091", false).unwrap(), "http://127.0.0.1:9091");
        assert_eq!(uri("relay:9091", true).unwrap(), "https://relay:9091");
        assert_eq!(uri("https://relay:9091", false).unwrap(), "https://relay:9091");
        assert_eq!(uri("0.0.0.0:9091", false).unwrap(), "http://127.0.0.1:9091");
        assert_eq!(uri("[::]:9091", false).unwrap(), "http://[::1]:9091");
        for (bad, secure) in [("relay", false), ("ftp://relay:1", false), ("http://relay:1", true), ("a b:1", false)] {
            assert!(uri(bad, secure).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_token_file_may_begin_with_a_byte_order_mark() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let utf16: Vec<u8> = "\u{feff}t0ken\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in ["\u{feff}t0ken\r\n".as_bytes(), &utf16] {
            std::fs::write(file.path(), saved).unwrap();
            assert_eq!(token(file.path()).unwrap(), "Bearer t0ken");
        }
    }

    #[test]
    fn a_secret_in_the_wrong_place_is_not_shown() {
        let secret = "hunter2-hunter2-hunter2";
        let shown = [
            format!("{:#}", uri(secret, false).unwrap_err()),
            format!("{:#}", uri(&format!("ftp://user:{secret}@relay:1"), false).unwrap_err()),
            format!("{:#}", token(Path::new(secret)).unwrap_err()),
        ];
        assert!(shown.iter().all(|text| !text.contains("hunter2")), "{shown:?}");
    }
}
