//! Caches the JWK Set of one issuer. The set is fetched again at intervals, and early when a token may have been signed
//! with a new key.
//!
//! While the issuer's server fails, the node retries with backoff, and uses the newest set that any node has saved.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::key_fetcher::KeyFetcher;
use super::saved_keys::SavedKeys;
use waystation_domain::clock::Millis;
use waystation_domain::text::shown_url;
use waystation_observe::metrics::{Metrics, count};
use waystation_observe::problems::Kind;
use waystation_platform::backoff::Backoff;
use waystation_platform::time;
use waystation_security::jwk_set::JwkSet;
use waystation_security::limiter::ConnectionLimiter;

/// The time between two fetches, and so the longest time for which a withdrawn key still admits tokens.
const INTERVAL: Duration = Duration::from_secs(300);

/// Minimum time between two fetches that tokens trigger, because anybody can make up a key id.
const COOLDOWN: Duration = Duration::from_secs(10);

/// Backoff (first and longest delay) after a failed fetch.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

/// The cached JWK Set of one issuer's server.
pub struct KeyServer {
    fetcher: KeyFetcher,
    state: watch::Sender<State>,
    changes: watch::Sender<()>,
    cooldown: ConnectionLimiter,
}

#[derive(Default)]
struct State {
    keys: Arc<JwkSet>,
    /// When the keys were fetched; `None` until the node has a set.
    fetched: Option<Millis>,
    /// Whether a fetch has been requested and has not finished. Clients that need new keys wait while this is set.
    is_awaited: bool,
    has_failed: bool,
}

impl KeyServer {
    /// Starts without keys. The caller must drive [`KeyServer::run`].
    pub fn new(fetcher: KeyFetcher) -> Self {
        let state = watch::Sender::new(State { is_awaited: true, ..State::default() });
        let cooldown = ConnectionLimiter::with_period(NonZeroU32::MIN, COOLDOWN);
        Self { fetcher, state, changes: watch::Sender::new(()), cooldown }
    }

    /// Returns the last good set, which is empty until there has been one.
    pub fn keys(&self) -> Arc<JwkSet> {
        self.state.borrow().keys.clone()
    }

    /// Whether the node has a set, even an empty one.
    pub fn has_set(&self) -> bool {
        self.state.borrow().fetched.is_some()
    }

    /// Whether the node has a set that was fetched after this time.
    pub fn is_newer_than(&self, time: Millis) -> bool {
        self.state.borrow().fetched > Some(time)
    }

    /// Returns a receiver that is notified when the node gets its first set, or one with other keys.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Whether the last fetch has failed, so that the server may have keys that this node lacks.
    pub fn has_failed(&self) -> bool {
        self.state.borrow().has_failed
    }

    /// Requests a fetch and waits for it. Concurrent callers share one fetch.
    ///
    /// No fetch starts during the [`COOLDOWN`], or if the set that the caller has `tried` has been replaced since. A
    /// needless fetch would restart the cooldown, and a key that is really new would be refused until that ends.
    pub async fn refresh(&self, tried: &Arc<JwkSet>) {
        self.state.send_if_modified(|state| {
            let begins = !state.is_awaited && Arc::ptr_eq(&state.keys, tried) && self.cooldown.check();
            state.is_awaited |= begins;
            begins
        });
        drop(self.state.subscribe().wait_for(|state| !state.is_awaited).await);
    }

    /// Keeps the set current until the node stops.
    pub async fn run(self: Arc<Self>, saved: Arc<SavedKeys>, metrics: Arc<Metrics>) {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        let mut changes = self.state.subscribe();
        let issuer = self.fetcher.discovers.as_deref().map(shown_url).unwrap_or_default();
        loop {
            let fetched = self.fetcher.fetch().await;
            count(&metrics.edge.key_fetches, if fetched.is_ok() { "ok" } else { "failed" });
            metrics.problems.set(Kind::AuthKeysUnavailable, issuer, fetched.as_ref().err());
            let delay = if let Ok(keys) = fetched {
                if keys.is_empty() && (!self.has_set() || !self.keys().is_empty()) {
                    tracing::warn!(issuer, "the JWK Set has no key for signatures, so it admits nobody");
                }
                self.finish_fetch(Some((keys, time::now())), false);
                if let Err(error) = saved.save(&self.fetcher.url, &self.keys()).await {
                    tracing::warn!(issuer, %error, "cannot save the JWK Set for the next start");
                }
                backoff.reset();
                INTERVAL
            } else {
                let own = self.state.borrow().fetched;
                self.finish_fetch(
                    saved.load(&self.fetcher.url).await.filter(|(_, fetched)| Some(*fetched) > own),
                    true,
                );
                backoff.next(rand::random_range(0.5..1.0))
            };
            drop(tokio::time::timeout(delay, changes.wait_for(|state| state.is_awaited)).await);
        }
    }

    /// Ends a fetch: installs `newer` if it is given, and releases the waiting clients.
    fn finish_fetch(&self, newer: Option<(JwkSet, Millis)>, has_failed: bool) {
        let differs =
            newer.as_ref().is_some_and(|(keys, _)| !self.has_set() || keys.to_json() != self.keys().to_json());
        self.state.send_modify(|state| {
            (state.is_awaited, state.has_failed) = (false, has_failed);
            if let Some((keys, fetched)) = newer {
                (state.keys, state.fetched) = (Arc::new(keys), Some(fetched));
            }
        });
        if differs {
            self.changes.send_replace(());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use waystation_config::Config;

    #[tokio::test]
    async fn a_token_that_has_just_missed_a_fetch_causes_no_other() {
        let config =
            Config::from_pairs([("RELAY_AUTH_ISSUER", "https://id.test"), ("RELAY_AUTH_AUDIENCE", "a")]).unwrap();
        let auth = config.auth.as_ref().unwrap();
        let server = KeyServer::new(KeyFetcher::new(&auth.issuers()[0], auth, &config.outbound()).unwrap().unwrap());
        let tried = server.keys();
        server.state.send_replace(State::default());
        assert!(server.refresh(&tried).now_or_never().is_some());
        assert!(server.refresh(&server.keys()).now_or_never().is_none(), "the next fetch is not held back");
    }
}
