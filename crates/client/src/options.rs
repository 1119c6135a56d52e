//! The relay of a client, and how the client gets into it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, TryFutureExt};

use super::error::Error;
use super::mailbox_url::MailboxUrl;
use super::message::Message;
use super::observer::{Observer, Traced};
use super::tokens::TokenSource;
use waystation_domain::text::shown_url;
use waystation_outbound::{Outbound, Proxy, add_pem_roots, public_roots};

type ReceiptRule = Arc<dyn Fn(&Message) -> bool + Send + Sync>;

/// The settings of a [`Client`](crate::Client).
#[derive(Clone)]
#[must_use]
pub struct Options {
    /// There is at least one.
    pub(super) urls: Vec<MailboxUrl>,
    /// `None` if no URL has TLS.
    pub(super) outbound: Option<Outbound>,
    pub(super) token: Option<TokenSource>,
    /// Whether the source may return another token, so that an expired one is worth waiting for.
    pub(super) is_token_renewed: bool,
    pub(super) retry_for: Duration,
    pub(super) retries_at_start: bool,
    pub(super) waits_for_room: bool,
    pub(super) stops_at_failure: bool,
    pub(super) allows_receipt: Option<ReceiptRule>,
    pub(super) observer: Arc<dyn Observer>,
}

impl Options {
    /// Takes the URL of a relay, such as `wss://relay.example`, or those of several nodes of one cluster, which are
    /// tried in this order. To use Noise, append `#` and the relay's key.
    ///
    /// A `wss://` URL is reached through the proxy in `HTTPS_PROXY`. Its certificate must come from one of Mozilla's
    /// authorities, from those in the certificate files of Linux and macOS, or from [`Options::trust`].
    ///
    /// # Errors
    /// [`Error::Invalid`] if there is no URL, one is wrong, or it would need a kind of proxy that is not supported.
    pub fn new(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        let parse = |text: &str| {
            text.parse().map_err(|cause| Error::Invalid(format!("the URL {:?} is wrong: {cause}", shown_url(text))))
        };
        let urls: Vec<MailboxUrl> = urls.into_iter().map(|text| parse(text.as_ref())).collect::<Result<_, _>>()?;
        if urls.is_empty() {
            return Err(Error::Invalid("a relay needs at least one URL".to_owned()));
        }
        Ok(Self {
            outbound: outbound(&urls)?,
            urls,
            token: None,
            is_token_renewed: false,
            retry_for: Duration::MAX,
            retries_at_start: false,
            waits_for_room: false,
            stops_at_failure: false,
            allows_receipt: None,
            observer: Arc::new(Traced(Arc::new(|_: &str| {}))),
        })
    }

    /// Also trusts the certificate authorities in this PEM text.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it holds no certificate, or one that cannot be used.
    pub fn trust(mut self, pem: &[u8]) -> Result<Self, Error> {
        let added = match &mut self.outbound {
            Some(outbound) => add_pem_roots(Arc::make_mut(&mut outbound.roots), pem),
            None => waystation_crypto::pem::certificates(pem).map(drop),
        };
        added.map(|()| self).map_err(Error::Invalid)
    }

    /// Presents this token. The client fails when it expires, so most applications need [`Options::token_source`].
    pub fn token(self, token: impl Into<String>) -> Self {
        let token = token.into();
        let source = move || std::future::ready(Ok::<_, String>(token.clone()));
        Self { is_token_renewed: false, ..self.token_source(source) }
    }

    /// Calls `source` for the first token, shortly before each one expires, and after one was refused. Open
    /// connections go on with the new token. Calls never overlap, and one that fails is repeated like a connection.
    /// Its error reaches the [`Observer`] as text, and so must not contain a secret.
    ///
    /// ```
    /// # async fn ask_your_server() -> std::io::Result<String> { Ok(String::new()) }
    /// let options = waystation_client::Options::new(["ws://127.0.0.1:8080"])?.token_source(ask_your_server);
    /// # Ok::<_, waystation_client::Error>(())
    /// ```
    pub fn token_source<F, E>(self, source: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        let source: TokenSource = Arc::new(move || source().map_err(|error| error.to_string()).boxed());
        Self { token: Some(source), is_token_renewed: true, ..self }
    }

    /// Gives up after this long without progress. By default, a client that has once connected keeps trying.
    pub fn retry_for(self, time: Duration) -> Self {
        Self { retry_for: time, ..self }
    }

    /// Also keeps trying if no node has ever been reached, as an application needs that may start offline. By default
    /// that fails at once, because a wrong URL is then more likely than an outage.
    pub fn retry_at_start(self, retries: bool) -> Self {
        Self { retries_at_start: retries, ..self }
    }

    /// Waits if a mailbox, a quota or all nodes are full, for the time of [`Options::retry_for`]. Later messages to the
    /// same recipient wait too. By default the message fails, so that your user can be told.
    pub fn wait_for_room(self, waits: bool) -> Self {
        Self { waits_for_room: waits, ..self }
    }

    /// Once a message to a recipient has failed, fails all later ones to it with [`Error::EarlierFailed`], so that the
    /// recipient sees no gap. By default, each message succeeds or fails by itself.
    pub fn stop_at_failure(self, stops: bool) -> Self {
        Self { stops_at_failure: stops, ..self }
    }

    /// Sends a receipt for each acknowledged message whose sender has asked for one, if `allows` agrees. By default
    /// the client sends none, so that no sender learns when you fetch your mail. The function must not block.
    pub fn allow_receipts(self, allows: impl Fn(&Message) -> bool + Send + Sync + 'static) -> Self {
        Self { allows_receipt: Some(Arc::new(allows)), ..self }
    }

    /// Reports progress and warnings to `observer`, such as `Arc::new(|text: &str| eprintln!("{text}"))`.
    pub fn observer(self, observer: Arc<dyn Observer>) -> Self {
        Self { observer: Arc::new(Traced(observer)), ..self }
    }
}

/// Leaves out the token, which a URL may have too.
impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let urls = Vec::from_iter(self.urls.iter().map(|url| url.relay.to_string()));
        f.debug_struct("Options").field("urls", &urls).finish_non_exhaustive()
    }
}

/// Reads the certificates of the system only for TLS, because that takes longer than a short command otherwise does.
fn outbound(urls: &[MailboxUrl]) -> Result<Option<Outbound>, Error> {
    let secure = Vec::from_iter(urls.iter().filter(|url| url.relay.is_tls()));
    if secure.is_empty() {
        return Ok(None);
    }
    let environment = waystation_platform::process_environment();
    let mut uris = secure.iter().flat_map(|url| format!("https://{}", url.relay.authority()).parse());
    if uris.any(|uri| Proxy::is_unusable_for(&environment, &uri)) {
        let cause = "HTTPS_PROXY is no http:// or https:// URL; to connect directly, unset it or list the relay in \
                     NO_PROXY";
        return Err(Error::Invalid(cause.to_owned()));
    }
    Ok(Some(Outbound::new(public_roots(&environment).into(), &environment)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_certificates_of_the_system_are_read_only_for_tls() {
        let has_roots = |urls: &[&str]| Options::new(urls).unwrap().outbound.is_some();
        assert!(!has_roots(&["ws://localhost"]) && has_roots(&["ws://localhost", "wss://localhost"]));
    }

    #[test]
    fn no_token_is_shown() {
        let options = Options::new(["ws://localhost?access_token=hunter2"]).unwrap().token("hunter2");
        let error = Options::new(["localhost?access_token=hunter2"]).unwrap_err();
        assert!(!format!("{options:?} {error}").contains("hunter2"));
    }
}
