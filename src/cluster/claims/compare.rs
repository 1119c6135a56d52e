//! Makes the bindings of two stores equal: a follower sends fingerprints of its own, page by page, and each side gets
//! those that it lacks.
//!
//! This reads all bindings on both sides, and sends eight bytes for each. In exchange it relies on no record of what was
//! sent before, which a restored backup, a damaged log or a run of an older release would make wrong without notice.

use std::collections::HashSet;

use bytes::Bytes;

use super::bindings::{Row, bound};
use super::{Claims, PAGE, PAGE_TIMEOUT};
use crate::cluster::links::AskError;
use crate::cluster::proto::{BindingsCompare, BindingsCompared, BindingsSpread, frame::Body, reply};
use crate::domain::ids::NodeRun;
use crate::store::StoreError;

/// Why a comparison has ended early.
#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Node(#[from] AskError),
}

impl Claims {
    /// Compares all bindings with those of the upstream node, which passes new ones on to this node from then on.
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

    /// Compares the bindings that follow the row `after`. Returns the last row that was covered, or none at the end.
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
            self.had_news();
        }
        Ok(until)
    }

    /// Compares a page of a follower's bindings with those of this node.
    pub async fn answer_compare(self, from: NodeRun, request: BindingsCompare) -> Result<reply::Body, StoreError> {
        let BindingsCompare { after, until, fingerprints } = request;
        if after.is_empty() {
            // What is stored from now on is passed on, and what was stored before is in the pages.
            self.inner.neighbours.lock().add_follower(&from);
        }
        let (rows, last) = self.inner.bindings.page(Some(&after), PAGE).await?;
        // If this page ends before that of the follower, the next request covers the rest.
        let until = last.filter(|last| until.is_empty() || *last < until).unwrap_or(until);
        let mut unknown: HashSet<_> = fingerprints.into_iter().collect();
        let lacking = rows.iter().filter(|row| covers(&until, row) && !unknown.remove(&row.fingerprint()));
        let bindings = lacking.map(|row| bound(&row.principal, &row.binding)).collect();
        Ok(reply::Body::BindingsCompared(BindingsCompared { until, bindings, unknown: unknown.into_iter().collect() }))
    }
}

/// Whether a row lies in a range that ends with `until`. An empty end is that of the store.
fn covers(until: &Bytes, row: &Row) -> bool {
    until.is_empty() || row.key <= *until
}
