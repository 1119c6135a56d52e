//! Asks the application for tokens, and keeps the last one, so that reconnects put no load on its server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::BoxFuture;
use http::HeaderValue;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::observer::Observer;
use waystation_domain::clock::Millis;
use waystation_platform::backoff::Backoff;
use waystation_platform::time;

/// The time that the application has to come up with a token.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);

/// A token with less time left would hardly outlast the handshake.
const MIN_REMAINING: Duration = Duration::from_secs(5);

/// A token is renewed when half of its time is left, but no sooner than this before its end.
const LONGEST_MARGIN: Duration = Duration::from_secs(300);

/// The bounds of the pause between two attempts at a renewal. Timers stand still while a device sleeps, so the wall
/// clock is also read this often.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(15);

pub(super) type TokenSource = Arc<dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync>;

#[derive(Clone)]
pub(super) struct Token {
    /// The value of the header `Authorization`.
    pub(super) header: HeaderValue,
    /// Its expiry by the relay's clock, if the client can read that.
    pub(super) expires_at: Option<Millis>,
}

impl Token {
    fn new(text: &str) -> Result<Self, String> {
        let header = HeaderValue::try_from(format!("Bearer {text}")).ok().filter(|_| !text.is_empty());
        let mut header = header.ok_or("the token is empty, or has characters that no token has")?;
        header.set_sensitive(true);
        let claims = text.split('.').nth(1).and_then(|claims| URL_SAFE_NO_PAD.decode(claims).ok());
        let claims = claims.and_then(|claims| serde_json::from_slice::<serde_json::Value>(&claims).ok());
        let expires_at = claims.and_then(|claims| claims["exp"].as_f64()).map(|secs| Millis((secs * 1000.0) as u64));
        Ok(Self { header, expires_at })
    }
}

/// The tokens of one client, which all its connections share.
pub(super) struct Tokens {
    source: TokenSource,
    observer: Arc<dyn Observer>,
    /// It is locked while the source is asked, because a provider may accept each refresh token only once.
    last: Mutex<Option<Token>>,
    is_refused: AtomicBool,
    /// The relay's clock minus this machine's, in milliseconds.
    skew: AtomicI64,
}

impl Tokens {
    pub(super) fn new(source: TokenSource, observer: Arc<dyn Observer>) -> Self {
        Self { source, observer, last: Mutex::default(), is_refused: false.into(), skew: 0.into() }
    }

    /// Returns the last token while it is valid, and asks for another one otherwise.
    pub(super) async fn current(&self) -> Result<Token, String> {
        self.last_or_fresh(|expires_at| self.left_until(expires_at) > MIN_REMAINING).await
    }

    /// Keeps the last token from being used again.
    pub(super) fn refused(&self) {
        self.is_refused.store(true, Ordering::Relaxed);
    }

    pub(super) fn set_clock(&self, relay_time: Millis) {
        self.skew.store(relay_time.0.wrapping_sub(time::now().0).cast_signed(), Ordering::Relaxed);
    }

    /// Waits until a token with this expiry is due, and then until there is one that lasts longer.
    pub(super) async fn successor(self: Arc<Self>, expires_at: Millis) -> Token {
        let margin = LONGEST_MARGIN.min(self.left_until(expires_at) / 2);
        while let Some(pause) = self.left_until(expires_at).checked_sub(margin).filter(|pause| !pause.is_zero()) {
            sleep(pause.min(LONGEST_PAUSE)).await;
        }
        let (mut backoff, mut has_warned) = (Backoff::new(FIRST_PAUSE, LONGEST_PAUSE), false);
        loop {
            match self.last_or_fresh(|other| other > expires_at).await {
                Ok(token) if token.expires_at > Some(expires_at) => return token,
                Err(cause) if !std::mem::replace(&mut has_warned, true) => {
                    self.observer.warn(&format!("the token cannot be renewed yet: {cause}"));
                }
                // Libraries for OpenID return their cached token until shortly before it expires.
                _ => {}
            }
            sleep(backoff.next(1.0).min(FIRST_PAUSE.max(self.left_until(expires_at) / 2))).await;
        }
    }

    async fn last_or_fresh(&self, is_good: impl Fn(Millis) -> bool) -> Result<Token, String> {
        let mut last = self.last.lock().await;
        last.take_if(|_| self.is_refused.swap(false, Ordering::Relaxed));
        if let Some(token) = last.as_ref().filter(|token| token.expires_at.is_some_and(&is_good)) {
            return Ok(token.clone());
        }
        let text =
            timeout(SOURCE_TIMEOUT, (self.source)()).await.map_err(|_| "the source of tokens does not answer")??;
        Ok(last.insert(Token::new(text.trim())?).clone())
    }

    fn left_until(&self, expires_at: Millis) -> Duration {
        let now = time::now().0.saturating_add_signed(self.skew.load(Ordering::Relaxed));
        Duration::from_millis(expires_at.0.saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use futures::FutureExt;

    use super::*;

    /// Returns tokens that expire an hour later each, by a relay whose clock is at zero, and the number of them.
    fn hourly() -> (Arc<Tokens>, Arc<AtomicU64>) {
        let calls = Arc::new(AtomicU64::new(0));
        let counter = calls.clone();
        let source: TokenSource = Arc::new(move || {
            let claims = format!(r#"{{"exp":{}}}"#, (counter.fetch_add(1, Ordering::Relaxed) + 1) * 3600);
            async move { Ok(format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(claims))) }.boxed()
        });
        let tokens = Tokens::new(source, Arc::new(|_: &str| {}));
        tokens.set_clock(Millis(0));
        (tokens.into(), calls)
    }

    #[tokio::test]
    async fn a_token_is_kept_until_it_is_refused_or_expires_by_the_clock_of_the_relay() {
        let (tokens, _) = hourly();
        let hour = async || tokens.current().await.unwrap().expires_at.unwrap().0 / 3_600_000;
        assert_eq!([hour().await, hour().await], [1, 1]);
        tokens.refused();
        assert_eq!([hour().await, hour().await], [2, 2]);
        tokens.set_clock(Millis(2 * 3_600_000));
        assert_eq!(hour().await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn all_connections_share_one_renewal_which_begins_shortly_before_the_end() {
        let (tokens, calls) = hourly();
        let end = tokens.current().await.unwrap().expires_at.unwrap();
        let renewals = [(); 2].map(|()| tokio::spawn(tokens.clone().successor(end)));
        sleep(4 * LONGEST_PAUSE).await;
        assert_eq!(calls.load(Ordering::Relaxed), 1);
        tokens.set_clock(Millis(end.0 - 1000));
        for renewal in renewals {
            assert_eq!(renewal.await.unwrap().expires_at, Some(Millis(2 * end.0)));
        }
    }
}
