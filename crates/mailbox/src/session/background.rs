//! Tracks the requests of a connection that continue in the background, outside its pipeline, so that a later request
//! can wait for them. Acknowledgments that must reach a federated cluster run this way.

use tokio::sync::watch;

/// The background requests that have started since the last [`Background::barrier`]. Each holds a receiver of the
/// channel, so the channel is closed when all have ended.
#[derive(Default)]
pub struct Background(Option<watch::Sender<()>>);

impl Background {
    /// Returns a guard that a request holds until it has ended.
    pub fn enter(&mut self) -> impl Send + use<> {
        self.0.get_or_insert_with(|| watch::Sender::new(())).subscribe()
    }

    pub fn is_idle(&self) -> bool {
        self.0.as_ref().is_none_or(watch::Sender::is_closed)
    }

    /// Returns a future that waits for the requests started so far, but not for later ones. Returns `None` if all have
    /// ended.
    pub fn barrier(&mut self) -> Option<impl Future<Output = ()> + Send + use<>> {
        let running = self.0.take().filter(|running| !running.is_closed())?;
        Some(async move { running.closed().await })
    }
}
