//! Receives the frames and calls that the [`sender`](super::sender) of another node sends, and passes them to the
//! services here.
//!
//! Frames are handled in the order in which they were sent. The request bounds the size of a mailbox page, and pages
//! are written as they are read, so nothing is queued in between.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use crate::proto::circuit_part::Part;
use crate::proto::cluster_server::Cluster;
use crate::proto::{
    Batch, CircuitPart, Frame, MoveReply, MoveRequest, PullPage, PullRequest, Welcome, frame::Body, reply,
};
use waystation_domain::ids::NodeRun;
use waystation_platform::time;

use super::client::MAX_CONNECT_TIMEOUT;
use super::response_permit::until_sent;
use super::server::{Service, caller};
use super::{Incoming, Links, MailboxHandler};

/// Time-out for the first message of a caller, which introduces it.
const HELLO_TIMEOUT: Duration = MAX_CONNECT_TIMEOUT;

#[tonic::async_trait]
impl Cluster for Service {
    type LinkStream = BoxStream<'static, Result<Welcome, Status>>;

    async fn link(&self, request: Request<Streaming<Batch>>) -> Result<Response<Self::LinkStream>, Status> {
        let from = caller(&request);
        let mut batches = request.into_inner();
        let first = tokio::time::timeout(HELLO_TIMEOUT, batches.message())
            .await
            .map_err(|_| Status::deadline_exceeded("no hello in time"))??;
        let from = self.check(from, first.and_then(|batch| batch.hello).as_ref())?;
        let inner = &self.inner;
        let token = inner.supervisor.token().child_token();
        {
            // The lock keeps these calls in the order in which streams replace each other. One for an older stream that
            // came late would put in doubt what the newer one has announced.
            let mut streams = inner.incoming.write();
            // If the node is in the view already, that may not change again before it dies.
            let seen = inner.links.read().get(&from.node).is_some_and(|link| link.run == from);
            let incoming = Incoming { run: from.clone(), end: token.clone(), seen };
            if let Some(older) = streams.insert(from.node.clone(), incoming) {
                older.end.cancel();
            }
            inner.services.all().for_each(|service| service.stream_opened(&from));
        }
        let me = &inner.settings.me;
        let welcome = Welcome { node_id: me.node.to_string(), generation: me.generation.0 };
        inner.supervisor.spawn_quiet(Links { inner: inner.clone() }.read(from, batches, token.clone()));
        // The response stream stays open as long as this node reads, so the caller notices when it stops.
        let open = stream::once(async move { Ok(welcome) })
            .chain(stream::once(token.cancelled_owned()).filter_map(|()| async { None }));
        Ok(Response::new(Box::pin(open)))
    }

    async fn pull(&self, request: Request<PullRequest>) -> Result<Response<PullPage>, Status> {
        let from = caller(&request);
        let request = request.into_inner();
        let from = self.check(from, request.hello.as_ref())?;
        // A caller that has not noticed a restart would take this run's empty page for the answer of the earlier one,
        // whose store may be missing now.
        if request.generation != self.inner.settings.me.generation.0 {
            return Err(Status::unavailable("another run answers at that address"));
        }
        let permit = self.inner.pull_permits.take(&from.node).await;
        let page = self.mailboxes()?.pull(None, request).await.map_err(Status::internal)?;
        let counted = self.inner.settings.budget.level(&self.inner.metrics.transit.page_bytes).hold(page.encoded_len());
        Ok(until_sent(page, (permit, counted)))
    }

    async fn r#move(&self, request: Request<MoveRequest>) -> Result<Response<MoveReply>, Status> {
        let from = caller(&request);
        let request = request.into_inner();
        let from = self.check(from, request.hello.as_ref())?;
        let _permit = self.inner.pull_permits.take(&from.node).await;
        Ok(Response::new(MoveReply { blobs: self.mailboxes()?.store_moved(request.blobs).await }))
    }

    type CircuitStream = BoxStream<'static, Result<CircuitPart, Status>>;

    async fn circuit(&self, request: Request<Streaming<CircuitPart>>) -> Result<Response<Self::CircuitStream>, Status> {
        let from = caller(&request);
        let mut parts = request.into_inner();
        let first = tokio::time::timeout(HELLO_TIMEOUT, parts.message())
            .await
            .map_err(|_| Status::deadline_exceeded("no request in time"))??;
        let Some(Part::Open(open)) = first.and_then(|part| part.part) else {
            return Err(Status::invalid_argument("no request"));
        };
        self.check(from, open.hello.as_ref())?;
        let answer = self.inner.answer_circuit(open, parts)?;
        Ok(Response::new(Box::pin(answer.map(Ok))))
    }
}

impl Service {
    fn mailboxes(&self) -> Result<Arc<dyn MailboxHandler>, Status> {
        self.inner.mailboxes.get().ok_or_else(|| Status::unavailable("this node is starting or has stopped"))
    }
}

impl Links {
    /// Sets the handler for requests from other nodes. Later calls have no effect.
    pub fn set_mailbox_handler(&self, handler: Arc<dyn MailboxHandler>) {
        self.inner.mailboxes.fill(handler);
    }

    /// The handler for requests from other nodes, once it has started.
    #[must_use]
    pub fn mailbox_handler(&self) -> Option<Arc<dyn MailboxHandler>> {
        self.inner.mailboxes.get()
    }

    /// Reads the frames of another node, and passes each to its service.
    async fn read(self, from: NodeRun, mut batches: Streaming<Batch>, token: CancellationToken) {
        // When this task ends for any reason, the response stream ends too.
        let _end = token.clone().drop_guard();
        self.inner.services.all().for_each(|service| service.link_up(&from));
        while let Some(Ok(Some(batch))) = token.run_until_cancelled(batches.message()).await {
            self.inner.metrics.cluster.frames_received.inc_by(batch.frames.len() as u64);
            if let Some(link) = self.inner.links.read().get(&from.node) {
                link.silence.heard(time::monotonic());
            }
            for frame in batch.frames {
                self.receive(&from, frame);
            }
        }
        self.inner.services.all().for_each(|service| service.stream_closed(&from));
    }

    fn receive(&self, from: &NodeRun, Frame { ask, body }: Frame) {
        if let Some(Body::Reply(reply)) = body {
            if let Some(body) = reply.body {
                self.inner.pending.complete(reply.ask, body);
            }
            return;
        }
        let (Some(slot), Some(body)) = (body.as_ref().and_then(|body| self.inner.services.of(body)), body) else {
            // This version does not know the frame, or does not expect it from a node of its own cluster.
            return self.inner.metrics.drop_one("link", "unknown_frame");
        };
        match slot.get() {
            Some(service) => service.frame(from, ask, body),
            // Without a service the request fails; an empty reply would look like success.
            None => self.reply(from, ask, reply::Body::Failed("this node is starting or has stopped".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::ClusterSettings;
    use crate::node_info::NodeInfo;
    use crate::partition::Partition;
    use crate::view::{Member, View};
    use waystation_domain::ids::Generation;
    use waystation_observe::metrics::Metrics;
    use waystation_runtime::budget::Budget;
    use waystation_runtime::supervisor::Supervisor;

    /// Starts a run of a node that accepts links.
    async fn start(name: &str, generation: u64) -> (Links, Member) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let me = NodeRun { node: name.parse().unwrap(), generation: Generation(generation) };
        let settings = ClusterSettings {
            me: me.clone(),
            cluster: "c".parse().unwrap(),
            tls: None,
            grace: Duration::ZERO,
            partition: Partition::default(),
            budget: Budget::unlimited(),
        };
        let links = Links::new(settings, Arc::default(), Metrics::new(), Supervisor::new());
        let serving = links.clone();
        tokio::spawn(async move { serving.serve(listener).await });
        (links, Member::new(me, address, NodeInfo::new(address.to_string(), "here".parse().unwrap())))
    }

    #[tokio::test]
    async fn a_node_that_died_may_return_with_an_earlier_clock() {
        let (links, me) = start("a", 1).await;
        for generation in [2, 1] {
            let (other, member) = start("b", generation).await;
            links.follow(&View::assemble(me.clone(), [member.clone()]).0);
            other.follow(&View::assemble(member.clone(), [me.clone()]).0);
            let linked = async {
                while other.inner.metrics.cluster.links_up.get() == 0 {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            assert!(tokio::time::timeout(Duration::from_secs(30), linked).await.is_ok(), "the node is refused");
            other.follow(&View::assemble(member, []).0);
            links.follow(&View::assemble(me.clone(), []).0);
        }
    }

    #[tokio::test]
    async fn a_page_is_not_read_from_a_later_run_at_the_same_address() {
        let ((links, me), (_other, later)) = (start("a", 1).await, start("b", 2).await);
        let earlier =
            Member::new(NodeRun { generation: Generation(1), ..later.run.clone() }, later.gossip, later.info.clone());
        // The right run gets as far as its mailboxes, which this test does not start.
        for (member, reason) in [(earlier, "another run"), (later, "is starting")] {
            links.follow(&View::assemble(me.clone(), [member.clone()]).0);
            let error = links.pull(&member.run, PullRequest::default(), Duration::from_secs(30)).await.unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
    }
}
