//! Compares key bindings with a node of release 0.2.1 to 0.4.0. The follower sends the fingerprints of all its
//! bindings, page by page, and each side then receives the bindings that it lacks.

use std::collections::HashSet;

use bytes::Bytes;

use crate::claims::Claims;
use crate::claims::bindings::{Row, bound};
use crate::comparison::{CompareError, PAGE, PAGE_TIMEOUT};
use crate::links::AskError;
use crate::proto::{BindingsCompare, BindingsCompared, BindingsSpread, frame::Body, reply};
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;
use waystation_store::StoreError;

impl Claims {
    pub(in crate::claims) async fn compare_with_older(&self, upstream: &NodeRun) -> Result<(), CompareError> {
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
        let fingerprints: Vec<_> = rows.iter().map(fingerprint).collect();
        let request = BindingsCompare { after, until: until.unwrap_or_default(), fingerprints: fingerprints.clone() };
        let reply::Body::BindingsCompared(BindingsCompared { until, bindings, unknown }) =
            self.inner.context.links.ask(upstream, Body::BindingsCompare(request), PAGE_TIMEOUT).await?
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
            self.add_follower(&from);
        }
        let (rows, last) = self.inner.bindings.page(Some(&after), PAGE).await?;
        // If this store's page ends before the follower's page does, the next request covers the rest.
        let until = last.filter(|last| until.is_empty() || *last < until).unwrap_or(until);
        let mut unknown: HashSet<_> = fingerprints.into_iter().collect();
        let lacking = rows.iter().filter(|row| covers(&until, row) && !unknown.remove(&fingerprint(row)));
        let bindings = lacking.map(|row| bound(&row.principal, &row.binding)).collect();
        Ok(reply::Body::BindingsCompared(BindingsCompared { until, bindings, unknown: unknown.into_iter().collect() }))
    }
}

fn fingerprint(row: &Row) -> u64 {
    KeyHash::of(&[&row.key, &row.binding.bound_at.0.to_be_bytes(), &row.binding.key]).0
}

/// Whether a row's key is at most `until`. An empty `until` means that the range has no upper bound.
fn covers(until: &Bytes, row: &Row) -> bool {
    until.is_empty() || row.key <= *until
}
