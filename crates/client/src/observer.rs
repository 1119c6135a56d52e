//! What a client reports while it works, to the application and through `tracing`.

use std::sync::Arc;

/// Hears how sending and receiving are going. Its methods are called on the client's tasks, and must not block.
pub trait Observer: Send + Sync {
    /// Reports that `done` of `total` bytes of a message or file have been transferred. A stream has no total.
    fn progress(&self, done: u64, total: Option<u64>) {
        let _ = (done, total);
    }

    /// Reports that one of the client's connections has opened, to the node with this URL.
    fn connected(&self, url: &str) {
        let _ = url;
    }

    /// Reports that a connection has broken while it was needed, as that of an inbox always is. [`Observer::connected`]
    /// follows when the client is back. A connection that the client closes by itself is not reported.
    fn disconnected(&self, url: &str) {
        let _ = url;
    }

    /// Reports an obstacle that the client is trying to get past. The text is safe for a terminal or a log.
    fn warn(&self, text: &str);
}

/// A function hears only the warnings.
impl<F: Fn(&str) + Send + Sync> Observer for F {
    fn warn(&self, text: &str) {
        self(text);
    }
}

/// Makes an event of `tracing` of each report, and passes the report on to the application's observer.
pub(super) struct Traced(pub(super) Arc<dyn Observer>);

impl Observer for Traced {
    fn progress(&self, done: u64, total: Option<u64>) {
        self.0.progress(done, total);
    }

    fn connected(&self, url: &str) {
        tracing::info!(url, "connected to the relay");
        self.0.connected(url);
    }

    fn disconnected(&self, url: &str) {
        tracing::info!(url, "disconnected from the relay");
        self.0.disconnected(url);
    }

    fn warn(&self, text: &str) {
        tracing::warn!("{text}");
        self.0.warn(text);
    }
}
