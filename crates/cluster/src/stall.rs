//! Keeps a database that has stopped answering from delaying the clients of the cluster's other stores.
//!
//! Calls to a database wait for several seconds, which hides most failovers. That suits a cluster with one store, but
//! with several stores, every reader would wait for the one that is down. Only a node that uses the database can tell
//! whether the server is down or merely busy. Such a node therefore replies at once that its store has *stalled*, and
//! the asking node carries on without that store.

use std::pin::pin;

use super::Cluster;
use super::links::AskError;
use super::proto::reply;
use waystation_domain::clock::Millis;

/// The text of the `Failed` reply for a stall.
const REASON: &str = "its database does not answer";

/// The database of this node does not answer.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("{REASON}")]
pub struct Stalled {
    /// When the database last answered.
    pub last_answer: Millis,
}

impl Stalled {
    /// Whether `error` is another node's reply that its database has stalled.
    pub fn is_cause_of(error: &AskError) -> bool {
        matches!(error, AskError::Failed(reason) if reason == REASON)
    }
}

impl From<Stalled> for reply::Body {
    fn from(stalled: Stalled) -> Self {
        Self::Failed(stalled.to_string())
    }
}

impl Cluster {
    /// Whether this node has a database, and the cluster has other stores too.
    pub fn is_one_database_of_several_stores(&self) -> bool {
        let view = self.view.borrow();
        view.is_store_shared() && view.others().any(|node| node.store != self.store)
    }

    /// Runs a read of this node's store. If the cluster has other stores too, the read is dropped when this store
    /// stalls.
    pub async fn unless_stalled<T>(&self, read: impl Future<Output = T>) -> Result<T, Stalled> {
        let read = pin!(read);
        if !self.is_one_database_of_several_stores() {
            return Ok(read.await);
        }
        tokio::select! {
            biased;
            last_answer = self.rows.store.stalled() => Err(Stalled { last_answer }),
            done = read => Ok(done),
        }
    }

    /// Like [`Cluster::unless_stalled`], for another node's request that may write. On a stall, `reply` gets the
    /// failure at once, but `work` still runs to its end, just as it would after the other node's timeout.
    pub async fn reply_unless_stalled(&self, work: impl Future<Output = reply::Body>, reply: impl FnOnce(reply::Body)) {
        let mut work = pin!(work);
        match self.unless_stalled(&mut work).await {
            Ok(answer) => reply(answer),
            Err(stalled) => {
                reply(stalled.into());
                work.await;
            }
        }
    }
}
