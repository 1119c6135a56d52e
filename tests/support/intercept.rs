//! Intercepts the frames between a node's links and its services, so that a test can watch, drop or answer them.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use waystation::cluster::FrameHandler;
use waystation::cluster::links::{Links, MailboxHandler};
use waystation::cluster::proto::{Done, MailMoved, MailMoving, PullPage, PullRequest, frame::Body, reply};
use waystation::cluster::view::View;
use waystation::domain::ids::{NodeRun, StoreId};
use waystation::platform::time::now;
use waystation::runtime::slot::Slot;

use super::TestNode;

/// The decision about an intercepted frame.
pub enum Verdict {
    /// The frame is passed on to the service.
    Pass,
    /// The frame is dropped, as if the network had lost it.
    Lose,
    /// The sender gets this reply, and the service never sees the frame.
    Reply(reply::Body),
}

struct Frames<F> {
    service: Arc<dyn FrameHandler>,
    links: Links,
    judge: F,
}

/// Lets `judge` decide about each frame that arrives for the mailbox service of `node`.
pub fn mailbox_frames(node: &TestNode, judge: impl Fn(&NodeRun, &Body) -> Verdict + Send + Sync + 'static) {
    frames(node, &node.node().cluster.services.mailbox, judge);
}

/// Lets `judge` decide about each frame that arrives for the service in `slot`.
pub fn frames(
    node: &TestNode,
    slot: &Slot<dyn FrameHandler>,
    judge: impl Fn(&NodeRun, &Body) -> Verdict + Send + Sync + 'static,
) {
    install(node, slot, move |from, _, body| judge(from, body));
}

/// Calls `observer` with each frame for the service in `slot`, and with whether the frame's sender expects a reply.
pub fn watch(node: &TestNode, slot: &Slot<dyn FrameHandler>, observer: impl Fn(&Body, bool) + Send + Sync + 'static) {
    install(node, slot, move |_, ask, body| {
        observer(body, ask != 0);
        Verdict::Pass
    });
}

fn install(
    node: &TestNode,
    slot: &Slot<dyn FrameHandler>,
    judge: impl Fn(&NodeRun, u64, &Body) -> Verdict + Send + Sync + 'static,
) {
    let frames = Arc::new(Frames { service: slot.get().unwrap(), links: node.node().cluster.links.clone(), judge });
    slot.replace(frames);
}

/// Simulates clock skew: when another node asks for the time, `node` reports a clock that is `ahead` seconds fast.
pub fn tell_time(node: &TestNode, ahead: i64) {
    mailbox_frames(node, move |_, body| match body {
        Body::MailPurge(query) if query.mailbox.is_empty() && query.devices_of.is_empty() => {
            Verdict::Reply(reply::Body::Done(Done { count: now().shifted(ahead * 1000).0, yes: true }))
        }
        _ => Verdict::Pass,
    });
}

impl<F: Fn(&NodeRun, u64, &Body) -> Verdict + Send + Sync> FrameHandler for Frames<F> {
    fn frame(&self, from: &NodeRun, ask: u64, body: Body) {
        match (self.judge)(from, ask, &body) {
            Verdict::Pass => self.service.frame(from, ask, body),
            Verdict::Lose => {}
            Verdict::Reply(reply) => self.links.reply(from, ask, reply),
        }
    }

    fn stream_opened(&self, node: &NodeRun) {
        self.service.stream_opened(node);
    }

    fn stream_closed(&self, node: &NodeRun) {
        self.service.stream_closed(node);
    }

    fn link_up(&self, node: &NodeRun) {
        self.service.link_up(node);
    }

    fn view_changed(&self, before: &View, now: &View) {
        self.service.view_changed(before, now);
    }
}

/// Replaces the handler that serves pages of blobs and stores moved blobs. The node keeps its frame handlers for the
/// cluster, mailbox and vault services.
pub fn replace_mailbox_handler(node: &TestNode, handler: Arc<dyn MailboxHandler>) {
    let cluster = &node.node().cluster;
    let kept = [&cluster.services.cluster, &cluster.services.mailbox, &cluster.services.vault]
        .map(|slot| (slot, slot.get().unwrap()));
    cluster.links.clear();
    kept.into_iter().for_each(|(slot, service)| slot.fill(service));
    cluster.links.set_mailbox_handler(handler);
}

type Before = dyn Fn(&PullRequest) -> BoxFuture<'static, ()> + Send + Sync;

/// The work of storing blobs that another node moves here, which ends with the answers for that node.
pub type Storing = BoxFuture<'static, Vec<MailMoved>>;
type ChangeMove = dyn FnOnce(Storing) -> Storing + Send;

struct Pages {
    service: Arc<dyn MailboxHandler>,
    before: Box<Before>,
    next_move: Mutex<Option<Box<ChangeMove>>>,
}

/// Makes a node await `before` each time before it serves a page of blobs.
pub fn pages(node: &TestNode, before: impl Fn(&PullRequest) -> BoxFuture<'static, ()> + Send + Sync + 'static) {
    let service = node.node().cluster.links.mailbox_handler().unwrap();
    let pages = Pages { service, before: Box::new(before), next_move: Mutex::default() };
    replace_mailbox_handler(node, Arc::new(pages));
}

/// Lets `change` delay the next move of blobs to this node, or replace its answers.
pub fn next_move(node: &TestNode, change: impl FnOnce(Storing) -> Storing + Send + 'static) {
    let service = node.node().cluster.links.mailbox_handler().unwrap();
    let next_move = Mutex::new(Some(Box::new(change) as Box<ChangeMove>));
    let pages = Pages { service, before: Box::new(|_| async {}.boxed()), next_move };
    replace_mailbox_handler(node, Arc::new(pages));
}

impl MailboxHandler for Pages {
    fn pull(&self, store: Option<StoreId>, request: PullRequest) -> BoxFuture<'static, Result<PullPage, String>> {
        let (before, service) = ((self.before)(&request), self.service.clone());
        async move {
            before.await;
            service.pull(store, request).await
        }
        .boxed()
    }

    fn store_moved(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>> {
        let storing = self.service.store_moved(blobs);
        let Some(change) = self.next_move.lock().take() else { return storing };
        change(storing)
    }

    fn store_offered(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>> {
        self.service.store_offered(blobs)
    }
}
