//! Trace spans of a circuit while it is being opened: `circuit.open` at the node of its source, and below it
//! `circuit.accept` at each node or cluster that is asked for the target. Each ends when its node has the result.
//!
//! Spans contain no ids or addresses of peers. They are never entered, so log lines do not become their events.

use tracing::Span;
use tracing::field::Empty;

use waystation_observe::refusals::Refusal;
use waystation_observe::trace;

use super::refusal::Refused;
use super::stop::TargetHalf;

/// The span of a circuit that a peer of this node requests; none while tracing is off.
pub fn open() -> Span {
    if trace::enabled() {
        tracing::info_span!("circuit.open", otel.kind = "server", outcome = Empty, otel.status_code = Empty)
    } else {
        Span::none()
    }
}

/// The span of a circuit from another node or cluster, as a child of its `traceparent`.
pub fn accept(traceparent: &str) -> Span {
    if !trace::enabled() {
        return Span::none();
    }
    let span = tracing::info_span!("circuit.accept", otel.kind = "server", outcome = Empty, otel.status_code = Empty);
    trace::set_parent(&span, traceparent);
    span
}

/// Ends a span. Its outcome is a label of the metrics: where the target is, or the reason for the refusal.
pub fn end(span: Span, result: Result<&TargetHalf, &Refused>) {
    match result {
        Ok(half) => span.record("outcome", half.label()),
        Err((_, refusal)) => span.record("outcome", refusal.label()).record("otel.status_code", "error"),
    };
}
