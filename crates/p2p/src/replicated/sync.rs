//! Sends entries to other nodes, and fetches theirs.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use waystation_cluster::FrameHandler;
use waystation_cluster::proto::frame::Body;
use waystation_cluster::view::View;
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::NodeRun;
use waystation_observe::refusals::Refusal;
use waystation_observe::work::Work;
use waystation_platform::time;

use super::ReplicatedTable;
use super::clock_skew::{self, Rejection, max_stamp};
use super::codec::{Replicated, TableFrame};
use super::owners::{Owners, Share};
use super::writer::WriteFailed;

/// Entries per page. A page of the largest entries takes half of the maximum frame size.
pub(super) const PAGE_LENGTH: usize = 256;

/// Pause between two pages, which keeps the link free for other traffic.
pub(super) const PAGE_INTERVAL: Duration = Duration::from_millis(10);

/// Time-out for another node to answer with a page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of failed requests in a row to one node, and the pause after each.
const MAX_FAILURES: usize = 10;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The fetches of this node's share.
#[derive(Default)]
pub(super) struct Fetching {
    /// The owners for which every other node has been asked, or is being asked.
    owners: Owners,
    /// Nodes whose entries are being fetched, and whether to begin anew afterwards.
    nodes: HashMap<NodeRun, bool>,
}

impl<E: Replicated> ReplicatedTable<E> {
    /// Makes an entry of this node durable, then sends it to the nodes that must have it. A node that misses it gets it
    /// later: by a resend if its link was full, else by the fetch over its next link.
    ///
    /// # Errors
    /// When the store fails. The other nodes get the entry all the same, because this one uses it already.
    pub async fn replicate(&self, entry: &E) -> Result<(), WriteFailed> {
        let written = self.inner.writer.write(entry.key()).await;
        self.inner.context.metrics.work.record(Work::Registrations, &written);
        let cluster = &self.inner.context.cluster;
        let view = cluster.nodes();
        let mut share = Share { owners: E::owners(&view), ..Share::ALL };
        for other in view.others() {
            share.node = other.hash;
            if entry.is_in(&share) && cluster.links.send(&other.run, E::put(vec![entry.encode()])).is_err() {
                self.resend_later(&other.run, entry.stamp());
            }
        }
        written
    }

    /// The share of a live node, which may be this one.
    pub(super) fn share_of(&self, node: &NodeRun) -> Option<Share> {
        let view = self.inner.context.cluster.nodes();
        let member = view.members.get(&node.node).filter(|member| member.run == *node)?;
        Some(Share { owners: E::owners(&view), node: member.hash })
    }

    /// Stores entries that another node has sent.
    pub fn store(&self, from: &NodeRun, entries: Vec<E::Encoded>) {
        let now = time::now();
        let entries: Vec<_> = entries.into_iter().filter_map(|entry| self.accept(from, entry, now)).collect();
        // In a table that is not divided, the node that accepted an entry has checked the memory of all.
        let is_divided = self.inner.fetching.lock().owners.is_divided();
        let mut new = Vec::new();
        {
            let mut table = self.lock();
            for entry in entries {
                let key = entry.key();
                table.remove_beyond(&key, max_stamp(now));
                if is_divided && table.size().1 >= self.inner.max_bytes && table.get(&key).is_none() {
                    self.inner.context.metrics.drop_one(E::NAME, "full");
                } else if table.insert(entry) {
                    new.push(key);
                }
            }
        }
        if !new.is_empty() {
            self.inner.writer.enqueue(new);
        }
    }

    /// Decodes an entry and checks it against this node's clock. An entry from the future would win over all later
    /// ones.
    fn accept(&self, from: &NodeRun, entry: E::Encoded, now: Millis) -> Option<E> {
        let entry = E::decode(entry)
            .ok_or(Rejection::Malformed)
            .and_then(|entry| clock_skew::check(entry.stamp(), entry.expires(), E::MAX_LIFETIME, now).map(|()| entry));
        let rejection = match entry {
            Ok(entry) => return Some(entry),
            Err(rejection) => rejection,
        };
        self.inner.context.metrics.drop_one(E::NAME, rejection.label());
        // An entry that has just expired is no fault: each node removes expired entries in its own time.
        if rejection != Rejection::Expired
            && let Some(left_out) = self.inner.rejections.lock().pass(rejection.label(), Instant::now())
        {
            tracing::warn!(%from, left_out, "rejected an entry from another node ({}): {rejection}", E::NAME);
        }
        None
    }

    /// Starts to fetch this node's share from all others, and has them fetch theirs: an entry that this node accepted
    /// under former owners may be younger than their last fetch.
    pub(super) fn exchange_shares(&self) {
        let cluster = &self.inner.context.cluster;
        let view = cluster.nodes();
        let has_entries = self.lock().size().0 > 0;
        let mut fetching = self.inner.fetching.lock();
        fetching.owners = E::owners(&view);
        E::TOPIC.into_iter().for_each(|topic| cluster.index.set_unready(topic));
        for other in view.others() {
            self.fetch(&mut fetching, &other.run);
            if has_entries {
                // The link counts the frames that it refuses, so the error needs no handling.
                let _ = cluster.links.send(&other.run, E::invitation());
            }
        }
        self.settle(&fetching);
    }

    /// Tells the index if this node has its share for the present owners.
    fn settle(&self, fetching: &Fetching) {
        let cluster = &self.inner.context.cluster;
        let view = cluster.nodes();
        if let Some(topic) = E::TOPIC
            && fetching.nodes.is_empty()
            && fetching.owners == E::owners(&view)
        {
            cluster.index.set_ready(topic, &view);
        }
    }

    /// Starts to fetch this node's share from another node. If a fetch from it is running, another follows it.
    fn fetch(&self, fetching: &mut Fetching, from: &NodeRun) {
        let is_running = *fetching.nodes.entry(from.clone()).and_modify(|again| *again = true).or_insert(false);
        if is_running {
            return;
        }
        let this = self.clone();
        let from = from.clone();
        self.inner.context.spawn(async move {
            loop {
                this.fetch_all(&from).await;
                if !this.begins_anew(&from) {
                    return;
                }
            }
        });
    }

    /// Ends a fetch. Returns whether it is to begin anew: meanwhile the node may have become able to answer, or the share
    /// another.
    pub(crate) fn begins_anew(&self, from: &NodeRun) -> bool {
        let mut fetching = self.inner.fetching.lock();
        let again = fetching.nodes.remove(from).unwrap_or_default();
        if again {
            fetching.nodes.insert(from.clone(), false);
        }
        self.settle(&fetching);
        again
    }

    /// Whether a fetch from this node is running.
    #[cfg(test)]
    pub fn is_fetching(&self, from: &NodeRun) -> bool {
        self.inner.fetching.lock().nodes.contains_key(from)
    }

    /// Fetches this node's share from another node, unless that fails too often. Other nodes have the same entries.
    async fn fetch_all(&self, from: &NodeRun) {
        let cluster = &self.inner.context.cluster;
        let share = self.share_of(&cluster.me).unwrap_or(Share::ALL);
        let mut after = Epoch::default();
        let mut failures = 0;
        while failures < MAX_FAILURES && cluster.nodes().is_live(from) {
            let reply = cluster.links.ask(from, E::pull(after, &share), PAGE_TIMEOUT).await;
            let Some(page) = reply.ok().and_then(E::decode_page) else {
                failures += 1;
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            let Some(last) = page.last().map(E::encoded_stamp).filter(|last| *last > after) else { return };
            (after, failures) = (last, 0);
            self.store(from, page);
            tokio::time::sleep(PAGE_INTERVAL).await;
        }
    }
}

impl<E: Replicated> FrameHandler for ReplicatedTable<E> {
    fn frame(&self, from: &NodeRun, ask: u64, body: Body) {
        match E::decode_frame(body) {
            Some(frame) if frame.is_invitation() => self.fetch(&mut self.inner.fetching.lock(), from),
            Some(TableFrame::Put(entries)) => self.store(from, entries),
            Some(TableFrame::Pull(after, share)) => {
                let page = self.lock().page(after, PAGE_LENGTH, |entry| entry.is_in(&share));
                let page = E::page(page.iter().map(|entry| entry.encode()).collect());
                self.inner.context.cluster.links.reply(from, ask, page);
            }
            None => {}
        }
    }

    fn link_up(&self, node: &NodeRun) {
        self.fetch(&mut self.inner.fetching.lock(), node);
    }

    fn view_changed(&self, before: &View, now: &View) {
        let Some(topic) = E::TOPIC else { return };
        let mut fetching = self.inner.fetching.lock();
        if fetching.owners != E::owners(now) {
            drop(fetching);
            return self.exchange_shares();
        }
        // A node that joins brings entries, also if it owns none.
        for joined in now.others().filter(|member| !before.is_live(&member.run)) {
            self.inner.context.cluster.index.set_unready(topic);
            self.fetch(&mut fetching, &joined.run);
        }
        self.settle(&fetching);
    }
}
