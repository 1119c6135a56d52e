//! The dependencies that presence, key bindings, replicated records and copies have in common.

use std::sync::Arc;

use tokio::sync::watch;

use super::copy_queues::CopyQueues;
use super::index::Index;
use super::links::Links;
use super::pauses::Pauses;
use super::view::View;
use waystation_observe::metrics::Metrics;
use waystation_platform::time;

/// The shared parts of a cluster.
pub(super) struct Context {
    pub view: watch::Receiver<Arc<View>>,
    pub links: Links,
    pub pauses: Arc<Pauses>,
    pub index: Index,
    pub copy_queues: Arc<CopyQueues>,
    pub metrics: Arc<Metrics>,
}

impl Context {
    /// Builds the pause detector and an empty index. The caller runs their tasks.
    pub fn new(view: watch::Receiver<Arc<View>>, links: Links, metrics: Arc<Metrics>) -> Arc<Self> {
        let pauses = Arc::new(Pauses::new(view.borrow().clone(), time::monotonic(), metrics.cluster.pauses.clone()));
        let index = Index::new(view.clone(), links.clone(), pauses.clone(), metrics.clone());
        Arc::new(Self { view, links, pauses, index, copy_queues: Arc::default(), metrics })
    }

    /// The current view of the live nodes.
    pub fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }
}
