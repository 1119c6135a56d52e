//! A link that comes up again.

use super::*;

/// A service to which another node replies as soon as that node's stream begins.
struct Asking {
    me: NodeRun,
    other: Links,
    replied: Mutex<Option<Result<(), LinkRefused>>>,
}

impl FrameHandler for Asking {
    fn frame(&self, _: &NodeRun, _: u64, _: Body) {}

    fn stream_opened(&self, _: &NodeRun) {
        *self.replied.lock() = Some(self.other.send(&self.me, Body::Withdraw(Withdraw::default())));
    }

    fn link_up(&self, _: &NodeRun) {}
}

#[tokio::test]
async fn a_node_that_connects_again_can_reply_before_it_is_welcomed() {
    let b = Node::start("b", Arc::new(memory()), &[]).await;
    let a = Node::start("a", Arc::new(memory()), &[&b]).await;
    a.partition.block(b.member.gossip);
    let queue = || a.cluster.links.queue_if_room(&b.member.run, Body::Withdraw(Withdraw::default()));
    until("the link is down", || queue() == Err(LinkRefused::Gone)).await;
    let (me, other) = (b.member.run.clone(), a.cluster.links.clone());
    let asking = Arc::new(Asking { me, other, replied: Mutex::default() });
    b.cluster.services.vault.fill(asking.clone());
    a.partition.unblock(b.member.gossip);
    until("the stream begins", || asking.replied.lock().is_some()).await;
    assert_eq!(*asking.replied.lock(), Some(Ok(())));
}
