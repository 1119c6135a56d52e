//! Delivery marks that another node has not confirmed, kept for a retry.

use waystation_domain::mailbox::MessageKey;

/// Maximum number of pending delivery marks for each node.
const MAX_MARKS: usize = 256;

/// The marks that one session still has to send to a node. Those over the limit are dropped without harm, because a
/// delivered message is marked with its acknowledgment.
#[derive(Debug, Default)]
pub struct PendingMarks(Vec<MessageKey>);

impl PendingMarks {
    pub fn add(&mut self, messages: &[MessageKey]) {
        let room = MAX_MARKS.saturating_sub(self.0.len());
        self.0.extend(messages.iter().take(room));
    }

    /// Drops the mark of a message that is being acknowledged, because an acknowledgment implies the mark.
    pub fn remove(&mut self, message: MessageKey) {
        self.0.retain(|marked| *marked != message);
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn take(&mut self) -> Vec<MessageKey> {
        std::mem::take(&mut self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_marks_are_taken_once_in_order_up_to_a_limit() {
        let mut pending = PendingMarks::default();
        let messages: Vec<_> = (0..=MAX_MARKS).map(|n| MessageKey::of("s", "r", &n.to_string())).collect();
        pending.add(&messages[..2]);
        pending.add(&messages[2..]);
        assert_eq!(pending.take(), messages[..MAX_MARKS]);
        assert_eq!(pending.count(), 0);
    }
}
