//! What a client reports while it works.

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

    /// Reports an obstacle that the client is trying to get past. The text is safe for a terminal or a log.
    fn warn(&self, text: &str);
}

/// A function hears only the warnings.
impl<F: Fn(&str) + Send + Sync> Observer for F {
    fn warn(&self, text: &str) {
        self(text);
    }
}
