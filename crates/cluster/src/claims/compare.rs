//! Makes the key bindings of a follower and its upstream node equal, by a [comparison](crate::comparison).

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::Claims;
use super::bindings::{self, PREFIX};
use super::catch_up::ranked;
use crate::comparison::{CompareError, Comparison, Direction, Other, PAGE_TIMEOUT, ask_node};
use crate::links::AskError;
use crate::proto::{BindingsSpread, CompareRows, RowsCompared, row::Row};
use crate::view::{Member, View};
use waystation_domain::ids::NodeRun;
use waystation_store::Record;

/// Delay before a page is repeated that the upstream node was too busy for.
const RETRY_DELAY: Duration = Duration::from_millis(200);

struct Upstream<'a> {
    claims: &'a Claims,
    node: &'a NodeRun,
    /// The best-ranked node when the comparison began.
    best: Option<&'a NodeRun>,
}

impl Claims {
    /// Compares all bindings with those of the upstream node, which also subscribes this node to the upstream's new
    /// bindings. A page that times out is repeated. If it does so twice, another node is tried, provided there is one.
    pub(super) async fn compare(&self, view: &View, upstream: &Member) -> Result<(), CompareError> {
        self.inner.context.metrics.cluster.binding_comparisons.inc();
        let candidates = ranked(view);
        let other = Upstream { claims: self, node: &upstream.run, best: candidates.first().map(|best| &best.run) };
        let mut comparison = Comparison::with_node(&self.inner.rows, PREFIX.into(), Direction::Both);
        let mut failed_at = None;
        loop {
            let result = comparison.run(&other).await;
            let is_slow = matches!(result, Err(CompareError::Other(AskError::TimedOut | AskError::Busy)));
            let is_stuck = failed_at.replace(comparison.position()) == Some(comparison.position());
            if !is_slow || (is_stuck && candidates.last().is_some_and(|last| last.run != upstream.run)) {
                return result;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Forwards new bindings to a node from now on. Call this before its first page is read, so that each binding is
    /// either in a page or forwarded.
    pub(crate) fn add_follower(&self, node: &NodeRun) {
        self.inner.neighbours.lock().add_follower(node);
    }
}

#[async_trait]
impl Other for Upstream<'_> {
    type Error = CompareError;

    async fn ask(&self, request: CompareRows) -> Result<RowsCompared, CompareError> {
        // This is checked between two steps, because a binding that is stored must be announced too.
        if ranked(&self.claims.view()).first().map(|best| &best.run) != self.best {
            return Err(CompareError::Outdated);
        }
        Ok(ask_node(&self.claims.inner.context.links, self.node, request, PAGE_TIMEOUT).await?)
    }

    async fn send(&self, rows: Vec<(Bytes, Record)>) -> Result<(), CompareError> {
        let parsed = rows.iter().filter_map(|(key, record)| bindings::parse(key, record));
        let bindings = parsed.map(|(name, binding)| bindings::bound(&name, &binding)).collect();
        self.claims.send_bindings(self.node, BindingsSpread { bindings, has_gap: false }).await?;
        self.claims.note_new_binding();
        Ok(())
    }

    async fn merge(&self, fetched: RowsCompared) -> Result<(), CompareError> {
        let bindings = fetched.rows.into_iter().filter_map(|row| match row.row? {
            Row::Binding(bound) => Some(bound),
            Row::Replicated(_) | Row::Record(_) | Row::Entry(_) => None,
        });
        Ok(self.claims.learn_all(bindings.collect(), self.node).await?)
    }
}
