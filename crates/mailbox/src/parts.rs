//! Creates the parts that handlers work with: those of clients' messages, of other nodes' requests, and of the offload.

use std::sync::Arc;

use super::acks::Acks;
use super::attachments::Attachments;
use super::context::Context;
use super::delivery::Delivery;
use super::local_store::LocalStore;
use super::nodes::Nodes;
use super::purges::Purges;
use super::refused_senders::RefusedSenders;
use super::senders::Senders;
use super::session::Registry;
use waystation_store::{Mailboxes, Records};

/// The parts, each of which uses only those above it. Clones share them.
#[derive(Clone)]
pub struct Parts {
    pub context: Arc<Context>,
    pub sessions: Arc<Registry>,
    pub store: Arc<LocalStore>,
    pub senders: Arc<Senders>,
    pub nodes: Arc<Nodes>,
    pub purges: Arc<Purges>,
    pub acks: Arc<Acks>,
    pub refused: Arc<RefusedSenders>,
    pub attachments: Arc<Attachments>,
    pub delivery: Arc<Delivery>,
}

impl Parts {
    pub fn new(context: Context, blobs: &Arc<dyn Mailboxes>, records: &Arc<dyn Records>) -> Self {
        let context = Arc::new(context);
        let sessions = Arc::new(Registry::new());
        let store = LocalStore::new(context.clone(), blobs.clone(), records.clone());
        let nodes = Nodes::new(context.clone(), sessions.clone(), store.clone());
        let purges = Purges::new(context.clone(), store.clone(), nodes.clone());
        let acks = Acks::new(context.clone(), store.clone(), nodes.clone(), purges.clone());
        let delivery = Delivery::new(
            context.clone(),
            sessions.clone(),
            store.clone(),
            nodes.clone(),
            purges.clone(),
            acks.clone(),
        );
        let senders = Senders::new(context.clone(), store.clone());
        let refused = RefusedSenders::new(context.clone(), store.clone(), senders.clone(), nodes.clone());
        let attachments = Attachments::new(context.clone(), store.clone(), nodes.clone(), purges.clone(), acks.clone());
        Self { context, sessions, store, senders, nodes, purges, acks, refused, attachments, delivery }
    }
}
