//! Asks a node of each store, and retries until each store has replied or has no live node left.

use std::collections::HashMap;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::time::Instant;

use waystation_domain::ids::{NodeRun, StoreId};

/// Pause between two retries.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Time for which an unresponsive node is asked only once in each call, unless it answers.
const UNRESPONSIVE_TTL: Duration = Duration::from_secs(300);

/// Live nodes that did not answer despite retries.
#[derive(Debug, Default)]
pub struct Unresponsive(Mutex<HashMap<NodeRun, Instant>>);

impl Unresponsive {
    fn add(&self, run: &NodeRun) {
        let mut nodes = self.0.lock();
        nodes.retain(|_, since| since.elapsed() < UNRESPONSIVE_TTL);
        nodes.insert(run.clone(), Instant::now());
    }

    pub fn contains(&self, run: &NodeRun) -> bool {
        self.has_failed_within(run, UNRESPONSIVE_TTL)
    }

    /// Whether a node is unresponsive, and has left its latest request unanswered within this time.
    pub fn has_failed_within(&self, run: &NodeRun, span: Duration) -> bool {
        self.0.lock().get(run).is_some_and(|since| since.elapsed() < span)
    }

    /// Removes a node that answers again.
    pub fn remove(&self, run: &NodeRun) {
        self.0.lock().remove(run);
    }

    /// Asks each of these stores, at the node that comes with it, until it answers or `limit` has passed. A store
    /// without a live node is not asked again. Another node of it is asked anew, and so is a restarted one, because it
    /// is another run.
    pub async fn ask_all<'a, A>(
        &self,
        limit: Duration,
        others: impl Fn() -> Vec<(StoreId, NodeRun)>,
        ask: impl Fn(NodeRun) -> BoxFuture<'a, Option<A>>,
    ) -> Vec<(StoreId, A)> {
        let mut answered = Vec::new();
        let mut asked = others();
        let begun = Instant::now();
        while !asked.is_empty() {
            let answers = join_all(asked.iter().map(|(_, run)| ask(run.clone()))).await;
            let mut left = Vec::new();
            for ((store, run), answer) in asked.into_iter().zip(answers) {
                match answer {
                    Some(answer) => {
                        self.remove(&run);
                        answered.push((store, answer));
                    }
                    None => {
                        if self.contains(&run) {
                            self.add(&run);
                        }
                        left.push(store);
                    }
                }
            }
            asked = others();
            asked.retain(|(store, run)| left.contains(store) && !self.contains(run));
            if asked.is_empty() {
                break;
            }
            if begun.elapsed() >= limit {
                asked.iter().for_each(|(_, run)| self.add(run));
                break;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        answered
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use waystation_domain::ids::Generation;

    const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

    fn run(node: &str, generation: u64) -> NodeRun {
        NodeRun { node: node.parse().unwrap(), generation: Generation(generation) }
    }

    fn with_own_store(run: &NodeRun) -> (StoreId, NodeRun) {
        ((&run.node).into(), run.clone())
    }

    /// Asks nodes that answer only after the given number of requests. Returns how often each was asked, and which
    /// answered.
    async fn ask(unresponsive: &Unresponsive, nodes: &[(&NodeRun, usize)]) -> (Vec<usize>, Vec<NodeRun>) {
        let counts = Mutex::new(vec![0; nodes.len()]);
        let others = || nodes.iter().map(|(run, _)| with_own_store(run)).collect();
        let answered = unresponsive.ask_all(RETRY_TIMEOUT, others, |run| {
            let at = nodes.iter().position(|(node, _)| **node == run).unwrap();
            counts.lock()[at] += 1;
            let answers = counts.lock()[at] > nodes[at].1;
            async move { answers.then_some(()) }.boxed()
        });
        let answered = answered.await.into_iter().map(|(store, ())| run(store.as_str(), 1)).collect();
        (counts.into_inner(), answered)
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_asked_until_it_answers() {
        let (a, b) = (run("a", 1), run("b", 1));
        let begun = Instant::now();
        assert_eq!(ask(&Unresponsive::default(), &[(&a, 0), (&b, 20)]).await, (vec![1, 21], vec![a, b]));
        assert_eq!(begun.elapsed(), 20 * RETRY_PAUSE);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_node_is_asked_once_each_time_until_it_answers() {
        let (unresponsive, a) = (Unresponsive::default(), run("a", 1));
        let begun = Instant::now();
        assert_eq!(ask(&unresponsive, &[(&a, usize::MAX)]).await.1, []);
        assert_eq!(begun.elapsed(), RETRY_TIMEOUT);
        assert_eq!(ask(&unresponsive, &[(&a, usize::MAX)]).await, (vec![1], vec![]));
        assert_eq!(ask(&unresponsive, &[(&a, 0)]).await, (vec![1], vec![a.clone()]));
        assert_eq!(ask(&unresponsive, &[(&a, 3)]).await, (vec![4], vec![a]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_node_is_not_waited_for_and_a_restarted_one_is_asked() {
        let (old, new) = (run("a", 1), run("a", 2));
        let asked = Mutex::new(Vec::new());
        let others = || match asked.lock().len() {
            0..5 => vec![with_own_store(&old), with_own_store(&run("b", 1))],
            5..8 => vec![with_own_store(&new)],
            _ => Vec::new(),
        };
        let unresponsive = Unresponsive::default();
        let answered = unresponsive.ask_all(RETRY_TIMEOUT, others, |run| {
            asked.lock().push(run);
            async { None::<()> }.boxed()
        });
        assert!(answered.await.is_empty());
        assert_eq!(asked.into_inner()[6..], [new.clone(), new]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_whose_node_has_died_is_asked_at_another() {
        let (store, dead) = ("database".parse::<StoreId>().unwrap(), Mutex::new(false));
        let others = || vec![(store.clone(), run(if *dead.lock() { "b" } else { "a" }, 1))];
        let ask = |asked: NodeRun| {
            *dead.lock() = true;
            async move { (asked == run("b", 1)).then_some(()) }.boxed()
        };
        assert_eq!(Unresponsive::default().ask_all(RETRY_TIMEOUT, others, ask).await, [(store.clone(), ())]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_counts_as_unresponsive_only_for_a_while() {
        let (unresponsive, a, moment) = (Unresponsive::default(), run("a", 1), Duration::from_millis(1));
        unresponsive.add(&a);
        tokio::time::advance(UNRESPONSIVE_TTL - moment).await;
        assert!(unresponsive.contains(&a));
        tokio::time::advance(moment).await;
        assert!(!unresponsive.contains(&a));
    }
}
