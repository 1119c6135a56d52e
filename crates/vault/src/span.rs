//! Trace spans of a request: one at the node that received it from its agent, with a child at the vault's home. Each
//! lasts until its node has the answer. Spans contain no names, ids or addresses of clients.

use tracing::Span;

use waystation_observe::trace;

/// The span of a request from an agent; none while tracing is off.
pub fn request() -> Span {
    if trace::enabled() { tracing::info_span!("vault.request") } else { Span::none() }
}

/// The span of a request from another node, as a child of that node's `traceparent`.
pub fn delivery(traceparent: &str) -> Span {
    if !trace::enabled() {
        return Span::none();
    }
    let span = tracing::info_span!("vault.deliver");
    trace::set_parent(&span, traceparent);
    span
}
