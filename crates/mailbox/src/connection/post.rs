//! Stores blobs that are posted by HTTP instead of being sent over a WebSocket.
//!
//! The sender has no session, so it gets no receipts. Rate limits and quotas treat it like a client that has proven no
//! key.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::oneshot;

use super::Connections;
use super::blobs::PutOptions;
use super::names::lower_case;
use crate::MAX_NAME_BYTES;
use crate::local_store::BlobHeader;
use crate::refusal::BlobRefusal;
use crate::session::{Origin, Pipeline, random_id};
use waystation_domain::address::AddressKey;
use waystation_domain::mailbox::{MailboxKey, MessageKey};
use waystation_security::subject::Subject;
use waystation_store::NewBlob;
use waystation_wire::vauchi::extensions::{Failure, Reason};
use waystation_wire::vauchi::handshake::is_id;

/// Timeout for looking up an earlier copy of a posted message. If the store is slower, the recipient may get a
/// duplicate.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// A blob that was posted to a mailbox.
#[derive(Debug)]
pub struct Post {
    /// The address of the sender.
    pub address: IpAddr,
    /// The subject of the sender's admission token, if the relay requires one.
    pub subject: Option<Subject>,
    /// The name that the sender gives for itself. It may be empty, and is not verified.
    pub sender_id: String,
    /// The name of the mailbox, in either case.
    pub recipient_id: String,
    /// Whether that name is a key, whose mailbox only that key may read.
    pub to_key: bool,
    /// The id by which a retry with the same contents is recognized. Without an id, every post is a new message.
    pub message_id: Option<String>,
    /// The contents.
    pub body: Bytes,
    /// The lifetime of the blob, if it is to be shorter than the relay's.
    pub lifetime: Option<Duration>,
    /// Whether the blob may cause a push.
    pub wakes: bool,
}

impl Connections {
    /// Stores a blob, and returns the id of its message once it is durable.
    pub async fn post(self: &Arc<Self>, post: Post) -> Result<String, Failure> {
        // The HTTP server drops this future if the client disconnects. A put that has begun must still finish and be
        // announced, so it runs in a separate task.
        let (answer, answered) = oneshot::channel();
        let this = self.clone();
        self.context.supervisor.spawn_quiet(async move { drop(answer.send(this.store_post(post).await)) });
        answered.await.unwrap_or_else(|_| Err(Reason::Unavailable.into()))
    }

    /// Waits until the posts in progress are stored, and the blobs that closed connections have left waiting for their
    /// rate. Call this during a drain, when new posts are refused and no blob waits for a rate.
    pub async fn finish_posts(&self) {
        drop(self.posts.write().await);
    }

    async fn store_post(&self, post: Post) -> Result<String, Failure> {
        let Post { address, subject, sender_id, recipient_id, to_key, message_id, body, lifetime, wakes } = post;
        let recipient_id = lower_case(&recipient_id);
        let mut options = PutOptions { wakes, ..PutOptions::new(self.context.quota()) };
        let _running = self.posts.read().await;
        self.context.metrics.mailbox.posts.inc();
        let is_repeatable = message_id.is_some();
        let id = message_id.unwrap_or_else(random_id);
        self.check_post(&sender_id, &recipient_id, &id).map_err(|why| self.count_failure(why))?;

        let origin = Origin { address: AddressKey::from(address), key: None, subject };
        self.rates.check_message(origin.bucket(&sender_id), origin.address, origin.subject.as_ref())?;
        self.recipients.check(&recipient_id).map_err(|why| self.count_failure(why))?;
        let mailbox = MailboxKey::blobs(&recipient_id);
        if to_key {
            options.unbound = self.unbound_key(&recipient_id, mailbox);
        }
        let mut message = MessageKey::of(&sender_id, &recipient_id, &id);
        if is_repeatable {
            message = self.key_of_post(mailbox, message, &origin, &body).await;
        }
        let blob = NewBlob {
            mailbox,
            message,
            rank: 0,
            from: origin.sender(self.context.cluster.addresses()),
            header: BlobHeader::encode(&sender_id),
            receipt: Bytes::new(),
            body,
            lifetime,
        };
        // A post has no earlier requests to wait for, so it takes the first turn of an empty pipeline.
        let turn = Pipeline::default().next_turn();
        let stored = self.put(origin, blob, options, turn).await;
        self.announce(stored.map_err(|why| self.count_failure(why))?);
        Ok(id)
    }

    /// Returns the key by which the retries of a post are recognized. Servers use ids such as an order's number, so the
    /// key covers the contents, and the token's subject if there is one.
    ///
    /// If the same user's identical blob waits under another key, as that of a WebSocket does, the post is a retry of
    /// that blob.
    async fn key_of_post(&self, mailbox: MailboxKey, plain: MessageKey, origin: &Origin, body: &Bytes) -> MessageKey {
        if origin.subject.is_none() {
            return plain.of_contents(body);
        }
        let sender = origin.sender(self.context.cluster.addresses());
        let keys = [plain, plain.of_user(sender), plain.of_contents(body)];
        let found = tokio::time::timeout(LOOK_UP_TIMEOUT, join_all(keys.map(|key| self.store.blob_of(mailbox, key))));
        let mut blobs = found.await.into_iter().flatten().flatten().flatten();
        let earlier = blobs.find(|blob| blob.from == sender && blob.body == body);
        earlier.map_or_else(|| keys[1].of_contents(body), |blob| blob.position.id.message())
    }

    fn check_post(&self, sender_id: &str, recipient_id: &str, id: &str) -> Result<(), BlobRefusal> {
        if self.require_noise {
            return Err(BlobRefusal::NoiseRequired);
        }
        if self.context.is_draining() {
            return Err(BlobRefusal::Draining);
        }
        if !is_id(recipient_id) || sender_id.len() > MAX_NAME_BYTES || id.len() > MAX_NAME_BYTES {
            return Err(BlobRefusal::Name);
        }
        Ok(())
    }
}
