//! GIF search for Dusk's clients: the relay asks a provider on behalf of peers, so that the provider does not learn who
//! searches.
//!
//! Answers are cached, and peers that search for the same at the same time share one call to the provider. At most 32
//! calls run at a time, each with a time-out. The protocol has no error response, so after a failure the peer is told
//! that nothing was found. Without a provider key no search finds anything, and no call is made.

mod call_limiter;
mod provider;
mod refusal;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use libp2p::{Stream, StreamProtocol};
use moka::Expiry;
use moka::sync::Cache;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use waystation_config::Config;
use waystation_domain::address::AddressKey;
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::count;
use waystation_outbound::OutboundError;
use waystation_wire::p2p::gif::{self, GifQuery, MAX_REQUEST_BYTES};

use super::context::Context;
use super::framing;
use super::rate_limiter::{ONE, RateLimiter};
use super::refusal::StreamRefusal;
use super::streams::Connection;

use call_limiter::CallLimiter;
use provider::Provider;
use refusal::GifRefusal;

/// The protocol.
pub const GIF: StreamProtocol = StreamProtocol::new("/dusk/gif/1.0.0");

/// Maximum number of concurrent calls to the provider.
const MAX_CALLS: usize = 32;

/// Time-out for reading the request, and for writing the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long responses with featured GIFs are cached.
const FEATURED_TTL: Duration = Duration::from_secs(600);

/// How long responses with search results are cached.
const SEARCH_TTL: Duration = Duration::from_secs(1800);

/// Memory that a cached response is charged besides its own length, in bytes.
const CACHE_OVERHEAD_BYTES: usize = 256;

/// Receives the response to a call; `None` until there is one.
type Pending = watch::Receiver<Option<Bytes>>;

/// The GIF search of a node.
pub struct GifSearch {
    provider: Option<Provider>,
    timeout: Duration,
    cache: Cache<GifQuery, Bytes>,
    in_flight: Mutex<HashMap<GifQuery, Pending>>,
    rates: RateLimiter<GifRefusal>,
    call_limiter: CallLimiter,
    call_permits: Arc<Semaphore>,
    empty_response: Bytes,
    failures: Mutex<LogLimiter>,
    context: Context,
}

impl GifSearch {
    /// Starts with an empty cache.
    ///
    /// # Errors
    /// If the TLS client cannot be set up. No setting of an operator can cause this.
    pub fn start(config: &Config, context: Context) -> Result<Arc<Self>, rustls::Error> {
        let gif = &config.gif;
        let provider = gif.key.clone().map(|key| Provider::new(gif, key, &config.outbound()));
        let per_peer = (gif.peer_rate, GifRefusal::PeerRate);
        let per_address = (gif.address_rate, GifRefusal::AddressRate);
        let weigh =
            |_: &GifQuery, response: &Bytes| u32::try_from(response.len() + CACHE_OVERHEAD_BYTES).unwrap_or(u32::MAX);
        Ok(Arc::new(Self {
            provider: provider.transpose()?,
            timeout: gif.timeout,
            cache: Cache::builder().max_capacity(gif.cache_bytes).weigher(weigh).expire_after(CacheExpiry).build(),
            in_flight: Mutex::default(),
            rates: RateLimiter::new(per_peer, per_address, config.limits.tracked_addresses),
            call_limiter: CallLimiter::new(gif.rate),
            call_permits: Arc::new(Semaphore::new(MAX_CALLS)),
            empty_response: gif::write_response(Vec::new()),
            failures: Mutex::new(LogLimiter::once_a_minute()),
            context,
        }))
    }

    /// Handles a stream of [`GIF`].
    pub async fn handle(self: Arc<Self>, connection: Arc<Connection>, mut stream: Stream) -> Result<(), StreamRefusal> {
        let metrics = &self.context.metrics;
        let query = framing::read_request(&mut stream, MAX_REQUEST_BYTES, REQUEST_TIMEOUT, gif::read).await?;
        let response = self.search(&connection, query).await.unwrap_or_else(|refusal| {
            metrics.refuse(&metrics.p2p.gif_errors, &refusal, connection.address);
            self.empty_response.clone()
        });
        framing::respond(stream, &response, REQUEST_TIMEOUT).await;
        Ok(())
    }

    /// Searches on behalf of the peer of this connection.
    async fn search(self: &Arc<Self>, connection: &Connection, query: GifQuery) -> Result<Bytes, GifRefusal> {
        if self.provider.is_none() {
            return Ok(self.empty_response.clone());
        }
        self.rates.charge(connection.into(), ONE)?;
        let mut pending = self.response_to(connection.limit_key(), query)?;
        let response = pending.wait_for(Option::is_some).await.map(|response| response.clone()).ok().flatten();
        Ok(response.unwrap_or_else(|| self.empty_response.clone()))
    }

    /// Returns a receiver for the response: from the cache, from a running call, or from a new call.
    fn response_to(self: &Arc<Self>, address: Option<AddressKey>, query: GifQuery) -> Result<Pending, GifRefusal> {
        let metrics = &self.context.metrics.p2p;
        // Both are looked up under one lock, or a response that has just arrived could be requested again.
        let mut in_flight = self.in_flight.lock();
        if let Some(pending) = in_flight.get(&query) {
            return Ok(pending.clone());
        }
        if let Some(cached) = self.cache.get(&query) {
            metrics.gif_cache_hits.inc();
            return Ok(watch::channel(Some(cached)).1);
        }
        let permit = self.call_permits.clone().try_acquire_owned().map_err(|_| GifRefusal::Busy)?;
        self.call_limiter.check(address, tokio::time::Instant::now())?;
        metrics.gif_requests.inc();
        let (sender, pending) = watch::channel(None);
        in_flight.insert(query.clone(), pending.clone());
        let this = self.clone();
        let stop = self.context.supervisor.token();
        self.context.supervisor.spawn_quiet(async move {
            let response = stop.run_until_cancelled(this.call_provider(&query)).await.flatten();
            this.complete(&query, response, &sender);
            drop(permit);
        });
        Ok(pending)
    }

    /// Asks the provider. Returns `None` if it fails or finds nothing.
    async fn call_provider(&self, query: &GifQuery) -> Option<Bytes> {
        let result = tokio::time::timeout(self.timeout, self.provider.as_ref()?.search(query)).await;
        match result.unwrap_or_else(|elapsed| Err(OutboundError::new("timed_out", &elapsed))) {
            Ok(gifs) => (!gifs.is_empty()).then(|| gif::write_response(gifs)),
            Err(OutboundError { reason, cause }) => {
                count(&self.context.metrics.p2p.gif_errors, reason);
                if let Some(left_out) = self.failures.lock().pass(reason, tokio::time::Instant::now()) {
                    tracing::warn!(reason, cause, left_out, "GIF search failed at the provider");
                }
                None
            }
        }
    }

    /// Caches the response, and passes it to all that wait for it.
    fn complete(&self, query: &GifQuery, response: Option<Bytes>, sender: &watch::Sender<Option<Bytes>>) {
        if let Some(response) = &response {
            self.cache.insert(query.clone(), response.clone());
        }
        self.in_flight.lock().remove(query);
        sender.send_replace(Some(response.unwrap_or_else(|| self.empty_response.clone())));
    }
}

/// Sets the lifetime of cached responses.
struct CacheExpiry;

impl Expiry<GifQuery, Bytes> for CacheExpiry {
    fn expire_after_create(&self, query: &GifQuery, _response: &Bytes, _now: Instant) -> Option<Duration> {
        Some(if query.query.is_none() { FEATURED_TTL } else { SEARCH_TTL })
    }
}
