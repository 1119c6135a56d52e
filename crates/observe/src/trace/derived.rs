//! Traces whose ids every node derives from the thing that is traced, so that no trace context is stored or sent.
//!
//! Such a trace has a root span, whose id is derived too, and children of it. A span is made when its step has ended,
//! because only then are the ids known. `tracing` can neither date a span back nor set its id, so these spans are made
//! with the tracer of OpenTelemetry.

use std::cell::Cell;
use std::time::SystemTime;

use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanContext, SpanId, SpanKind, Status, TraceContextExt, TraceFlags, TraceId, TraceState,
    Tracer,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::{
    IdGenerator, RandomIdGenerator, Sampler, SamplingDecision, SdkTracer, ShouldSample, Span,
};
use tracing::Subscriber;
use tracing_subscriber::layer::Layer;

thread_local! {
    /// The ids of the root span that this thread is starting. The tracer takes ids from its generator only.
    static STARTING: Cell<Option<DerivedTrace>> = const { Cell::new(None) };
}

/// The start of a step.
#[derive(Debug, Clone, Copy)]
pub struct Timer(SystemTime);

impl Timer {
    /// Starts a timer; `None` while tracing is off, at the cost of one atomic load.
    #[must_use]
    pub fn start() -> Option<Self> {
        super::enabled().then(|| Self(SystemTime::now()))
    }
}

/// The ids of a trace and of its root span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DerivedTrace {
    trace: TraceId,
    root: SpanId,
}

impl DerivedTrace {
    /// Takes the ids from a hash. Nodes with the same sample ratio agree on whether the trace is exported.
    #[must_use]
    pub fn of(hash: [u8; 32]) -> Self {
        Self {
            trace: TraceId::from_bytes(std::array::from_fn(|at| hash[at])),
            root: SpanId::from_bytes(std::array::from_fn(|at| hash[16 + at])),
        }
    }

    /// Returns the root span, which stands for the request of a client. Only one node may make it, and only once.
    pub fn root(self, name: &'static str, timer: Timer) -> DerivedSpan {
        DerivedSpan(self.tracer(name).map(|tracer| {
            STARTING.set(Some(self));
            let span = tracer.build_with_context(builder(name, timer).with_kind(SpanKind::Server), &Context::new());
            STARTING.set(None);
            span
        }))
    }

    /// Returns a child of the root span.
    pub fn child(self, name: &'static str, timer: Timer) -> DerivedSpan {
        DerivedSpan(self.tracer(name).map(|tracer| {
            let parent = Context::new().with_remote_span_context(self.root_context());
            tracer.build_with_context(builder(name, timer), &parent)
        }))
    }

    fn root_context(self) -> SpanContext {
        SpanContext::new(self.trace, self.root, TraceFlags::SAMPLED, true, TraceState::NONE)
    }

    /// Returns the tracer of the current subscriber; `None` if it has none, or does not export this trace.
    fn tracer(self, name: &str) -> Option<SdkTracer> {
        tracing::dispatcher::get_default(|subscriber| {
            let TracerLayer { tracer, share } = subscriber.downcast_ref()?;
            let sampled = share.should_sample(None, self.trace, name, &SpanKind::Internal, &[], &[]);
            (sampled.decision == SamplingDecision::RecordAndSample).then(|| tracer.clone())
        })
    }
}

fn builder(name: &'static str, timer: Timer) -> SpanBuilder {
    SpanBuilder::from_name(name).with_start_time(timer.0)
}

/// The end of a step, with the value of the attribute `outcome`.
#[derive(Debug, Clone, Copy)]
pub enum Outcome {
    /// The step has succeeded.
    Done(&'static str),
    /// The step has failed, and its span has the status of an error.
    Failed(&'static str),
}

/// A span that ends when it is dropped. It is empty if its trace is not exported.
#[derive(Debug)]
pub struct DerivedSpan(Option<Span>);

impl DerivedSpan {
    /// Sets an attribute.
    pub fn set(&mut self, key: &'static str, value: &str) -> &mut Self {
        if let Some(span) = &mut self.0 {
            span.set_attribute(KeyValue::new(key, value.to_owned()));
        }
        self
    }

    /// Sets the attribute `outcome`, and for an error the status too.
    pub fn outcome(&mut self, outcome: Outcome) -> &mut Self {
        if let (Some(span), Outcome::Failed(error)) = (&mut self.0, outcome) {
            span.set_status(Status::error(error));
        }
        let (Outcome::Done(label) | Outcome::Failed(label)) = outcome;
        self.set("outcome", label)
    }

    /// Links the span to the root of another trace.
    pub fn link(&mut self, other: DerivedTrace) {
        if let Some(span) = &mut self.0 {
            span.add_link(other.root_context(), Vec::new());
        }
    }
}

/// Keeps the tracer in the subscriber, so that derived spans go where the spans of `tracing` go.
pub(super) struct TracerLayer {
    pub tracer: SdkTracer,
    /// Decides by the trace id alone, because no node learns the decision of another.
    pub share: Sampler,
}

impl<S: Subscriber> Layer<S> for TracerLayer {}

/// Generates random ids, except for the root span of a derived trace.
#[derive(Debug, Default)]
pub(super) struct Ids(RandomIdGenerator);

impl IdGenerator for Ids {
    fn new_trace_id(&self) -> TraceId {
        STARTING.get().map_or_else(|| self.0.new_trace_id(), |ids| ids.trace)
    }

    fn new_span_id(&self) -> SpanId {
        STARTING.get().map_or_else(|| self.0.new_span_id(), |ids| ids.root)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::Arc;
    use std::time::Duration;

    use opentelemetry_sdk::error::OTelSdkResult;
    use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanProcessor};
    use parking_lot::Mutex;
    use tracing_subscriber::layer::SubscriberExt;
    use tracing_subscriber::registry::Registry;

    use super::*;
    use crate::trace::Traces;
    use waystation_domain::digest;

    const TIMER: Timer = Timer(SystemTime::UNIX_EPOCH);

    #[derive(Debug, Clone, Default)]
    struct Ended(Arc<Mutex<Vec<SpanData>>>);

    impl SpanProcessor for Ended {
        fn on_start(&self, _: &mut Span, _: &Context) {}

        fn on_end(&self, span: SpanData) {
            self.0.lock().push(span);
        }

        fn force_flush(&self) -> OTelSdkResult {
            Ok(())
        }

        fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
            Ok(())
        }
    }

    /// Returns the spans that a node with this sample ratio exports for `work`.
    fn exported(ratio: f64, work: impl FnOnce()) -> Vec<SpanData> {
        let ended = Ended::default();
        let share = Sampler::TraceIdRatioBased(ratio);
        let provider = SdkTracerProvider::builder()
            .with_span_processor(ended.clone())
            .with_sampler(Sampler::ParentBased(Box::new(share.clone())));
        let traces = Traces::of(provider, share);
        tracing::subscriber::with_default(Registry::default().with(traces.layer()), work);
        std::mem::take(&mut *ended.0.lock())
    }

    fn trace(number: u8) -> DerivedTrace {
        DerivedTrace::of(digest(&[&[number]]))
    }

    #[test]
    fn spans_of_two_nodes_form_one_trace_without_a_context() {
        let root = exported(1.0, || drop(trace(1).root("store", TIMER))).remove(0);
        let child =
            exported(1.0, || trace(1).child("move", TIMER).outcome(Outcome::Failed("full")).link(trace(2))).remove(0);
        assert_eq!(root.parent_span_id, SpanId::INVALID);
        assert_eq!(root.start_time, SystemTime::UNIX_EPOCH);
        assert_eq!(child.span_context.trace_id(), root.span_context.trace_id());
        assert_eq!(child.parent_span_id, root.span_context.span_id());
        assert_ne!(child.span_context.span_id(), root.span_context.span_id());
        assert_eq!(child.status, Status::error("full"));
        assert_eq!(child.links[0].span_context.trace_id(), trace(2).trace);
    }

    #[test]
    fn nodes_with_one_ratio_export_the_same_traces() {
        let traces = |span: fn(DerivedTrace, &'static str, Timer) -> DerivedSpan| -> HashSet<_> {
            let spans = exported(0.25, || (0..200).for_each(|number| drop(span(trace(number), "step", TIMER))));
            spans.iter().map(|span| span.span_context.trace_id()).collect()
        };
        let roots = traces(DerivedTrace::root);
        assert!((25..75).contains(&roots.len()), "{}", roots.len());
        assert_eq!(traces(DerivedTrace::child), roots);
    }

    #[test]
    fn other_spans_keep_their_random_ids() {
        let spans = exported(1.0, || {
            drop(trace(1).root("store", TIMER));
            drop(tracing::info_span!("request"));
        });
        assert_ne!(spans[1].span_context.trace_id(), spans[0].span_context.trace_id());
    }
}
