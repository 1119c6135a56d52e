//! Binds a mailbox to its key before the first blob for that key is stored, so that nobody else can take the blob
//! while the recipient has never connected.
//!
//! Only the sender knows whether an id is meant as a key, because clients that do not sign have ids of the same form.
//! The binding needs no signature: it gives the id to the only key that could ever prove it.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use hex::FromHex;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::access::{AccessControl, OWNER_TIMEOUT};
use super::context::Context;
use super::refusal::BlobRefusal;
use waystation_cluster::claims::{ClaimError, Proof};
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::principal::{Kind, Principal};
use waystation_runtime::hash::{HashMap, HashSet};
use waystation_store::Records;
use waystation_wire::vauchi::handshake::is_id;

/// The most mailboxes that are remembered as bound, which take about 4 MiB. A forgotten one costs a read of the store.
const MAX_REMEMBERED: usize = 200_000;

/// Ends when a mailbox is bound, or with the reason why its blobs must be refused.
pub type Binding = Shared<BoxFuture<'static, Result<(), BlobRefusal>>>;

/// The keys to which this node's clients write.
pub struct Recipients {
    context: Arc<Context>,
    access: Arc<AccessControl>,
    records: Arc<dyn Records>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The first half of the key of each mailbox that is known to be bound.
    bound: HashSet<[u8; 16]>,
    /// A blob waits for each of these, so the limits on unfinished requests apply.
    pending: HashMap<MailboxKey, Binding>,
}

impl Recipients {
    pub fn new(context: Arc<Context>, access: Arc<AccessControl>, records: Arc<dyn Records>) -> Arc<Self> {
        Arc::new(Self { context, access, records, state: Mutex::default() })
    }

    /// Fails if nobody could get a blob for `id`. No handshake can open a mailbox whose name is not an id.
    pub fn check(&self, id: &str) -> Result<(), BlobRefusal> {
        if !is_id(id) {
            return Err(BlobRefusal::Name);
        }
        if self.is_gone(id) { Err(BlobRefusal::RecipientGone) } else { Ok(()) }
    }

    /// Whether `id` is a key that is blocked without an end. A routing token is never gone, because the operator can
    /// give it to a new key, along with its mail.
    fn is_gone(&self, id: &str) -> bool {
        let blocks = self.context.cluster.blocklist();
        !blocks.is_empty() && <[u8; 32]>::from_hex(id).is_ok_and(|key| blocks.has_key_for_good(&key))
    }

    /// Whether this node remembers that a mailbox is bound.
    pub fn is_known_as_bound(&self, mailbox: MailboxKey) -> bool {
        self.state.lock().bound.contains(&half_of(mailbox))
    }

    /// Whether this node's store has bound the mailbox of a key.
    pub async fn is_bound(&self, key: [u8; 32], mailbox: MailboxKey) -> Result<bool, BlobRefusal> {
        if self.is_known_as_bound(mailbox) {
            return Ok(true);
        }
        let owner = self.context.cluster.claims.key_here(&Principal::mailbox_client(&hex::encode(key))).await;
        let is_bound = owner.map_err(|error| self.context.record_refused("recipient", &error))?.is_some();
        if is_bound {
            self.state.lock().remember(mailbox);
        }
        Ok(is_bound)
    }

    /// Binds the mailbox of a key. The work goes on in the background, and all blobs for that key share it.
    pub fn bind(self: &Arc<Self>, key: [u8; 32], mailbox: MailboxKey) -> Binding {
        let mut state = self.state.lock();
        if let Some(binding) = state.pending.get(&mailbox) {
            return binding.clone();
        }
        let this = self.clone();
        let (done, result) = oneshot::channel();
        let binding = result.map(|result| result.unwrap_or(Err(BlobRefusal::Draining))).boxed().shared();
        state.pending.insert(mailbox, binding.clone());
        drop(state);
        self.context.until_stopped(async move {
            let result = this.bind_now(key).await;
            this.state.lock().end(mailbox, result.is_ok());
            // Nobody listens if the sender has been refused for another reason.
            let _ = done.send(result);
        });
        binding
    }

    async fn bind_now(&self, key: [u8; 32]) -> Result<(), BlobRefusal> {
        let (claims, id) = (&self.context.cluster.claims, hex::encode(key));
        let name = Principal::mailbox_client(&id);
        let is_claimed = async |name: &Principal| {
            self.access.is_claimed(name, OWNER_TIMEOUT).await.ok_or(BlobRefusal::AccessUnknown)
        };
        // An id takes precedence over a routing token, so binding it would let any sender lock the token's owner out.
        if is_claimed(&Principal::mailbox_token(&id)).await? {
            return if is_claimed(&name).await? { Ok(()) } else { Err(BlobRefusal::NotAKey) };
        }
        match claims.claim(&name, &Proof::of_own_name(Bytes::copy_from_slice(&key)), true).await {
            Ok(_) => Ok(()),
            Err(ClaimError::KeyMismatch) => Err(BlobRefusal::NotAKey),
            Err(_) if !self.records.admits(id.len(), true) => Err(BlobRefusal::DiskFull),
            Err(_) => Err(BlobRefusal::AccessUnknown),
        }
    }

    /// Forgets a mailbox whose name an operator has freed, so that its next blob binds it again.
    pub fn owner_changed(&self, name: &Principal, key: &Bytes) {
        if name.kind == Kind::Mailbox && key.is_empty() {
            self.state.lock().bound.remove(&half_of(MailboxKey::blobs(&name.name)));
        }
    }
}

impl State {
    fn end(&mut self, mailbox: MailboxKey, is_bound: bool) {
        self.pending.remove(&mailbox);
        if is_bound {
            self.remember(mailbox);
        }
    }

    fn remember(&mut self, mailbox: MailboxKey) {
        if self.bound.len() >= MAX_REMEMBERED {
            self.bound.clear();
        }
        self.bound.insert(half_of(mailbox));
    }
}

fn half_of(mailbox: MailboxKey) -> [u8; 16] {
    std::array::from_fn(|at| mailbox.0[at])
}
