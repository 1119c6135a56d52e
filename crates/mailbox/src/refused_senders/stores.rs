//! Puts a [`MailSender`] to all stores of all regions: first to learn who has sent a blob, and then to delete the other
//! blobs of that sender. A store that is down keeps its blobs, and the recipient gets them when it returns.

use bytes::Bytes;
use futures::future::join_all;

use super::RefusedSenders;
use crate::author;
use crate::nodes::{NODE_TIMEOUT, Remote, convert};
use waystation_cluster::links::AskError;
use waystation_cluster::proto::{MailSender, MailSenderFound, frame::Body, reply};
use waystation_domain::mailbox::SenderKey;
use waystation_store::StoreError;

impl RefusedSenders {
    /// Asks this cluster and, unless that has found the sender, all federated clusters.
    pub(super) async fn ask_everywhere(&self, request: &MailSender) -> MailSenderFound {
        let found = self.ask_cluster(request).await;
        if !found.sender.is_empty() {
            return found;
        }
        let clusters = self.context.all_clusters();
        let ask = async |cluster| self.nodes.ask(&Remote::Cluster(cluster), Body::MailSender(request.clone())).await;
        join_all(clusters.into_iter().map(ask)).await.into_iter().fold(found, add_reply)
    }

    /// Asks this node's store and, unless that has found the sender, the other stores of this cluster.
    pub async fn ask_cluster(&self, request: &MailSender) -> MailSenderFound {
        let found = self.ask_here(request).await.unwrap_or_else(|error| {
            self.context.store_failed("refused senders", &error);
            MailSenderFound { sender: Bytes::new(), is_uncertain: true }
        });
        if !found.sender.is_empty() {
            return found;
        }
        let found = MailSenderFound { is_uncertain: found.is_uncertain || !self.nodes.sees_all_stores(), ..found };
        let replies = self.context.cluster.ask_stores(&Body::MailSender(request.clone()), NODE_TIMEOUT).await;
        replies.into_iter().map(|(_, reply)| reply).fold(found, add_reply)
    }

    /// Answers from this node's store. A deletion finds no sender, so it goes on to all other stores.
    pub async fn ask_here(&self, request: &MailSender) -> Result<MailSenderFound, StoreError> {
        let mut found = MailSenderFound::default();
        let Some((mailbox, message)) =
            convert::mailbox_from(&request.mailbox).zip(convert::message_from(request.message))
        else {
            return Ok(found);
        };
        if author::is_void(&self.context, request.author.as_ref()).await? {
            return Ok(found);
        }
        if let Ok(sender) = request.sender[..].try_into() {
            self.senders.purge_in(mailbox, SenderKey(sender), None).await?;
        } else if let Some(sender) = self.store.sender_of(mailbox, message).await? {
            found.sender = Bytes::copy_from_slice(&sender.0);
        }
        Ok(found)
    }
}

fn add_reply(known: MailSenderFound, reply: Result<reply::Body, AskError>) -> MailSenderFound {
    match reply {
        _ if !known.sender.is_empty() => known,
        Ok(reply::Body::MailSender(found)) if found.sender.len() == size_of::<SenderKey>() => found,
        Ok(reply::Body::MailSender(found)) if !found.is_uncertain => known,
        _ => MailSenderFound { is_uncertain: true, ..known },
    }
}
