//! What the cluster needs to know about purges. The mailbox service applies and records them, and only it knows the
//! format of their records.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use crate::proto::MailPurge;
use crate::remote::Remote;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::MailboxKey;
use waystation_store::{RecordKind, StoreError};

/// The key prefix of the records of purges and erasures.
pub const PURGES: &[u8] = RecordKind::Purge.prefix().as_bytes();

/// The mailboxes that one purge empties.
#[derive(Debug, Clone, Copy)]
pub enum Subject<'a> {
    /// One mailbox, which may be that of an attachment.
    Mailbox(MailboxKey),
    /// The mailboxes of all devices of this client. An erasure also removes all else that is kept under this name.
    Devices(&'a str),
}

impl<'a> Subject<'a> {
    /// Returns the mailboxes that a purge applies to, or `None` if it specifies none.
    #[must_use]
    pub fn of(purge: &'a MailPurge) -> Option<Self> {
        match purge.devices_of.as_str() {
            "" => purge.mailbox[..].try_into().ok().map(|key| Self::Mailbox(MailboxKey(key))),
            client => Some(Self::Devices(client)),
        }
    }

    /// Returns a purge of these mailboxes with all other fields empty.
    #[must_use]
    pub fn purge(self) -> MailPurge {
        match self {
            Self::Mailbox(mailbox) => MailPurge { mailbox: mailbox.0.to_vec().into(), ..MailPurge::default() },
            Self::Devices(client) => MailPurge { devices_of: client.to_owned(), ..MailPurge::default() },
        }
    }

    /// The key of the record of their purges.
    #[must_use]
    pub fn key(self) -> Bytes {
        match self {
            Self::Mailbox(mailbox) => [PURGES, b"mailbox/", hex::encode(mailbox.0).as_bytes()].concat().into(),
            Self::Devices(client) => [PURGES, b"devices/", client.as_bytes()].concat().into(),
        }
    }
}

/// Gives comparisons and replicated records access to the recorded purges.
#[async_trait]
pub trait PurgeHandler: Send + Sync {
    /// Identifies the purges in a record's value. Unlike their times, this number is the same in every store.
    fn identify(&self, value: &[u8]) -> u64;

    /// Returns the purges in a record's value that another store should apply, with times by this node's clock.
    async fn export(&self, value: &Bytes) -> Result<Vec<MailPurge>, StoreError>;

    /// Applies exported purges: those of a node to this store, and those of a cluster to all stores of this one.
    /// Returns false if that must be retried.
    async fn import(self: Arc<Self>, from: &Remote, purges: Vec<MailPurge>) -> bool;

    /// Returns the time of the latest erasure of a subject, if this store has recorded one.
    async fn erased_until(&self, subject: Subject<'_>) -> Result<Option<Millis>, StoreError>;
}
