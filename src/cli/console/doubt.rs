//! Holds back readings that make healthy nodes look bad only for a moment.
//!
//! A node that drains closes its links just before gossip says why, so bad news needs a second reading. And when the
//! called node has been paused or restarted, it takes some seconds until it and the others see each other again.

use std::time::Duration;

use super::node::Reading;
use waystation_domain::clock::Millis;
use waystation_observe::problems::Kind;

/// Time that the called node gets to rejoin its cluster, and the longest for which readings are held back.
const SETTLING: Duration = Duration::from_secs(8);

#[derive(Debug, Default)]
pub struct Doubt {
    was_interrupted: bool,
    /// When the called node should have rejoined its cluster after the last interruption.
    settled_at: Millis,
    /// The time of the first reading in a row that was held back.
    held_since: Option<Millis>,
}

impl Doubt {
    /// Notes that the called node has not answered.
    pub fn interrupt(&mut self) {
        self.was_interrupted = true;
    }

    /// Whether a reading is not to be shown. `healthy` are the nodes that the page shows as serving and linked.
    pub fn holds_back<'a>(
        &mut self,
        now: Millis,
        reading: &Reading,
        mut healthy: impl Iterator<Item = &'a str>,
    ) -> bool {
        if std::mem::take(&mut self.was_interrupted) || reading.has_stalled {
            self.settled_at = now.plus(SETTLING);
        }
        let may_wait = self.held_since.is_none_or(|since| now < self.settled_at && now.since(since) < SETTLING);
        let holds_back = may_wait && healthy.any(|node| seems_cut_off(node, reading));
        self.held_since = holds_back.then(|| self.held_since.unwrap_or(now));
        holds_back
    }
}

/// Whether a node is missing, silent, missed by others or short of a link, and no drain of its own explains that.
fn seems_cut_off(node: &str, Reading { members, metrics, problems, .. }: &Reading) -> bool {
    let Some(member) = members.members.iter().find(|member| member.node_id == node) else {
        return !members.drained_nodes.iter().any(|drained| drained == node);
    };
    let is_linked = metrics.nodes.iter().any(|of| of.node_id == node && of.unlinked_nodes.is_empty());
    let mut about = problems.problems.iter().filter(|problem| problem.subject == node);
    let is_missed = about.any(|problem| matches!(Kind::named(&problem.kind), Some(Kind::NodeLost | Kind::LinkDown)));
    !member.draining && (is_missed || !is_linked)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes a reading that lacks a healthy node each second, and counts those that are held back.
    fn held_back(mut doubt: Doubt, reading: &Reading) -> u64 {
        let is_shown = |second: &u64| !doubt.holds_back(Millis(second * 1000), reading, ["a"].into_iter());
        (0..100).find(is_shown).unwrap()
    }

    #[test]
    fn bad_news_needs_a_second_reading_and_a_drain_does_not() {
        let mut reading = Reading::default();
        assert_eq!(held_back(Doubt::default(), &reading), 1);
        reading.members.drained_nodes.push("a".to_owned());
        assert_eq!(held_back(Doubt::default(), &reading), 0);
    }

    #[test]
    fn after_an_interruption_bad_news_waits_for_a_limited_time_even_if_the_node_stays_slow() {
        let mut doubt = Doubt::default();
        doubt.interrupt();
        assert_eq!(held_back(doubt, &Reading::default()), SETTLING.as_secs());
        let slow = Reading { has_stalled: true, ..Reading::default() };
        assert_eq!(held_back(Doubt::default(), &slow), SETTLING.as_secs());
    }
}
