//! Handles the frames of other nodes about presence, the index, claims and replicated records.

use futures::TryFutureExt;

use crate::proto::{CompareRows, Done, Outranked, frame::Body, reply};
use waystation_domain::clock::Epoch;
use waystation_domain::ids::NodeRun;
use waystation_domain::principal::Principal;
use waystation_store::{RecordKind, StoreError};

use super::links::{FrameHandler, pending_requests};
use super::{Cluster, convert};

impl Cluster {
    /// Notifies `run`, which may be this node, that another node has a newer session of its vault.
    fn notify_outranked(&self, run: &NodeRun, principal: &Principal) {
        let body = Body::Outranked(Outranked { principal: Some(convert::principal(principal)) });
        if *run != self.me {
            // If the link is full or down, the node learns this when it announces the vault again.
            return self.links.send(run, body).unwrap_or_default();
        }
        if let Some(vaults) = self.services.vault.get() {
            vaults.frame(run, 0, body);
        }
    }

    /// Compares a page of another node's key bindings, replicated records or purges with this store.
    async fn answer_compare(self, from: NodeRun, page: CompareRows) -> Result<reply::Body, StoreError> {
        let prefix = match RecordKind::of(&page.after) {
            Some(RecordKind::Purge) if !self.rows.purges.is_filled() => return Ok(pending_requests::busy()),
            Some(kind @ (RecordKind::Binding | RecordKind::Replicated | RecordKind::Purge)) => kind.prefix(),
            _ => return Ok(reply::Body::Failed("it does not compare these rows".to_owned())),
        };
        if page.after == RecordKind::Binding.prefix() {
            self.claims.add_follower(&from);
        }
        // Only a node with a store of its own fetches records.
        let (store, is_record) = ((&from.node).into(), prefix == RecordKind::Replicated.prefix());
        let keeps = |key: &[u8]| !is_record || self.records.is_kept_by(key, &store);
        self.rows.answer(prefix.as_bytes(), &page, keeps).await.map(reply::Body::RowsCompared)
    }

    /// Handles a request in a task of its own, so that it does not delay the stream it came from, and sends the reply.
    fn spawn_reply(&self, from: &NodeRun, ask: u64, work: impl Future<Output = reply::Body> + Send + 'static) {
        let (links, to) = (self.links.clone(), from.clone());
        self.spawn(from, ask, async move { links.reply(&to, ask, work.await) });
    }

    /// Like [`Cluster::spawn_reply`], for a request that a client may be waiting for, and that therefore must not wait
    /// for a stalled database.
    fn spawn_for_client(&self, from: &NodeRun, ask: u64, work: impl Future<Output = reply::Body> + Send + 'static) {
        let (this, to) = (self.clone(), from.clone());
        self.spawn(from, ask, async move {
            this.reply_unless_stalled(work, |answer| this.links.reply(&to, ask, answer)).await;
        });
    }

    fn spawn(&self, from: &NodeRun, ask: u64, task: impl Future<Output = ()> + Send + 'static) {
        match self.permits.clone().try_acquire_owned() {
            Ok(permit) => self.supervisor.spawn_quiet(async move {
                task.await;
                drop(permit);
            }),
            Err(_) => {
                self.metrics.drop_one("dispatch", "busy");
                self.links.reply(from, ask, pending_requests::busy());
            }
        }
    }

    /// Like [`Cluster::spawn_reply`], for work that fails if the store does.
    fn spawn_result(
        &self,
        from: &NodeRun,
        ask: u64,
        work: impl Future<Output = Result<reply::Body, StoreError>> + Send + 'static,
    ) {
        self.spawn_reply(from, ask, work.unwrap_or_else(failed));
    }
}

impl FrameHandler for Cluster {
    fn frame(&self, from: &NodeRun, ask: u64, body: Body) {
        let Self { presence, claims, records, links, .. } = self;
        match body {
            Body::Announce(announce) => {
                if let Some(principal) = convert::principal_from(announce.principal.as_ref())
                    && let Some(liveness) = convert::liveness_from(announce.standing())
                {
                    for run in presence.announced(from, &principal, Epoch(announce.epoch), liveness) {
                        self.notify_outranked(&run, &principal);
                    }
                }
            }
            Body::Withdraw(withdraw) => {
                if let Some(principal) = convert::principal_from(withdraw.principal.as_ref()) {
                    presence.withdrawn(from, &principal, Epoch(withdraw.epoch));
                }
            }
            Body::Locate(locate) => {
                let principal = convert::principal_from(locate.principal.as_ref());
                links.reply(from, ask, principal.map_or_else(unknown, |p| presence.answer_locate(&p)));
            }
            Body::Holds(holds) => {
                let principal = convert::principal_from(holds.principal.as_ref());
                links.reply(from, ask, principal.map_or_else(unknown, |p| presence.answer_holds(&p)));
            }
            Body::IndexUpdate(update) if ask != 0 && update.topics != 0 => {
                self.spawn_reply(from, ask, self.index.clone().answer_flush());
            }
            Body::IndexUpdate(_) if ask != 0 => links.reply(from, ask, reply::Body::Done(Done::default())),
            Body::IndexUpdate(update) => self.index.handle_update(from, &update),
            Body::IndexReply(reply) => self.index.handle_reply(from, reply),
            Body::Claim(claim) => {
                let claims = claims.clone();
                self.spawn_for_client(from, ask, async move { reply::Body::Claim(claims.decide(&claim).await) });
            }
            Body::Bound(bound) => {
                let answer = claims.clone().answer_bound(from.clone(), bound);
                self.spawn_for_client(from, ask, answer.unwrap_or_else(failed));
            }
            Body::BindingQuery(query) => {
                self.spawn_for_client(from, ask, claims.clone().answer_query(query).unwrap_or_else(failed));
            }
            Body::BindingsSpread(batch) => {
                self.spawn_result(from, ask, claims.clone().answer_spread(from.clone(), batch))
            }
            Body::CompareRows(page) => {
                self.spawn_for_client(from, ask, self.clone().answer_compare(from.clone(), page).unwrap_or_else(failed))
            }
            Body::CopyRows(batch) => self.spawn_result(from, ask, records.clone().answer_copy(batch)),
            Body::StoreShared(store) => self.spawn_result(from, ask, records.clone().answer_store(store)),
            Body::FetchShared(fetch) => self.spawn_result(from, ask, records.clone().answer_fetch(fetch)),
            Body::PushSlots(slots) => {
                records.add_slots(from, slots);
                links.reply(from, ask, reply::Body::Done(Done::default()));
            }
            Body::MoveRows(moved) => match self.services.rows.get() {
                Some(handler) => self.spawn_reply(from, ask, handler.store_rows(moved)),
                None => links.reply(from, ask, pending_requests::busy()),
            },
            Body::AdminQuery(query) => match self.services.admin.get() {
                Some(handler) => self.spawn_reply(from, ask, handler.answer(query)),
                None => links.reply(from, ask, pending_requests::busy()),
            },
            // Other frames have other handlers.
            _ => {}
        }
    }

    fn stream_opened(&self, node: &NodeRun) {
        self.presence.stream_opened(node);
    }

    fn stream_closed(&self, node: &NodeRun) {
        self.index.stream_closed(node);
        self.claims.may_have_missed(node);
    }

    fn link_up(&self, node: &NodeRun) {
        self.index.link_up(node);
        self.roll.link_up(node);
        self.presence.link_up(node);
        self.records.link_up(node);
        self.claims.may_have_missed(node);
    }
}

fn failed(error: StoreError) -> reply::Body {
    reply::Body::Failed(error.to_string())
}

fn unknown() -> reply::Body {
    reply::Body::Failed("unknown kind of principal".to_owned())
}
