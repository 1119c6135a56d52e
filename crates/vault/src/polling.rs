//! Vaults that poll over HTTP. One node has the polling session of a vault, and its requests wait there. A load
//! balancer may send each poll to another node, which then fetches from that one. If the session moved instead, all
//! unanswered requests would come again, or fail.
//!
//! A poll that finds nothing waits for the session's count of changes to move, and then fetches again. Waiting and
//! fetching are separate steps so that no request is taken for a client that has left meanwhile.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_cluster::presence::Located;
use waystation_cluster::proto::{FetchRequests, FetchedRequests, PollingSession, frame::Body, reply};
use waystation_cluster::view::Member;
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::{NodeRun, RequestId, VaultId};
use waystation_domain::limits::{HEARTBEAT_TIMEOUT, MAX_ID_BYTES};
use waystation_domain::principal::{Liveness, Principal};
use waystation_platform::time;
use waystation_wire::dcp::frame;
use waystation_wire::dcp::registration::Verified;

use super::state::Session;
use super::vaults::Vaults;

/// Most requests that one response to a poll has.
const MAX_REQUESTS: usize = 100;

/// How long another node's poll waits here before it has to ask again, in case the reply is lost.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// How often a poll looks for requests at a node that offers no waiting.
const INTERVAL: Duration = Duration::from_millis(250);

/// How long other nodes may take to say which of them has the polling session, and that one to reply. This is longer
/// than a dead node is in the view, because requests come again if the session moves.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Most sessions that a stopping node hands over at a time.
const MAX_HANDOVERS: usize = 256;

/// The polling session of a vault.
struct Poller {
    /// The number of the session.
    number: u64,
    /// When it ends unless the vault polls again, by the monotonic clock.
    until: Millis,
    /// The number of the newest poll that has looked for requests; zero if none has. Earlier ones may have lost their
    /// clients, and fetch nothing.
    newest: u64,
    /// The last request of the last response.
    last_sent: Option<RequestId>,
}

/// A poll that this node serves.
pub struct Poll {
    vault: VaultId,
    /// The last request that the vault has seen, if it says so; empty if it has seen none.
    last_seen: Option<String>,
    /// Whether the vault says that it recognises repeats.
    deduplicates: bool,
    /// The node that has the vault's polling session; `None` if it is this one.
    node: Option<NodeRun>,
    /// Orders the vault's polls at that node.
    number: u64,
}

/// What a poll has found.
pub enum Fetched {
    /// The body of its response.
    Response(String),
    /// No request, as of this count for [`Polling::changed`].
    Nothing { changes: u64 },
}

impl Poll {
    /// The body of the response if no request has come.
    pub fn no_requests(&self) -> String {
        response(&[], self.last_seen.as_deref())
    }

    /// The frame that fetches for this poll, which has that `number` at the node with the session.
    fn fetch(&self, number: u64) -> FetchRequests {
        // An id that is too long stands for no request, like an empty one.
        let last_seen = self.last_seen.as_deref().map(|id| if id.len() > MAX_ID_BYTES { "" } else { id });
        FetchRequests {
            vault_id: self.vault.to_string(),
            poll: number,
            last_seen: last_seen.map(str::to_owned),
            deduplicates: self.deduplicates,
            ..FetchRequests::default()
        }
    }
}

/// The polling sessions of vaults at this node.
pub struct Polling {
    vaults: Arc<Vaults>,
    pollers: Mutex<HashMap<VaultId, Poller>>,
}

impl Polling {
    pub fn new(vaults: &Arc<Vaults>) -> Arc<Self> {
        Arc::new(Self { vaults: vaults.clone(), pollers: Mutex::default() })
    }

    /// The vault polls: extends its polling session, at whichever node that is, or opens one here.
    pub async fn begin(&self, verified: &Verified, epoch: Epoch, last_seen: Option<String>) -> Poll {
        let vault = verified.vault_id.clone();
        let number = self.vaults.context.next_number();
        let mut poll = Poll { vault, last_seen, deduplicates: verified.deduplicates, node: None, number };
        let gets_requests = self.gets_requests(&poll.vault, true);
        if gets_requests == Some(true) {
            return poll;
        }
        let node = self.polling_node(&poll.vault).await;
        if let Some(node) = &node
            && let Some(fetched) = self.ask(node, poll.fetch(0), TIMEOUT).await
        {
            (poll.node, poll.number) = (Some(node.clone()), fetched.poll);
            return poll;
        }
        if node.is_some() || gets_requests.is_none() {
            let key = Bytes::copy_from_slice(&verified.signing_key.0);
            self.open_polling(&poll.vault, key, epoch, HEARTBEAT_TIMEOUT).await;
        }
        poll
    }

    /// Looks for requests. If the session has been ended, the poll has a response at once: only the vault's next poll
    /// can open another session, because its proof is checked anew.
    pub async fn fetch(&self, poll: &Poll) -> Fetched {
        let last_seen = poll.last_seen.as_deref();
        if let Some(node) = &poll.node {
            return match self.ask(node, poll.fetch(poll.number), TIMEOUT).await {
                Some(fetched) if fetched.response.is_empty() => Fetched::Nothing { changes: fetched.changes },
                Some(fetched) => Fetched::Response(fetched.response),
                None => Fetched::Response(poll.no_requests()),
            };
        }
        match self.fetch_here(&poll.vault, poll.number, last_seen, poll.deduplicates) {
            (fetched, Some(changes)) if fetched.is_empty() => Fetched::Nothing { changes },
            (fetched, _) => Fetched::Response(response(&fetched, last_seen)),
        }
    }

    /// Returns when a poll that has `seen` this count of changes should look again.
    pub async fn changed(&self, poll: &Poll, seen: u64) {
        match &poll.node {
            None => changed_here(&self.vaults, poll.vault.as_str(), seen).await,
            Some(_) if seen == 0 => tokio::time::sleep(INTERVAL).await,
            Some(node) => {
                // If this fails, the next fetch finds out why.
                let wait = FetchRequests { await_change_of: seen, ..poll.fetch(poll.number) };
                self.ask(node, wait, MAX_WAIT + TIMEOUT).await;
            }
        }
    }

    /// Another node serves a poll of a vault whose polling session should be here, or hands such a session over.
    pub fn handle_frame(self: &Arc<Self>, from: &NodeRun, ask: u64, mut fetch: FetchRequests) {
        if let Some(session) = fetch.handed_over.take() {
            let this = self.clone();
            let from = from.clone();
            return self.vaults.context.spawn(async move {
                this.take_over(&fetch.vault_id.as_str().into(), session).await;
                let done = reply::Body::FetchedRequests(FetchedRequests::default());
                this.vaults.context.cluster.links.reply(&from, ask, done);
            });
        }
        if fetch.await_change_of == 0 {
            return self.vaults.context.cluster.links.reply(from, ask, self.handle_fetch(&fetch));
        }
        let (vaults, from) = (self.vaults.clone(), from.clone());
        self.vaults.context.spawn(async move {
            tokio::select! {
                () = changed_here(&vaults, &fetch.vault_id, fetch.await_change_of) => {}
                () = vaults.context.until_evicting() => {}
                () = tokio::time::sleep(MAX_WAIT) => {}
            }
            vaults.context.cluster.links.reply(&from, ask, reply::Body::FetchedRequests(FetchedRequests::default()));
        });
    }

    fn handle_fetch(&self, fetch: &FetchRequests) -> reply::Body {
        let vault = VaultId::from(fetch.vault_id.as_str());
        // A session from which nothing was fetched may move to the other node: no request comes again then.
        let is_used = self.pollers.lock().get(&vault).is_some_and(|poller| poller.newest > 0);
        if !is_used || self.vaults.context.evicts_vaults() || self.gets_requests(&vault, fetch.poll == 0) != Some(true)
        {
            return reply::Body::Failed("the vault does not poll at this node".to_owned());
        }
        if fetch.poll == 0 {
            let poll = self.vaults.context.next_number();
            return reply::Body::FetchedRequests(FetchedRequests { poll, ..FetchedRequests::default() });
        }
        let (fetched, changes) = self.fetch_here(&vault, fetch.poll, fetch.last_seen.as_deref(), fetch.deduplicates);
        let response = if fetched.is_empty() { String::new() } else { response(&fetched, None) };
        reply::Body::FetchedRequests(FetchedRequests { poll: fetch.poll, response, changes: changes.unwrap_or(0) })
    }

    /// Returns whether the vault's requests wait for its polling session here, or `None` if there is no such session. A
    /// new poll extends the session. Later fetches do not, because the poll's client may have gone.
    fn gets_requests(&self, vault: &VaultId, is_new_poll: bool) -> Option<bool> {
        let session = {
            let mut pollers = self.pollers.lock();
            let poller = pollers.get_mut(vault)?;
            if is_new_poll {
                poller.until = time::monotonic().plus(HEARTBEAT_TIMEOUT);
            }
            poller.number
        };
        // An operator, or a new key for the name, may have ended the session since the last poll. A vault that
        // returns from another region needs a newer one.
        self.vaults
            .with_known(vault.as_str(), |state, _| {
                (state.is_registered(session) && !state.is_suspended()).then(|| state.delivers_here())
            })
            .flatten()
    }

    /// Closes the sessions of vaults that have stopped polling.
    pub fn end_idle(&self) {
        let now = time::monotonic();
        let ended: Vec<_> = self.pollers.lock().extract_if(|_, poller| poller.until <= now).collect();
        for (vault, Poller { number, .. }) in ended {
            self.vaults
                .with_known(vault.as_str(), |state, context| state.handle_session_closed(number, false, context));
        }
    }

    /// This node is about to exit: has other nodes continue its sessions. Their requests follow them.
    pub async fn hand_over(&self) {
        let sessions: Vec<_> =
            self.pollers.lock().iter().map(|(vault, poller)| (vault.clone(), poller.until)).collect();
        stream::iter(sessions)
            .for_each_concurrent(MAX_HANDOVERS, |(vault, until)| self.hand_over_one(vault, until))
            .await;
    }

    async fn hand_over_one(&self, vault: VaultId, until: Millis) {
        if self.gets_requests(&vault, false) != Some(true) {
            return;
        }
        let view = self.vaults.context.cluster.nodes();
        let is_fit = |owner: &&Member| owner.run != self.vaults.context.cluster.me && !owner.info.draining;
        let successor =
            view.owners(Principal::vault(vault.as_str()).hash()).find(is_fit).map(|owner| owner.run.clone());
        let session = self.vaults.with_known(vault.as_str(), |state, context| {
            let session = state.sessions().find(|session| session.outbox.is_none())?;
            let lasts_ms = until.0.saturating_sub(context.monotonic.0);
            Some(PollingSession { key: session.key.clone(), epoch: session.epoch.0, lasts_ms })
        });
        if let Some((successor, session)) = successor.zip(session.flatten()) {
            let fetch = FetchRequests { vault_id: vault.to_string(), handed_over: Some(session), ..Default::default() };
            self.ask(&successor, fetch, TIMEOUT).await;
        }
    }

    /// Continues the session of a node that is about to exit, unless the vault has polled here meanwhile.
    async fn take_over(&self, vault: &VaultId, session: PollingSession) {
        if self.gets_requests(vault, false) != Some(true) {
            // The next epoch outranks that node's session, and none that the vault has opened since.
            let epoch = Epoch(session.epoch.saturating_add(1));
            let lasts = Duration::from_millis(session.lasts_ms).min(HEARTBEAT_TIMEOUT);
            // The key is copied, because a slice of it would keep the link's whole batch in memory.
            self.open_polling(vault, Bytes::copy_from_slice(&session.key), epoch, lasts).await;
        }
    }

    /// Opens the vault's polling session here, and fetches its requests from the other nodes.
    async fn open_polling(&self, vault: &VaultId, key: Bytes, epoch: Epoch, lasts: Duration) {
        let number = {
            let until = time::monotonic().plus(lasts);
            let new = || Poller { number: self.vaults.context.next_number(), until, newest: 0, last_sent: None };
            let mut pollers = self.pollers.lock();
            let poller = pollers.entry(vault.clone()).or_insert_with(new);
            poller.until = until;
            poller.number
        };
        self.vaults.open_session(vault, Session { number, epoch, key, outbox: None, deduplicates: false }).await;
    }

    /// The other node that has the vault's polling session. `None` as well if the vault has a socket, which gets its
    /// requests.
    async fn polling_node(&self, vault: &VaultId) -> Option<NodeRun> {
        if self.vaults.context.is_alone() {
            return None;
        }
        let principal = Principal::vault(vault.as_str());
        match tokio::time::timeout(TIMEOUT, self.vaults.context.cluster.presence.locate(&principal)).await {
            Ok(Located::At { run, liveness: Liveness::Polling, .. }) => Some(run),
            _ => None,
        }
    }

    /// Asks the node with the polling session. `None` if the session is not there, or the node does not reply.
    async fn ask(&self, node: &NodeRun, fetch: FetchRequests, timeout: Duration) -> Option<FetchedRequests> {
        match self.vaults.context.cluster.links.ask(node, Body::FetchRequests(fetch), timeout).await {
            Ok(reply::Body::FetchedRequests(fetched)) => Some(fetched),
            _ => None,
        }
    }

    /// Fetches requests from the polling session here, unless a newer poll does. Also returns the count of changes at
    /// that moment, if the session is still open.
    fn fetch_here(
        &self,
        vault: &VaultId,
        poll: u64,
        last_seen: Option<&str>,
        deduplicates: bool,
    ) -> (Vec<(RequestId, Utf8Bytes)>, Option<u64>) {
        let (order, is_lost) = {
            let mut pollers = self.pollers.lock();
            let Some(poller) = pollers.get_mut(vault) else { return (Vec::new(), None) };
            let order = poll.cmp(&poller.newest);
            poller.newest = poller.newest.max(poll);
            // The vault has not seen the last response, which was lost on its way.
            let sent = poller.last_sent.as_ref();
            (order, sent.is_some_and(|sent| last_seen.is_some_and(|seen| seen != sent.as_str())))
        };
        let found = self.vaults.with_known(vault.as_str(), |state, context| {
            if order.is_gt() {
                // This ends the waits that other nodes have begun for clients that are gone, so they cannot pile up.
                state.wake_polls();
            }
            let fetched = order.is_ge().then(|| state.handle_fetch(is_lost, deduplicates, MAX_REQUESTS, context));
            let is_open = state.sessions().any(|session| session.outbox.is_none());
            (fetched.unwrap_or_default(), is_open.then(|| *state.changes().borrow()))
        });
        let (fetched, changes) = found.unwrap_or_default();
        if let (Some((last, _)), Some(poller)) = (fetched.last(), self.pollers.lock().get_mut(vault)) {
            poller.last_sent = Some(last.clone());
        }
        (fetched, changes)
    }
}

/// Returns once the vault's count of changes at this node is no longer `seen`, or its state is gone.
async fn changed_here(vaults: &Arc<Vaults>, vault: &str, seen: u64) {
    if let Some(mut changes) = vaults.with_known(vault, |state, _| state.changes()) {
        let _ = changes.wait_for(|count| *count != seen).await;
    }
}

/// The body of a response: the envelopes of the requests, and the id of the last one.
fn response(fetched: &[(RequestId, Utf8Bytes)], last_seen: Option<&str>) -> String {
    let envelopes: Vec<&str> = fetched.iter().map(|(_, text)| frame::payload_of(text)).collect();
    let last = fetched.last().map_or(last_seen.unwrap_or_default(), |(request, _)| request.as_str());
    let mut body = format!(r#"{{"messages":[{}],"last_message_id":"#, envelopes.join(","));
    frame::push_string(&mut body, last);
    body.push('}');
    body
}

#[cfg(test)]
mod tests;
