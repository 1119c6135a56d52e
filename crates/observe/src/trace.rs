//! Distributed tracing: exports spans to an OTLP collector, and passes the trace context of a message from node to
//! node. Things that are stored carry no context, and have a [`DerivedTrace`].
//!
//! Only spans of this crate at level `INFO` and above are exported, so the exporter does not trace itself. Code that
//! runs for every message calls [`enabled`] before it makes a span, so tracing costs one atomic load while it is off.

mod derived;
mod export;
mod otlp_http;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::Uri;
use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator};
use opentelemetry::trace::{TraceContextExt, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::ExporterBuildError;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkError;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, TracerProviderBuilder};
use rustls::RootCertStore;
use tokio::runtime::Handle;
use tracing::level_filters::LevelFilter;
use tracing::{Span, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Layer;
use tracing_subscriber::registry::LookupSpan;

pub use derived::{DerivedSpan, DerivedTrace, Outcome, Timer};
use derived::{Ids, TracerLayer};
use export::Exporter;
pub(super) use export::is_logged_by_exporter;
use waystation_config::TraceConfig;
use waystation_domain::ids::NodeId;

/// The service name in traces, and the prefix of the targets of its spans.
const SERVICE: &str = "waystation";

/// The header of W3C Trace Context, section 3.2.
const TRACEPARENT: &str = "traceparent";

/// Length of a `traceparent` of version 00, the only version there is: 2 + 32 + 16 + 2 digits and three dashes.
const TRACEPARENT_BYTES: usize = 55;

/// Number of [`Traces`] in this process that export spans; several nodes may run in one process.
static EXPORTERS: AtomicUsize = AtomicUsize::new(0);

/// Why traces are not exported.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    /// The collector's address cannot be used.
    #[error("cannot send traces to {}: {reason}; give the URL of an OTLP collector", waystation_domain::text::shown_url(&.endpoint.to_string()))]
    Endpoint {
        /// The address.
        endpoint: Uri,
        /// The exporter's error.
        reason: ExporterBuildError,
    },
    /// The call came from outside a Tokio runtime.
    #[error("cannot send traces: start them within a Tokio runtime")]
    NoRuntime,
    /// Some of the last spans did not reach the collector.
    #[error("the last spans were not sent: {0}; is the collector running?")]
    Flush(#[from] OTelSdkError),
    /// The thread that flushed the last spans ended early.
    #[error("the last spans were not sent: the process is ending")]
    Interrupted,
}

/// The exporter of a node's spans, and the sampler of derived traces; it is empty if tracing is off.
#[derive(Debug)]
pub struct Traces(Option<(SdkTracerProvider, Sampler)>);

impl Traces {
    /// Exports nothing.
    #[must_use]
    pub fn off() -> Self {
        Self(None)
    }

    /// Exports spans of `node` as `config` says. Must be called within the Tokio runtime that will run the export. The
    /// collector may be unreachable: spans are then lost, and the loss is logged. Over `https` its certificate must
    /// chain to one of `roots`.
    ///
    /// # Errors
    /// [`TraceError::Endpoint`] for an address that cannot be used, [`TraceError::NoRuntime`].
    pub fn start(config: &TraceConfig, roots: &RootCertStore, node: &NodeId) -> Result<Self, TraceError> {
        let Some(endpoint) = &config.endpoint else { return Ok(Self::off()) };
        Handle::try_current().map_err(|_| TraceError::NoRuntime)?;
        let exporter = Exporter::new(endpoint, config, roots)
            .map_err(|reason| TraceError::Endpoint { endpoint: endpoint.clone(), reason })?;
        let share = Sampler::TraceIdRatioBased(config.sample_ratio);
        let sampler = if config.follows_parent { Sampler::ParentBased(Box::new(share.clone())) } else { share.clone() };
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_sampler(sampler)
            .with_resource(resource(config, node));
        Ok(Self::of(provider, share))
    }

    fn of(provider: TracerProviderBuilder, share: Sampler) -> Self {
        EXPORTERS.fetch_add(1, Ordering::Relaxed);
        Self(Some((provider.with_id_generator(Ids::default()).build(), share)))
    }

    /// The subscriber layer that collects the spans; `None` if tracing is off.
    #[must_use]
    pub fn layer<S>(&self) -> Option<Box<dyn Layer<S> + Send + Sync>>
    where
        S: Subscriber + for<'a> LookupSpan<'a> + Send + Sync,
    {
        let (provider, share) = self.0.as_ref()?;
        let tracer = provider.tracer(SERVICE);
        let derived = TracerLayer { tracer: tracer.clone(), share: share.clone() };
        let ours = Targets::new().with_target(SERVICE, LevelFilter::INFO);
        // The library's own attributes describe threads and lines of code, which tell an operator nothing.
        let layer = tracing_opentelemetry::layer().with_threads(false).with_location(false).with_target(false);
        Some(layer.with_tracked_inactivity(false).with_tracer(tracer).and_then(derived).with_filter(ours).boxed())
    }

    /// Exports the remaining spans and stops, within `limit`.
    ///
    /// # Errors
    /// [`TraceError::Flush`] and [`TraceError::Interrupted`] if spans were lost.
    pub async fn shutdown(mut self, limit: Duration) -> Result<(), TraceError> {
        let Some(provider) = self.stop() else { return Ok(()) };
        // This call blocks until the exporter's thread ends, and that thread needs this runtime.
        let flush = tokio::task::spawn_blocking(move || provider.shutdown_with_timeout(limit));
        Ok(flush.await.map_err(|_| TraceError::Interrupted)??)
    }

    fn stop(&mut self) -> Option<SdkTracerProvider> {
        let (provider, _) = self.0.take()?;
        EXPORTERS.fetch_sub(1, Ordering::Relaxed);
        Some(provider)
    }
}

/// Dropping without [`Traces::shutdown`] may lose the last spans.
impl Drop for Traces {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The OpenTelemetry resource sent with every batch. Attributes that the operator sets take precedence.
fn resource(config: &TraceConfig, node: &NodeId) -> Resource {
    let given = config.resource.iter().map(|(key, value)| KeyValue::new(key.clone(), value.clone()));
    Resource::builder_empty()
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_service_name(SERVICE)
        .with_attribute(KeyValue::new("service.instance.id", node.as_str().to_owned()))
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attributes(given)
        .build()
}

/// Whether any node of this process exports spans; costs one atomic load.
#[must_use]
pub fn enabled() -> bool {
    EXPORTERS.load(Ordering::Relaxed) != 0
}

/// The W3C `traceparent` that a frame carries so that another node's span becomes a child of `span`. `None` if `span`
/// belongs to no trace. A trace that is not sampled has one too, so that every node makes the same sampling decision.
#[must_use]
pub fn traceparent_of(span: &Span) -> Option<String> {
    if !enabled() {
        return None;
    }
    let mut carrier = Carrier(None);
    TraceContextPropagator::new().inject_context(&span.context(), &mut carrier);
    carrier.0
}

/// Makes `span`, which must not have been entered, a child of the span that `traceparent` names. An invalid
/// `traceparent` is ignored, because a broken trace must not cost a message.
pub fn set_parent(span: &Span, traceparent: &str) {
    if !enabled() || traceparent.len() != TRACEPARENT_BYTES {
        return;
    }
    let carrier = Carrier(Some(traceparent.to_owned()));
    let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &carrier);
    if parent.span().span_context().is_valid()
        && let Err(error) = span.set_parent(parent)
    {
        tracing::debug!(%error, "could not set the parent of a span; it starts a trace of its own");
    }
}

/// Carries one `traceparent` for the propagator; `tracestate` is not passed on.
struct Carrier(Option<String>);

impl Injector for Carrier {
    fn set(&mut self, key: &str, value: String) {
        if key == TRACEPARENT {
            self.0 = Some(value);
        }
    }
}

impl Extractor for Carrier {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.as_deref().filter(|_| key == TRACEPARENT)
    }

    fn keys(&self) -> Vec<&str> {
        vec![TRACEPARENT]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tracing::subscriber::with_default;
    use tracing_subscriber::layer::SubscriberExt;
    use tracing_subscriber::registry::Registry;

    use super::*;
    use waystation_config::Config;

    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    /// Runs `work` while spans are sampled by `sampler`.
    fn traced<T>(sampler: Sampler, work: impl FnOnce() -> T) -> T {
        let traces = Traces::of(SdkTracerProvider::builder().with_sampler(sampler.clone()), sampler);
        with_default(Registry::default().with(traces.layer()), work)
    }

    fn start(endpoint: &str) -> Result<Traces, TraceError> {
        let config = Config::from_pairs([("RELAY_OTLP_ENDPOINT", endpoint)]).unwrap();
        Traces::start(&config.trace, &RootCertStore::empty(), &"n1".parse().unwrap())
    }

    /// The trace, the span and the flags of a `traceparent`.
    fn parts(traceparent: &str) -> (&str, &str, &str) {
        (&traceparent[3..35], &traceparent[36..52], &traceparent[53..])
    }

    #[test]
    fn a_trace_goes_on_at_the_next_node() {
        let sent = traced(Sampler::AlwaysOn, || traceparent_of(&tracing::info_span!("accept")).unwrap());
        let passed_on = traced(Sampler::AlwaysOn, || {
            let span = tracing::info_span!("deliver");
            set_parent(&span, &sent);
            traceparent_of(&span).unwrap()
        });
        let ((trace, first, flags), (same, second, _)) = (parts(&sent), parts(&passed_on));
        assert_eq!((trace, flags), (same, "01"));
        assert_ne!(first, second);
    }

    #[test]
    fn the_first_node_decides_for_all_whether_a_trace_is_sent() {
        let ratio = |share| Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(share)));
        let dropped = traced(ratio(0.0), || traceparent_of(&tracing::info_span!("accept")).unwrap());
        assert_eq!(parts(&dropped).2, "00");
        let followed = traced(ratio(1.0), || {
            let span = tracing::info_span!("deliver");
            set_parent(&span, &dropped);
            traceparent_of(&span).unwrap()
        });
        assert_eq!((parts(&followed).0, parts(&followed).2), (parts(&dropped).0, "00"));
    }

    #[test]
    fn a_parent_that_cannot_be_read_leaves_the_span_a_trace_of_its_own() {
        traced(Sampler::AlwaysOn, || {
            for bad in
                ["", "00", &PARENT.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32)), &PARENT.to_uppercase()]
            {
                let span = tracing::info_span!("deliver");
                set_parent(&span, bad);
                assert_ne!(parts(&traceparent_of(&span).unwrap()).0, parts(PARENT).0, "{bad}");
            }
        });
    }

    #[test]
    fn spans_that_are_not_ours_and_spans_for_debugging_are_not_traced() {
        traced(Sampler::AlwaysOn, || {
            assert_eq!(traceparent_of(&tracing::upstream::info_span!(target: "h2", "frame")), None);
            assert_eq!(traceparent_of(&tracing::debug_span!("detail")), None);
            assert_eq!(traceparent_of(&Span::none()), None);
        });
    }

    #[tokio::test]
    async fn without_a_collector_nothing_is_traced() {
        let config = Config::from_pairs([]).unwrap();
        let traces = Traces::start(&config.trace, &RootCertStore::empty(), &"n1".parse().unwrap()).unwrap();
        assert!(traces.layer::<Registry>().is_none());
        traces.shutdown(Duration::ZERO).await.unwrap();
    }

    #[tokio::test]
    async fn an_invalid_collector_url_is_an_error() {
        let bad = "https://no..name:4317";
        let error = start(bad).unwrap_err().to_string();
        assert!(error.contains(bad), "{error}");
    }

    #[test]
    fn without_a_runtime_nothing_can_be_sent() {
        assert!(matches!(start("http://127.0.0.1:4317"), Err(TraceError::NoRuntime)));
    }

    proptest! {
        #[test]
        fn any_parent_is_read_or_ignored(text in "\\PC{0,60}|[0-9a-f-]{55}") {
            traced(Sampler::AlwaysOn, || {
                let span = tracing::info_span!("deliver");
                set_parent(&span, &text);
                assert!(traceparent_of(&span).is_some());
            });
        }
    }
}
