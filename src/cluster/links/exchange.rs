//! Both ends of what nodes send each other. Only [circuits](super::circuits) have theirs in another file.
//!
//! Frames between the services of two nodes are queued for the link to the other node, sent in batches, and handled
//! there in the same order. Mailbox pages and moved blobs have a connection of their own, so that a large one does not
//! delay the frames. The request bounds the size of a page, and pages are written as they are read, so nothing is
//! queued in between.

use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{Stream, StreamExt};
use http::uri::PathAndQuery;
use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::client::Grpc;
use tonic::{Request, Response, Status, Streaming};

use crate::cluster::proto::circuit_part::Part;
use crate::cluster::proto::cluster_server::Cluster;
use crate::cluster::proto::{
    Batch, CircuitPart, Frame, Hello, MailMoved, MailMoving, MoveReply, MoveRequest, PullPage, PullRequest, Reply,
    Welcome, frame::Body, reply,
};
use crate::cluster::view::Member;
use crate::domain::ids::NodeRun;

use super::bounded_codec::NodeCodec;
use super::client::{MAX_CONNECT_TIMEOUT, channel, hello};
use super::response_permit::until_sent;
use super::server::{Service, caller};
use super::{Answer, AskError, BATCH_LIMIT, Incoming, Link, LinkQueue, LinkRefused, Links, MailboxHandler};

const PULL: PathAndQuery = PathAndQuery::from_static("/waystation.cluster.v1.Cluster/Pull");
const MOVE: PathAndQuery = PathAndQuery::from_static("/waystation.cluster.v1.Cluster/Move");

/// Time-out for the first message of a caller, which introduces it.
const HELLO_TIMEOUT: Duration = MAX_CONNECT_TIMEOUT;

impl Links {
    /// Queues a frame for this run of a node.
    ///
    /// # Errors
    /// [`LinkRefused`], at once; the frame is counted as dropped.
    pub fn send(&self, to: &NodeRun, frame: impl Into<Frame>) -> Result<(), LinkRefused> {
        self.offer(to, frame.into(), LinkQueue::push).map_err(|(refused, _)| refused)
    }

    /// Like [`Links::send`], for frames that may be dropped: they are refused once a quarter of the link's queue is
    /// used.
    ///
    /// # Errors
    /// [`LinkRefused`], at once; the frame is counted as dropped.
    pub fn send_if_room(&self, to: &NodeRun, frame: impl Into<Frame>) -> Result<(), LinkRefused> {
        self.offer(to, frame.into(), LinkQueue::push_if_room).map_err(|(refused, _)| refused)
    }

    /// Like [`Links::send`], for frames that the sender keeps until they are queued. Refused ones do not count as
    /// dropped.
    ///
    /// # Errors
    /// [`LinkRefused::Full`] if there is no room yet, and [`LinkRefused::Gone`] if the link is down.
    pub fn queue(&self, to: &NodeRun, frame: impl Into<Frame>) -> Result<(), LinkRefused> {
        self.push(to, frame.into(), LinkQueue::push)
    }

    /// Like [`Links::queue`], but refuses frames once a quarter of the link's queue is used.
    ///
    /// # Errors
    /// As [`Links::queue`].
    pub fn queue_if_room(&self, to: &NodeRun, frame: impl Into<Frame>) -> Result<(), LinkRefused> {
        self.push(to, frame.into(), LinkQueue::push_if_room)
    }

    fn push(
        &self,
        to: &NodeRun,
        frame: Frame,
        push: impl FnOnce(&LinkQueue, Frame) -> Result<(), (LinkRefused, Box<Frame>)>,
    ) -> Result<(), LinkRefused> {
        match self.inner.links.read().get(&to.node) {
            Some(link) if link.run == *to => push(&link.queue, frame).map_err(|(refused, _)| refused),
            _ => Err(LinkRefused::Gone),
        }
    }

    /// Like [`Links::send`], but returns the frame's body if it cannot be queued.
    ///
    /// # Errors
    /// The frame's body.
    pub fn try_send(&self, to: &NodeRun, body: Body) -> Result<(), Box<Body>> {
        self.offer(to, body.into(), LinkQueue::push)
            .or_else(|(_, frame)| frame.body.map_or(Ok(()), |body| Err(Box::new(body))))
    }

    fn offer(
        &self,
        to: &NodeRun,
        frame: Frame,
        push: impl FnOnce(&LinkQueue, Frame) -> Result<(), (LinkRefused, Box<Frame>)>,
    ) -> Result<(), (LinkRefused, Box<Frame>)> {
        let result = match self.inner.links.read().get(&to.node) {
            // A link that is down counts as full, because its node is still in the view.
            Some(link) if link.run == *to => push(&link.queue, frame).map_err(|(_, frame)| (LinkRefused::Full, frame)),
            _ => Err((LinkRefused::Gone, Box::new(frame))),
        };
        if let Err((refused, _)) = &result {
            self.inner.metrics.drop_one("link", if *refused == LinkRefused::Full { "full" } else { "gone" });
        }
        result
    }

    /// Sends a request to this run of a node and waits for the reply, as long as the link is up.
    ///
    /// # Errors
    /// [`AskError`], after `timeout` at the latest.
    pub async fn ask(&self, to: &NodeRun, body: Body, timeout: Duration) -> Result<reply::Body, AskError> {
        let link = self.inner.links.read().get(&to.node).cloned();
        let broken = OptionFuture::from(link.as_ref().map(|link| link.broken.notified()));
        let (number, answer) = self.inner.pending.open();
        self.send(to, Frame { ask: number.get(), body: Some(body) })?;
        tokio::select! {
            biased;
            answer = answer.within(timeout) => answer,
            Some(()) = broken => Err(AskError::Broken),
        }
    }

    /// Sends a request to each of these nodes except this one. Yields their answers in the order of arrival.
    pub fn ask_each<'a>(
        &self,
        nodes: impl Iterator<Item = &'a Member>,
        body: &Body,
        timeout: Duration,
    ) -> BoxStream<'static, Answer> {
        self.ask_runs(nodes.map(|node| node.run.clone()), body, timeout)
    }

    /// Like [`Links::ask_each`], for nodes that the index has named.
    pub fn ask_runs(
        &self,
        runs: impl IntoIterator<Item = NodeRun>,
        body: &Body,
        timeout: Duration,
    ) -> BoxStream<'static, Answer> {
        let asked = runs.into_iter().filter(|run| *run != self.inner.settings.me).map(|run| {
            let (this, body) = (self.clone(), body.clone());
            async move {
                let answer = this.ask(&run, body, timeout).await;
                (run, answer)
            }
        });
        asked.collect::<FuturesUnordered<_>>().boxed()
    }

    /// Replies to a request of this run of a node. Does nothing if `ask` is zero.
    pub fn reply(&self, to: &NodeRun, ask: u64, body: reply::Body) {
        if ask != 0 {
            let reply = Reply { ask, body: Some(body) };
            // If the reply cannot be sent, the request times out. `send` has counted the frame.
            self.send(to, Body::Reply(reply)).unwrap_or_default();
        }
    }

    /// The outgoing stream of a link: the hello, then the batches of its queue.
    pub(super) fn outgoing(self, hello: Hello, link: Arc<Link>) -> impl Stream<Item = Bytes> + Send + 'static {
        let hello = Batch { hello: Some(hello), frames: Vec::new() };
        let batches = stream::poll_fn(move |context| {
            let batch = ready!(link.queue.poll_batch(context));
            let metrics = &self.inner.metrics.cluster;
            metrics.frames_sent.inc_by(batch.frames as u64);
            metrics.batches_sent.inc();
            Poll::Ready(Some(batch.buffer.freeze()))
        });
        stream::iter([Bytes::from(hello.encode_to_vec())]).chain(batches)
    }

    /// Sets the handler for requests from other nodes. Later calls have no effect.
    pub fn set_mailbox_handler(&self, handler: Arc<dyn MailboxHandler>) {
        self.inner.mailboxes.fill(handler);
    }

    /// The handler for requests from other nodes, once it has started.
    #[must_use]
    pub fn mailbox_handler(&self) -> Option<Arc<dyn MailboxHandler>> {
        self.inner.mailboxes.get()
    }

    /// Reads a page of a mailbox from this run of a node. This function fills in the request's `hello`.
    ///
    /// # Errors
    /// [`AskError`], after `timeout` at the latest.
    pub async fn pull(&self, to: &NodeRun, mut request: PullRequest, timeout: Duration) -> Result<PullPage, AskError> {
        request.hello = Some(hello(&self.inner));
        self.call(to, PULL, request, timeout).await
    }

    /// Moves blobs to this run of a node, and returns the results in their order.
    ///
    /// # Errors
    /// [`AskError`], after `timeout` at the latest.
    pub async fn move_to(
        &self,
        to: &NodeRun,
        blobs: Vec<MailMoving>,
        timeout: Duration,
    ) -> Result<Vec<MailMoved>, AskError> {
        let request = MoveRequest { hello: Some(hello(&self.inner)), blobs };
        let reply: MoveReply = self.call(to, MOVE, request, timeout).await?;
        Ok(reply.blobs)
    }

    async fn call<Q, A>(&self, to: &NodeRun, method: PathAndQuery, request: Q, timeout: Duration) -> Result<A, AskError>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let link = self.inner.link_to(to)?;
        let calling = async {
            let channel = link.pulls.get_or_init(|| channel(&self.inner, &link)).clone();
            let limited = Grpc::new(channel).max_decoding_message_size(BATCH_LIMIT);
            let mut grpc = limited.max_encoding_message_size(BATCH_LIMIT);
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            grpc.unary(Request::new(request), method, NodeCodec::<Q, A>::default()).await
        };
        Ok(tokio::time::timeout(timeout, calling).await??.into_inner())
    }
}

#[tonic::async_trait]
impl Cluster for Service {
    type LinkStream = BoxStream<'static, Result<Welcome, Status>>;

    async fn link(&self, request: Request<Streaming<Batch>>) -> Result<Response<Self::LinkStream>, Status> {
        let (from, mut batches) = (caller(&request), request.into_inner());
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
        let (from, request) = (caller(&request), request.into_inner());
        let from = self.check(from, request.hello.as_ref())?;
        let permit = self.inner.pull_permits.take(&from.node).await;
        let page = self.mailboxes()?.pull(None, request).await.map_err(Status::internal)?;
        Ok(until_sent(page, permit))
    }

    async fn r#move(&self, request: Request<MoveRequest>) -> Result<Response<MoveReply>, Status> {
        let (from, request) = (caller(&request), request.into_inner());
        let from = self.check(from, request.hello.as_ref())?;
        let _permit = self.inner.pull_permits.take(&from.node).await;
        Ok(Response::new(MoveReply { blobs: self.mailboxes()?.store_moved(request.blobs).await }))
    }

    type CircuitStream = BoxStream<'static, Result<CircuitPart, Status>>;

    async fn circuit(&self, request: Request<Streaming<CircuitPart>>) -> Result<Response<Self::CircuitStream>, Status> {
        let (from, mut parts) = (caller(&request), request.into_inner());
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
    /// Reads the frames of another node, and passes each to its service.
    async fn read(self, from: NodeRun, mut batches: Streaming<Batch>, token: CancellationToken) {
        // When this task ends for any reason, the response stream ends too.
        let _end = token.clone().drop_guard();
        self.inner.services.all().for_each(|service| service.link_up(&from));
        while let Some(Ok(Some(batch))) = token.run_until_cancelled(batches.message()).await {
            self.inner.metrics.cluster.frames_received.inc_by(batch.frames.len() as u64);
            for frame in batch.frames {
                self.receive(&from, frame);
            }
        }
        self.inner.services.all().for_each(|service| service.stream_closed(&from));
    }

    fn receive(&self, from: &NodeRun, Frame { ask, body }: Frame) {
        match body {
            Some(Body::Reply(reply)) => {
                if let Some(body) = reply.body {
                    self.inner.pending.complete(reply.ask, body);
                }
            }
            Some(body) => match self.inner.services.of(&body) {
                Some(service) => service.frame(from, ask, body),
                // Without a service the request fails; an empty reply would look like success.
                None => self.reply(from, ask, reply::Body::Failed("this node is starting or has stopped".to_owned())),
            },
            // The kind of this frame is unknown to this version.
            None => self.inner.metrics.drop_one("link", "unknown_frame"),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::cluster::ClusterSettings;
    use crate::cluster::node_info::NodeInfo;
    use crate::cluster::partition::Partition;
    use crate::cluster::view::View;
    use crate::domain::ids::Generation;
    use crate::observe::metrics::Metrics;
    use crate::runtime::supervisor::Supervisor;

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
}
