//! The HTTP client that sends pushes to push services (RFC 8030).
//!
//! A subscription's URL, its *endpoint*, is chosen by a client. To prevent server-side request forgery, the endpoint
//! must use `https` and have a public address, and redirects are not followed. Anybody who knows an endpoint can wake
//! its device, so only the host is ever logged.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, USER_AGENT};
use http::{Request, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use moka::sync::Cache;
use tokio::time::{Instant, timeout_at};
use tower::BoxError;

use super::answer::{self, PushError};
use waystation_config::{Config, has_invalid_port};
use waystation_domain::causes::with_causes;
use waystation_outbound::{Forbidden, Outbound, OutboundClient, Resolver, is_in_domain};
use waystation_platform::time;
use waystation_security::web_push::{DeviceKeys, VapidKey};

/// The payload of every push. It reveals nothing about the blobs or their senders.
const MESSAGE: &[u8] = br#"{"type":"MailWaiting"}"#;

/// A push replaces an earlier one with the same topic that still waits for the device (RFC 8030, section 5.4).
const TOPIC: &str = "mail";

/// Maximum length of an endpoint, in bytes. Browsers' endpoints have 200 to 600.
const MAX_ENDPOINT_BYTES: usize = 2048;

/// The timeout of a whole push, from resolving the host to the end of the answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of push services to which connections are kept open.
const MAX_SERVICES: u64 = 16;

/// Maximum number of cached VAPID signatures. A full cache evicts the least frequently used.
const MAX_SIGNATURES: u64 = 10_000;

/// Maximum number of bytes that are read of a response body. After a longer body, the connection is not reused.
const MAX_ANSWER_BYTES: usize = 4096;

/// How long a VAPID signature is reused. It is valid for twice as long. Apple asks senders not to sign more often than
/// once an hour.
const SIGNATURE_REUSE: Duration = Duration::from_secs(6 * 3600);

/// The longest time for which push services keep a message.
const MAX_TTL: Duration = Duration::from_secs(28 * 86_400);

/// One push for a device.
pub struct Push {
    pub device: DeviceKeys,
    pub key: Arc<VapidKey>,
    /// The time until the blobs that caused the push expire.
    pub lifetime: Duration,
    /// Whether it may replace an earlier push that still waits for the device.
    pub is_collapsible: bool,
}

/// The URL of a subscription, which has passed the checks of [`PushClient::endpoint`].
pub struct Endpoint {
    url: Uri,
    pub host: String,
}

impl Endpoint {
    /// Whether the host is in the reserved domain `.invalid`, so that no push can ever arrive. Edge on Android
    /// subscribes at `permanently-removed.invalid`.
    pub fn is_dead(&self) -> bool {
        is_in_domain(&self.host, "invalid")
    }

    /// The origin as RFC 6454 writes it, without the default port.
    pub fn origin(&self) -> String {
        match self.url.port_u16() {
            None | Some(443) => format!("https://{}", self.host),
            Some(port) => format!("https://{}:{port}", self.host),
        }
    }
}

/// The client for all push services.
pub struct PushClient {
    contact: String,
    ttl: Duration,
    outbound: Outbound,
    resolver: Resolver,
    /// The connections to each origin.
    services: Cache<String, OutboundClient>,
    /// Cached values of the `Authorization` header, by origin and public VAPID key.
    signatures: Cache<(String, String), String>,
}

impl PushClient {
    pub fn new(config: &Config, contact: String) -> Self {
        Self {
            contact,
            ttl: config.mailbox.ttl.min(MAX_TTL),
            outbound: config.outbound(),
            resolver: Resolver::public(config.web_push.allowed_networks.clone(), &config.web_push.proxy_hosts),
            services: Cache::new(MAX_SERVICES),
            signatures: Cache::builder().max_capacity(MAX_SIGNATURES).time_to_live(SIGNATURE_REUSE).build(),
        }
    }

    /// Parses a subscription's URL, and returns `None` if the node must not call it. Host names are not resolved here,
    /// because their addresses are checked each time a connection is opened.
    pub fn endpoint(&self, text: &str) -> Option<Endpoint> {
        if text.len() > MAX_ENDPOINT_BYTES || has_invalid_port(text) {
            return None;
        }
        let url: Uri = text.parse().ok()?;
        let host = url.host()?.to_ascii_lowercase();
        let is_plain = url.scheme_str() == Some("https") && !url.authority()?.as_str().contains('@');
        (is_plain && self.resolver.allows_host(&host)).then_some(Endpoint { url, host })
    }

    pub async fn send(&self, endpoint: &Endpoint, push: &Push) -> Result<(), PushError> {
        let deadline = Instant::now() + TIMEOUT;
        let call = async {
            let connect = || self.outbound.restricted_client(self.resolver.clone(), TIMEOUT);
            let http = self.services.try_get_with(endpoint.origin(), connect)?;
            let response = http.request(self.request(endpoint, push)?);
            Ok(timeout_at(deadline, response).await??)
        };
        let failed = |error: BoxError| match Forbidden::has_caused(&*error) {
            true => PushError::Private,
            false => PushError::Failed(self.outbound.explain(&endpoint.url, &with_causes(&*error)), Duration::ZERO),
        };
        let (head, body) = call.await.map_err(failed)?.into_parts();
        answer::interpret(&head, &read_beginning(body, deadline).await, &endpoint.url)
    }

    fn request(&self, endpoint: &Endpoint, push: &Push) -> Result<Request<Full<Bytes>>, BoxError> {
        let mut request = Request::post(&endpoint.url);
        // A push with a short TTL gets no topic. Otherwise it could replace a long-lived push and then expire, and the
        // device would never be woken.
        if push.is_collapsible && push.lifetime >= self.ttl {
            request = request.header("topic", TOPIC);
        }
        let request = request
            .header(AUTHORIZATION, self.authorization(endpoint.origin(), &push.key)?)
            .header(CONTENT_ENCODING, "aes128gcm")
            .header(CONTENT_TYPE, "application/octet-stream")
            .header(USER_AGENT, waystation_outbound::USER_AGENT)
            // Microsoft refuses a TTL of 0.
            .header("ttl", self.ttl.min(push.lifetime).as_secs().max(1))
            // Phones hold back pushes of a lower urgency while they doze.
            .header("urgency", "high");
        Ok(request.body(Full::from(push.device.encrypt(MESSAGE)?))?)
    }

    fn authorization(&self, origin: String, key: &VapidKey) -> Result<String, BoxError> {
        let sign = || key.authorization(&origin, &self.contact, time::now().plus(2 * SIGNATURE_REUSE));
        Ok(self.signatures.try_get_with((origin.clone(), key.public().to_owned()), sign)?)
    }
}

/// Reads a response body until it ends, the deadline passes, or [`MAX_ANSWER_BYTES`] have arrived.
async fn read_beginning(mut body: Incoming, deadline: Instant) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < MAX_ANSWER_BYTES
        && let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await
    {
        bytes.extend(frame.into_data().unwrap_or_default().iter().take(MAX_ANSWER_BYTES - bytes.len()));
    }
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn client() -> PushClient {
        PushClient::new(&Config::from_pairs([]).unwrap(), String::new())
    }

    #[test]
    fn each_of_many_services_keeps_its_signature() {
        let (client, key) = (client(), VapidKey::generate());
        let sign =
            || Vec::from_iter((0..300).map(|n| client.authorization(format!("https://{n}.test"), &key).unwrap()));
        let first = sign();
        client.signatures.run_pending_tasks();
        assert_eq!(first, sign());
    }

    #[test]
    fn an_endpoint_is_a_plain_https_url_of_bounded_length() {
        let client = client();
        let origin = |text: &str| client.endpoint(text).map(|endpoint| endpoint.origin());
        assert_eq!(origin("https://Push.Example:443/a?b").unwrap(), "https://push.example");
        let longest = format!("{:a<MAX_ENDPOINT_BYTES$}", "https://push.example:8443/");
        assert_eq!(origin(&longest).unwrap(), "https://push.example:8443");
        for text in
            ["http://push.example/", "https://me@push.example/", "https://push.example:99999/", &(longest + "a")]
        {
            assert_eq!(origin(text), None, "{text}");
        }
    }

    #[test]
    fn no_text_around_a_private_address_makes_it_an_endpoint() {
        let client = client();
        proptest!(|(text in r"https://[\[\]@:/a]{0,3}(10\.0\.0\.1|::1)[\[\]@:/%#1]{0,4}")| {
            let host = client.endpoint(&text).map(|endpoint| endpoint.host).unwrap_or_default();
            prop_assert!(host.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_err(), "{}", text);
        });
    }
}
