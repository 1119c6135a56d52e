//! Holds a large answer back at the vault's node until the agent's node has the memory for it.
//!
//! A link between nodes cannot wait for one slow agent, so the sender reserves the memory beforehand. A node with
//! memory to spare grants some *credit* in its reply, which lets the next answers skip the reservation.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{MaybeDone, maybe_done};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::frames;
use super::vaults::Vaults;
use waystation_cluster::proto::{Done, ReserveMemory, frame::Body, reply};
use waystation_domain::ids::{NodeRun, RequestId, VaultId};
use waystation_runtime::budget::{Acquire, Budget, Direction, SMALL_BYTES};
use waystation_wire::dcp::envelope::RecordId;

/// How long the agent's node waits for memory before it replies "not yet". Without a reply it would count as silent.
const MEMORY_WAIT: Duration = Duration::from_millis(500);

/// The sender's timeout for a reply. The agent's node keeps a reservation, or its place in the queue, for as long.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Both sides of the flow control: the credit of this node as a sender, and its reservations as a receiver.
pub struct FlowControl {
    vaults: Arc<Vaults>,
    budget: Budget,
    /// The bytes that this node may send to each other node without a reservation.
    credits: Mutex<HashMap<NodeRun, usize>>,
    /// The memory that is reserved or awaited for each answer, and when the sender last asked for it.
    reservations: Mutex<HashMap<RecordId, (MaybeDone<Acquire>, Instant)>>,
}

impl FlowControl {
    pub fn new(vaults: &Arc<Vaults>, budget: Budget) -> Arc<Self> {
        Arc::new(Self { vaults: vaults.clone(), budget, credits: Mutex::default(), reservations: Mutex::default() })
    }

    /// Returns whether an answer may be handled at once. Otherwise the caller must [wait](Self::reserve).
    pub fn try_pass(&self, vault: &VaultId, request: &RequestId, bytes: usize) -> bool {
        bytes <= SMALL_BYTES
            || self.destination(vault, request).is_none_or(|(node, _)| {
                let mut credits = self.credits.lock();
                credits.get_mut(&node).filter(|credit| **credit >= bytes).map(|credit| *credit -= bytes).is_some()
            })
    }

    /// Waits until the agent's node has reserved the memory. Gives up if that node does not reply, or if the request
    /// ends.
    pub async fn reserve(&self, vault: &VaultId, request: &RequestId, bytes: usize) {
        while let Some((node, id)) = self.destination(vault, request) {
            let wanted =
                ReserveMemory { record_id: frames::id_bits(id), vault_id: vault.to_string(), bytes: bytes as u64 };
            let reply = self.vaults.context.cluster.links.ask(&node, Body::ReserveMemory(wanted), TIMEOUT).await;
            let Ok(reply::Body::Done(done)) = reply else { return };
            self.credits.lock().insert(node, done.count as usize);
            if done.yes {
                return;
            }
        }
    }

    /// Returns the agent's node and the request's record, if that is another live node.
    fn destination(&self, vault: &VaultId, request: &RequestId) -> Option<(NodeRun, RecordId)> {
        let (node, id) = self.vaults.with_known(vault.as_str(), |state, _| state.remote_origin(request))??;
        let view = self.vaults.context.cluster.nodes();
        view.others().any(|member| member.run == node).then_some((node, id))
    }

    /// Queues for the memory that another node asks for, and replies. Each vault has its own account in the budget, so
    /// that vaults get fair shares.
    pub fn handle_reserve(self: &Arc<Self>, from: NodeRun, ask: u64, wanted: &ReserveMemory) {
        let Some(id) = frames::id_from(wanted.record_id.as_ref()) else { return };
        let new =
            || maybe_done(self.budget.account(&wanted.vault_id).acquire(Direction::Outgoing, wanted.bytes as usize));
        let mut permit = self.reservations.lock().remove(&id).map_or_else(new, |(permit, _)| permit);
        let this = self.clone();
        self.vaults.context.spawn(async move {
            let yes = tokio::time::timeout(MEMORY_WAIT, &mut permit).await.is_ok();
            this.reservations.lock().insert(id, (permit, Instant::now()));
            let cluster = &this.vaults.context.cluster;
            // The spare memory is divided, because all other nodes may use their credit at the same time.
            let credit = this.budget.spare(Direction::Outgoing) / 4 / cluster.nodes().members.len().max(1);
            cluster.links.reply(&from, ask, reply::Body::Done(Done { yes, count: credit as u64 }));
        });
    }

    /// Ends the reservation for an answer that has arrived. From now on the agent's outbox accounts for the memory.
    pub fn release(&self, id: RecordId, bytes: usize) {
        if bytes > SMALL_BYTES {
            self.reservations.lock().remove(&id);
        }
    }

    /// Drops all credit, because the other nodes' spare memory changes, and the reservations whose answers have not
    /// arrived in time.
    pub fn expire(&self) {
        self.credits.lock().clear();
        self.reservations.lock().retain(|_, (_, asked)| asked.elapsed() < TIMEOUT);
    }
}
