//! Handles frames and requests of federated clusters. Those for other stores are forwarded inside this cluster, and
//! never to another one.

use super::{Handler, Server, ack_reply, busy, decode_holds, decode_known, done, failed, malformed};
use crate::ClusterName;
use crate::acks::Requester;
use crate::local_store::Target;
use crate::nodes::{Ack, AckResult, Remote};
use crate::purges::Subject;
use crate::session::Location;
use waystation_cluster::convert::principal_from;
use waystation_cluster::federation_api::{Caller, FederationHandler};
use waystation_cluster::proto::{Done, frame::Body, reply};
use waystation_cluster::roll::Whom;
use waystation_domain::ids::StoreId;
use waystation_store::StoreError;

impl FederationHandler for Handler {
    fn caller_frame(&self, caller: Caller, ask: u64, store: Option<StoreId>, body: Body) {
        let this = self.0.clone();
        let federation = self.0.context.cluster.federation.clone();
        let reply = move |body| {
            if let Some(federation) = federation.client.get() {
                federation.reply(caller, ask, body);
            }
        };
        if let Body::MailInterest(interest) = body {
            self.0.nodes.caller_subscribes(caller, interest);
            return reply(done(0));
        }
        self.0.spawn(reply, |reply| async move {
            // A command is never forwarded as it is, because a node trusts every query of another node.
            let answer = match store.filter(|_| !matches!(body, Body::AdminQuery(_))) {
                Some(store) if store == this.context.cluster.store => this.answer(body).await,
                Some(store) => Ok(this.forward(&store, body).await),
                None => this.answer_for_all(caller, body).await,
            };
            reply(answer.unwrap_or_else(failed));
        });
    }

    fn caller_gone(&self, caller: Caller) {
        self.0.nodes.caller_left(caller);
    }

    fn cluster_frame(&self, cluster: &ClusterName, about: Option<StoreId>, body: Body) {
        match (body, about) {
            (Body::MailWaiting(waiting), Some(store)) => {
                self.0.nodes.confirm_blobs(cluster, waiting.confirm);
                self.0.blob_waits(Some(&Location::Federated(cluster.clone(), store)), &waiting);
            }
            (Body::MailNotice(notice), _) => {
                self.0.nodes.send_receipt_here(&notice);
            }
            (Body::Bound(bound), _) => {
                if let Some(principal) = principal_from(bound.principal.as_ref()) {
                    self.0.access.owned_in_federation(&principal, &bound.key);
                }
            }
            _ => self.0.context.metrics.drop_one("mailbox", "unknown_frame"),
        }
    }

    fn cluster_up(&self, cluster: &ClusterName) {
        self.0.nodes.pending.link_up(Remote::Cluster(cluster.clone()));
        self.0.acks.send_owed_to(Target::Cluster(cluster.clone()));
        self.0.attachments.link_up();
        self.0.offload.recover_soon();
    }

    fn cluster_removed(&self, cluster: &ClusterName) {
        self.0.nodes.page_sizes.remove(cluster);
    }
}

impl Server {
    async fn forward(&self, store: &StoreId, question: Body) -> reply::Body {
        let Some(run) = self.nodes.node_of(store) else { return reply::Body::Failed("that node is gone".to_owned()) };
        self.nodes.ask(&Remote::Node(run), question).await.unwrap_or_else(reply::Body::from)
    }

    /// Answers a request to this cluster as a whole.
    async fn answer_for_all(&self, caller: Caller, question: Body) -> Result<reply::Body, StoreError> {
        match question {
            Body::MailAck(ack) => {
                let Some(ack) = Ack::decode(&ack) else { return Ok(malformed()) };
                if self.acks.is_void(ack.author).await? {
                    return Ok(done(0));
                }
                let ask = || self.nodes.acknowledge_in(Whom::Stores, ack);
                let (here, roll) = tokio::join!(
                    self.acks.acknowledge(ack),
                    self.context.cluster.roll.retry_after_pause(ask, |roll| AckResult::of(roll).is_known())
                );
                let result = here?.and(AckResult::of(&roll));
                // A caller that has disconnected does not get the confirmation, so it needs no tombstone from this
                // cluster.
                let tenant = self.context.federation().and_then(|federation| federation.tenant(caller));
                if let Some(tenant) = tenant.filter(|_| !result.is_known()) {
                    // A node that cannot be reached may have a copy.
                    let by = Requester::Cluster(tenant);
                    let unconfirmed = self.acks.unconfirmed(ack.mailbox, &roll, by).await?;
                    if !unconfirmed.is_empty() {
                        self.acks.write_tombstone(ack, &unconfirmed).await?;
                    }
                }
                Ok(ack_reply(result))
            }
            Body::MailHolds(holds) => {
                let mut held = self.nodes.holders_in_cluster(&decode_holds(&holds)).await;
                if holds.with_pages {
                    self.nodes.add_first_pages(caller, &mut held).await;
                }
                Ok(reply::Body::MailHeld(held))
            }
            Body::MailKnown(known) if !known.mailboxes.is_empty() => self.offload.copies_in_cluster(known).await,
            Body::MailKnown(known) => match decode_known(&known) {
                Some((mailbox, messages)) => {
                    Ok(reply::Body::MailDone(self.acks.look_up(mailbox, messages, &[]).await?.into()))
                }
                None => Ok(malformed()),
            },
            Body::MailPurge(purge) if Subject::of(&purge).is_some() => {
                let purged = self.purges.apply_in_cluster(&purge).await?;
                Ok(reply::Body::Done(Done { count: purged.deleted, yes: !purged.is_safe }))
            }
            Body::AdminQuery(query) => {
                let Some(admin) = self.context.cluster.services.admin.get() else { return Ok(busy()) };
                let from =
                    self.context.federation().and_then(|client| client.cluster_with(&client.caller_identity(caller)?));
                Ok(admin.answer_cluster(query, from.is_some()).await)
            }
            Body::MailSender(request) => Ok(reply::Body::MailSender(self.refused.ask_cluster(&request).await)),
            question => self.answer(question).await,
        }
    }
}
