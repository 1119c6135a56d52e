//! Decides which name claims and replicated records a node sends to which owner nodes after changes of the view. It
//! does no input or output.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::view::View;
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;

/// Most views that are kept. Each costs time for every record that a handover reads.
const MAX_REPLACED: usize = 32;

/// The views that were replaced since the last handover began. A node that did not own a record in all of them may lack
/// it.
#[derive(Default)]
pub struct ReplacedViews(Mutex<Vec<Arc<View>>>);

impl ReplacedViews {
    /// Adds a view, unless one with the same owners is there. If there are too many, every node counts as a new owner.
    pub fn add(&self, view: Arc<View>) {
        let mut views = self.0.lock();
        if views.iter().any(|known| known.has_same_owners(&view)) {
            return;
        }
        if views.len() == MAX_REPLACED {
            *views = vec![Arc::new(View::empty(view.me.clone()))];
        }
        views.push(view);
    }

    /// Returns the views, and forgets them.
    pub fn take(&self) -> Vec<Arc<View>> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Nodes that did not answer, each with the row after which it may lack some, or `None` if it may lack any.
pub type LaggingNodes = HashMap<NodeRun, Option<Bytes>>;

/// One pass through the rows of a store, page by page in the order of their keys.
pub struct Handover<'a> {
    before: &'a [Arc<View>],
    now: &'a View,
    has_new_owners: bool,
    /// The nodes that did not answer in earlier passes.
    lagging: LaggingNodes,
    /// The nodes that did not answer in this one.
    silent: LaggingNodes,
    /// The last row before the current page.
    start: Option<Bytes>,
    /// The last row of the current page.
    end: Option<Bytes>,
}

impl<'a> Handover<'a> {
    /// Begins at the first row that a node may lack. `before` are the views that were replaced since the last pass.
    pub fn new(before: &'a [Arc<View>], now: &'a View, mut lagging: LaggingNodes) -> Self {
        lagging.retain(|node, _| now.is_live(node));
        // Nodes of the same store lack nothing, so without another store there is no reason to read any row.
        let has_new_owners =
            now.other_stores().next().is_some() && before.iter().any(|view| !view.has_same_owners(now));
        let end = if has_new_owners { None } else { lagging.values().min().cloned().flatten() };
        Self { before, now, has_new_owners, lagging, silent: LaggingNodes::new(), start: None, end }
    }

    /// Whether nobody is left who would take further rows.
    pub fn is_over(&self) -> bool {
        !self.has_new_owners && self.lagging.keys().all(|node| self.silent.contains_key(node))
    }

    /// The row after which the next page begins.
    pub fn position(&self) -> Option<&[u8]> {
        self.end.as_deref()
    }

    /// Goes on to the page that ends with the row `last`.
    pub fn begin_page(&mut self, last: &Bytes) {
        self.start = self.end.replace(last.clone());
    }

    /// The nodes of other stores to which a row of the current page is sent.
    pub fn receivers(&self, key: KeyHash) -> impl Iterator<Item = &'a NodeRun> {
        let is_lagging = move |node: &NodeRun| self.lagging.get(node).is_some_and(|row| *row < self.end);
        let owners = self.now.new_owners(key, self.before, is_lagging).filter(|owner| !self.now.shares_store(owner));
        owners.map(|owner| &owner.run).filter(move |node| !self.silent.contains_key(*node))
    }

    /// Records that a node did not answer. This pass sends it nothing more, and the next one begins with this page.
    pub fn skip(&mut self, node: &NodeRun) {
        self.silent.entry(node.clone()).or_insert_with(|| self.start.clone());
    }

    /// Ends the pass. Returns the nodes that did not answer.
    pub fn finish(self) -> LaggingNodes {
        self.silent
    }
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use super::*;
    use crate::view::Member;

    fn view(other: &str) -> Arc<View> {
        Arc::new(View::assemble(Member::test("me", 1), [Member::test(other, 1)]).0)
    }

    #[test]
    fn views_with_the_same_owners_are_kept_once() {
        let replaced = ReplacedViews::default();
        ["a", "b", "a", "b"].iter().for_each(|other| replaced.add(view(other)));
        assert_eq!(replaced.take(), [view("a"), view("b")]);
        assert!(replaced.take().is_empty());
    }

    #[test]
    fn after_too_many_changes_every_node_counts_as_a_new_owner() {
        let (replaced, now) = (ReplacedViews::default(), view("a"));
        let new_owners = |before: &[Arc<View>]| now.new_owners(KeyHash(7), before, |_| false).count();
        replaced.add(now.clone());
        assert_eq!(new_owners(&replaced.take()), 0);
        (0..1000).for_each(|n| replaced.add(view(&n.to_string())));
        let before = replaced.take();
        assert!(before.len() <= MAX_REPLACED);
        assert_eq!(new_owners(&before), 2);
    }

    #[test]
    fn a_node_that_did_not_answer_gets_the_later_rows_in_the_next_pass() {
        let (alone, now, node) = (Arc::new(View::empty(view("a").me.clone())), view("a"), Member::test("a", 1).run);
        let [first, second, third] = [1, 2, 3].map(|row| Bytes::from(vec![row]));
        let receivers = |pass: &Handover<'_>| pass.receivers(KeyHash(7)).cloned().collect::<Vec<_>>();
        let mut pass = Handover::new(from_ref(&alone), &now, LaggingNodes::new());
        pass.begin_page(&first);
        assert_eq!(receivers(&pass), from_ref(&node));
        pass.begin_page(&second);
        pass.skip(&node);
        pass.begin_page(&third);
        assert!(receivers(&pass).is_empty() && !pass.is_over(), "others may be new owners");

        let mut pass = Handover::new(from_ref(&now), &now, pass.finish());
        assert_eq!(pass.position(), Some(&*first));
        pass.begin_page(&second);
        assert_eq!(receivers(&pass), from_ref(&node));
        pass.skip(&node);
        assert!(pass.is_over());
        assert!(Handover::new(&[], &view("b"), pass.finish()).is_over(), "the node has gone");
    }
}
