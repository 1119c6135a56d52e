//! Anti-entropy for key bindings: makes the stores of a follower and its upstream node equal. The follower sends the
//! fingerprints of its bindings, page by page, and each side then receives the bindings that it lacks.
//!
//! A comparison reads all bindings on both sides, and sends eight bytes for each. In exchange it needs no cursor, which
//! a restored backup, a damaged log or a rollback to an older release would silently invalidate.

use std::collections::HashSet;

use bytes::Bytes;

use super::bindings::{Row, bound};
use super::{Claims, PAGE, PAGE_TIMEOUT};
use crate::links::AskError;
use crate::proto::{BindingsCompare, BindingsCompared, BindingsSpread, frame::Body, reply};
use waystation_domain::ids::NodeRun;
use waystation_store::StoreError;

/// Why a comparison has ended early.
#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Node(#[from] AskError),
}

impl Claims {
    /// Compares all bindings with those of the upstream node. This also subscribes this node to the upstream's new
    /// bindings.
    pub(super) async fn compare(&self, upstream: &NodeRun) -> Result<(), CompareError> {
        self.inner.metrics.cluster.binding_comparisons.inc();
        let mut after = Bytes::new();
        loop {
            after = self.compare_page(upstream, after).await?;
            if after.is_empty() {
                return Ok(());
            }
        }
    }

    /// Compares one page of bindings, starting after the row key `after`. Returns the key at which the next page
    /// starts, which is empty after the last page.
    async fn compare_page(&self, upstream: &NodeRun, after: Bytes) -> Result<Bytes, CompareError> {
        let (rows, until) = self.inner.bindings.page(Some(&after), PAGE).await?;
        let fingerprints: Vec<_> = rows.iter().map(Row::fingerprint).collect();
        let request = BindingsCompare { after, until: until.unwrap_or_default(), fingerprints: fingerprints.clone() };
        let reply::Body::BindingsCompared(BindingsCompared { until, bindings, unknown }) =
            self.inner.links.ask(upstream, Body::BindingsCompare(request), PAGE_TIMEOUT).await?
        else {
            return Err(AskError::Failed("unexpected reply".to_owned()).into());
        };
        self.learn_all(bindings, upstream).await?;
        let unknown: HashSet<_> = unknown.into_iter().collect();
        let lacking =
            rows.iter().zip(fingerprints).filter(|(row, print)| covers(&until, row) && unknown.contains(print));
        let bindings: Vec<_> = lacking.map(|(row, _)| bound(&row.principal, &row.binding)).collect();
        if !bindings.is_empty() {
            self.send_bindings(upstream, BindingsSpread { bindings, has_gap: false }).await?;
            self.note_new_binding();
        }
        Ok(until)
    }

    /// Compares a page of a follower's fingerprints with this store. The reply has the bindings that the follower
    /// lacks, and the fingerprints that this store does not know.
    pub async fn answer_compare(self, from: NodeRun, request: BindingsCompare) -> Result<reply::Body, StoreError> {
        let BindingsCompare { after, until, fingerprints } = request;
        if after.is_empty() {
            // Register the follower before reading: later bindings are forwarded, and earlier ones are in the pages.
            self.inner.neighbours.lock().add_follower(&from);
        }
        let (rows, last) = self.inner.bindings.page(Some(&after), PAGE).await?;
        // If this store's page ends before the follower's page does, the next request covers the rest.
        let until = last.filter(|last| until.is_empty() || *last < until).unwrap_or(until);
        let mut unknown: HashSet<_> = fingerprints.into_iter().collect();
        let lacking = rows.iter().filter(|row| covers(&until, row) && !unknown.remove(&row.fingerprint()));
        let bindings = lacking.map(|row| bound(&row.principal, &row.binding)).collect();
        Ok(reply::Body::BindingsCompared(BindingsCompared { until, bindings, unknown: unknown.into_iter().collect() }))
    }
}

/// Whether a row's key is at most `until`. An empty `until` means that the range has no upper bound.
fn covers(until: &Bytes, row: &Row) -> bool {
    until.is_empty() || row.key <= *until
}
