//! Trace spans of a request: one at the node that received it from its agent, with a child at the vault's home. Each
//! lasts until its node has the answer. Spans contain no names, ids or addresses of clients.

use tracing::Span;
use tracing::field::Empty;

use super::refusal::Refusal;
use waystation_observe::trace;

/// The span of a request from an agent; none while tracing is off.
pub fn request() -> Span {
    if !trace::enabled() {
        return Span::none();
    }
    tracing::info_span!("vault.request", otel.kind = "server", outcome = Empty, otel.status_code = Empty)
}

/// The span of a request from another node, as a child of that node's `traceparent`.
pub fn delivery(traceparent: &str) -> Span {
    if !trace::enabled() {
        return Span::none();
    }
    let span = tracing::info_span!("vault.deliver", otel.kind = "server", outcome = Empty, otel.status_code = Empty);
    trace::set_parent(&span, traceparent);
    span
}

/// Records how a request has ended: with a label, or with the code that its agent is told.
pub fn end(span: &Span, result: Result<&'static str, &Refusal>) {
    match result {
        Ok(label) => span.record("outcome", label),
        Err(refusal) => span.record("outcome", refusal.code()).record("otel.status_code", "error"),
    };
}
