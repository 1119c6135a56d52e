//! Counts and holds back the frames that a node gets from other regions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use waystation::cluster::federation_api::{Caller, ClusterName, FederationHandler};
use waystation::cluster::proto::frame::Body;
use waystation::domain::ids::StoreId;
use waystation::runtime::slot::Slot;

use super::TestNode;

type Delivery = Box<dyn FnOnce() + Send>;

/// Stands in front of a service, and holds selected frames back until it is opened.
pub struct Gate {
    service: Arc<dyn FederationHandler>,
    selects: fn(&mut Body) -> bool,
    selected: AtomicUsize,
    /// The frames that are held back, or `None` once the gate is open.
    held: Mutex<Option<Vec<Delivery>>>,
}

impl Gate {
    /// Installs a closed gate in front of the mailbox service. `selects` decides which frames are counted and held
    /// back, and may also modify any frame.
    pub fn install(node: &TestNode, selects: fn(&mut Body) -> bool) -> Arc<Self> {
        Self::in_front_of(&node.node().cluster.federation.mailbox, selects)
    }

    /// Installs an open gate in front of the vault service, which only counts the selected frames.
    pub fn watch_vaults(node: &TestNode, selects: fn(&mut Body) -> bool) -> Arc<Self> {
        let gate = Self::in_front_of(&node.node().cluster.federation.vault, selects);
        gate.open();
        gate
    }

    fn in_front_of(slot: &Slot<dyn FederationHandler>, selects: fn(&mut Body) -> bool) -> Arc<Self> {
        let held = Mutex::new(Some(Vec::new()));
        let gate = Arc::new(Self { service: slot.get().unwrap(), selects, selected: AtomicUsize::new(0), held });
        slot.replace(gate.clone());
        gate
    }

    /// The number of frames that were selected so far.
    pub fn count(&self) -> usize {
        self.selected.load(Ordering::Relaxed)
    }

    /// Passes on the frames that were held back, and all that follow.
    pub fn open(&self) {
        self.held.lock().take().into_iter().flatten().for_each(|deliver| deliver());
    }

    fn pass(&self, mut body: Body, deliver: impl FnOnce(Body) + Send + 'static) {
        let is_selected = (self.selects)(&mut body);
        self.selected.fetch_add(is_selected.into(), Ordering::Relaxed);
        match self.held.lock().as_mut().filter(|_| is_selected) {
            Some(held) => held.push(Box::new(move || deliver(body))),
            None => deliver(body),
        }
    }
}

impl FederationHandler for Gate {
    fn caller_frame(&self, caller: Caller, ask: u64, store: Option<StoreId>, body: Body) {
        let service = self.service.clone();
        self.pass(body, move |body| service.caller_frame(caller, ask, store, body));
    }

    fn caller_gone(&self, caller: Caller) {
        self.service.caller_gone(caller);
    }

    fn cluster_frame(&self, cluster: &ClusterName, about: Option<StoreId>, body: Body) {
        let (service, cluster) = (self.service.clone(), cluster.clone());
        self.pass(body, move |body| service.cluster_frame(&cluster, about, body));
    }

    fn cluster_up(&self, cluster: &ClusterName) {
        self.service.cluster_up(cluster);
    }

    fn cluster_down(&self, cluster: &ClusterName) {
        self.service.cluster_down(cluster);
    }

    fn cluster_removed(&self, cluster: &ClusterName) {
        self.service.cluster_removed(cluster);
    }
}
