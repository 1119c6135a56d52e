//! Keeps a database that has stopped from holding up the clients of the other stores.
//!
//! Calls wait some seconds for a database, which hides most failovers. That suits a cluster with one store, but with
//! several, each reader would wait for each of them. Only a node of the database can tell a server that is down from one
//! that is busy. So it answers the other nodes at once that its store has *stalled*, and they go on as if it were down.

use std::pin::pin;

use super::Cluster;
use super::links::AskError;
use super::proto::reply;
use crate::domain::clock::Millis;

/// The reason in the reply. Older releases take it for any other failure.
const REASON: &str = "its database does not answer";

/// The database of this node does not answer.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("{REASON}")]
pub(crate) struct Stalled {
    pub last_answer: Millis,
}

impl Stalled {
    /// Whether another node has answered that of its own.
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
    pub(crate) fn is_one_database_of_several_stores(&self) -> bool {
        let view = self.view.borrow();
        view.is_store_shared() && view.others().any(|node| node.store != self.store)
    }

    /// Runs a read of this node's store, and drops it if the store stalls while there are others.
    pub(crate) async fn unless_stalled<T>(&self, read: impl Future<Output = T>) -> Result<T, Stalled> {
        let read = pin!(read);
        if !self.is_one_database_of_several_stores() {
            return Ok(read.await);
        }
        tokio::select! {
            biased;
            last_answer = self.own_store.stalled() => Err(Stalled { last_answer }),
            done = read => Ok(done),
        }
    }

    /// The same for the request of another node that may write. Its work goes on after the reply, as after a timeout.
    pub(crate) async fn reply_unless_stalled(
        &self,
        work: impl Future<Output = reply::Body>,
        reply: impl FnOnce(reply::Body),
    ) {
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
