//! Moves replicated records to their new owner nodes after the view has changed, and imports records from the store
//! that this node used before.

use std::sync::Arc;

use futures::future::join_all;

use super::{NODE_TIMEOUT, PAGE, PAUSE, PREFIX, ReplicatedRecords, TAG_PREFIX, decode, hash};
use crate::handover::Handover;
use crate::links::AskError;
use crate::proto::{StoreShared, frame::Body};
use crate::view::View;
use waystation_platform::time;
use waystation_store::{Record, StoreError};

impl ReplicatedRecords {
    /// Sends records to their new owner nodes, with a delay between pages to leave the links free for other traffic. A
    /// node that did not answer during an earlier call gets its remaining records. Returns whether all nodes have
    /// answered.
    ///
    /// # Errors
    /// When this node's store fails. Some records have not been sent then.
    pub async fn hand_over(&self, before: &[Arc<View>], now: &View) -> Result<bool, StoreError> {
        let mut pass = Handover::new(before, now, std::mem::take(&mut *self.lagging.lock()));
        while !pass.is_over() {
            let page = self.records.scan(PREFIX.as_bytes(), pass.position(), PAGE, time::now()).await?;
            let Some((last, _)) = page.last() else { break };
            pass.begin_page(last);
            let mut offers = Vec::new();
            for record in page.into_iter().filter_map(|(_, row)| decode(&row)) {
                for owner in pass.receivers(hash(&record.kind, &record.id)) {
                    let body = Body::StoreShared(StoreShared { record: Some(record.clone()) });
                    offers.push(async move { (owner, self.links.ask(owner, body, NODE_TIMEOUT).await) });
                }
            }
            for (owner, answer) in join_all(offers).await {
                // Do not retry a node whose store has failed. A look-up still finds the record by asking all nodes.
                if answer.is_err_and(|error| !matches!(error, AskError::Failed(_))) {
                    pass.skip(owner);
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        let mut lagging = self.lagging.lock();
        *lagging = pass.finish();
        Ok(lagging.is_empty())
    }

    /// See [`Cluster::move_in`](crate::Cluster::move_in).
    pub(crate) async fn move_in(&self, key: &[u8], row: &Record) -> Result<bool, StoreError> {
        if let Some(record) = key.starts_with(PREFIX.as_bytes()).then(|| decode(row)).flatten() {
            return self.merge(&record).await.map(|()| true);
        }
        // A merge writes the index anew.
        Ok(key.starts_with(TAG_PREFIX.as_bytes()))
    }
}
