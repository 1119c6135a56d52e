//! Stands between a node's links and its services, to lose, change or answer what other nodes ask.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use waystation::cluster::FrameHandler;
use waystation::cluster::links::{Links, MailboxHandler};
use waystation::cluster::proto::{Done, MailMoved, MailMoving, PullPage, PullRequest, frame::Body, reply};
use waystation::cluster::view::View;
use waystation::domain::ids::{NodeRun, StoreId};
use waystation::runtime::slot::Slot;
use waystation::runtime::time::now;

use super::TestNode;

/// What becomes of a frame.
pub enum Verdict {
    /// The service gets it.
    Pass,
    /// It is lost.
    Lose,
    /// It gets this reply, and the service does not see it.
    Reply(reply::Body),
}

struct Frames<F> {
    service: Arc<dyn FrameHandler>,
    links: Links,
    judge: F,
}

/// Has `judge` decide about each frame for the mailbox service of a node.
pub fn mailbox_frames(node: &TestNode, judge: impl Fn(&NodeRun, &Body) -> Verdict + Send + Sync + 'static) {
    frames(node, &node.node().cluster.services.mailbox, judge);
}

/// The same for any service.
pub fn frames(
    node: &TestNode,
    slot: &Slot<dyn FrameHandler>,
    judge: impl Fn(&NodeRun, &Body) -> Verdict + Send + Sync + 'static,
) {
    install(node, slot, move |from, _, body| judge(from, body));
}

/// Shows `observer` each frame for a service, and whether its sender expects a reply.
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

/// Has a node tell others that its clock is ahead by so many seconds, and whether it runs an older release.
pub fn tell_time(node: &TestNode, ahead: i64, is_older: bool) {
    mailbox_frames(node, move |_, body| match body {
        Body::MailPurge(query) if query.mailbox.is_empty() && query.devices_of.is_empty() => {
            Verdict::Reply(reply::Body::Done(Done { count: now().shifted(ahead * 1000).0, yes: !is_older }))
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

/// Replaces the handler for the pages and the moved blobs of a node, which keeps its other mailbox services.
pub fn replace_mailbox_handler(node: &TestNode, handler: Arc<dyn MailboxHandler>) {
    let cluster = &node.node().cluster;
    let kept = [&cluster.services.cluster, &cluster.services.mailbox].map(|slot| (slot, slot.get().unwrap()));
    cluster.links.clear();
    kept.into_iter().for_each(|(slot, service)| slot.fill(service));
    cluster.links.set_mailbox_handler(handler);
}

type Before = dyn Fn(&PullRequest) -> BoxFuture<'static, ()> + Send + Sync;

struct Pages {
    service: Arc<dyn MailboxHandler>,
    before: Box<Before>,
    is_older: bool,
}

/// Has a node await `before` for each page that it is asked for. `is_older`: its pages are those of an older release.
pub fn pages(
    node: &TestNode,
    is_older: bool,
    before: impl Fn(&PullRequest) -> BoxFuture<'static, ()> + Send + Sync + 'static,
) {
    let service = node.node().cluster.links.mailbox_handler().unwrap();
    replace_mailbox_handler(node, Arc::new(Pages { service, before: Box::new(before), is_older }));
}

impl MailboxHandler for Pages {
    fn pull(&self, store: Option<StoreId>, request: PullRequest) -> BoxFuture<'static, Result<PullPage, String>> {
        let (before, service, is_older) = ((self.before)(&request), self.service.clone(), self.is_older);
        async move {
            before.await;
            let page = service.pull(store, request).await?;
            Ok(if is_older { PullPage { now_ms: 0, moved_to: Vec::new(), ..page } } else { page })
        }
        .boxed()
    }

    fn store_moved(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>> {
        self.service.store_moved(blobs)
    }

    fn store_offered(&self, blobs: Vec<MailMoving>) -> BoxFuture<'static, Vec<MailMoved>> {
        self.service.store_offered(blobs)
    }
}
