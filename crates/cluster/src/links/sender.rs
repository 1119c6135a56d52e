//! Sends frames and calls to other nodes, where the [`receiver`](super::receiver) handles them.
//!
//! Frames between the services of two nodes are queued for the link to the other node, and sent in batches. Mailbox
//! pages and moved blobs have a connection of their own, so that a large one does not delay the frames.

use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use futures::future::OptionFuture;
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{Stream, StreamExt};
use http::uri::PathAndQuery;
use prost::Message;
use tonic::client::Grpc;
use tonic::{Request, Status};

use crate::proto::{
    Frame, Hello, MailMoved, MailMoving, MoveReply, MoveRequest, PullPage, PullRequest, Reply, frame::Body, reply,
};
use crate::view::Member;
use waystation_domain::ids::NodeRun;
use waystation_platform::time;

use super::bounded_codec::NodeCodec;
use super::client::{channel, hello};
use super::codec::first_batch;
use super::{Answer, AskError, BATCH_LIMIT, Link, LinkQueue, LinkRefused, Links};

const PULL: PathAndQuery = PathAndQuery::from_static("/waystation.cluster.v1.Cluster/Pull");
const MOVE: PathAndQuery = PathAndQuery::from_static("/waystation.cluster.v1.Cluster/Move");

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

    /// Sends a request to this run of a node and waits for the reply, as long as the link is up. The timeout is
    /// shortened if the node [is silent](Links::is_silent).
    ///
    /// # Errors
    /// [`AskError`], after `timeout` at the latest.
    pub async fn ask(&self, to: &NodeRun, body: Body, timeout: Duration) -> Result<reply::Body, AskError> {
        let link = self.inner.links.read().get(&to.node).cloned();
        let broken = OptionFuture::from(link.as_ref().map(|link| link.broken.notified()));
        let (number, answer) = self.inner.pending.open();
        self.send(to, Frame { ask: number.get(), body: Some(body) })?;
        let sent_at = time::monotonic();
        let timeout = link.as_ref().map_or(timeout, |link| link.silence.shorten(timeout, sent_at));
        let answer = tokio::select! {
            biased;
            answer = answer.within(timeout) => answer,
            Some(()) = broken => Err(AskError::Broken),
        };
        if let (Err(AskError::TimedOut), Some(link)) = (&answer, &link) {
            link.silence.timed_out(sent_at);
        }
        answer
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
            let this = self.clone();
            let body = body.clone();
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
            let _ = self.send(to, Body::Reply(reply));
        }
    }

    /// The outgoing stream of a link: the hello, then the batches of its queue.
    pub(super) fn outgoing(self, hello: Hello, link: Arc<Link>) -> impl Stream<Item = BytesMut> + Send + 'static {
        let batches = stream::poll_fn(move |context| {
            let batch = ready!(link.queue.poll_batch(context));
            let metrics = &self.inner.metrics.cluster;
            metrics.frames_sent.inc_by(batch.frames as u64);
            metrics.batches_sent.inc();
            Poll::Ready(Some(batch.buffer))
        });
        stream::iter([first_batch(hello)]).chain(batches)
    }

    /// Reads a page of a mailbox from this run of a node. This function fills in `hello` and `generation`.
    ///
    /// # Errors
    /// [`AskError`], after `timeout` at the latest.
    pub async fn pull(&self, to: &NodeRun, mut request: PullRequest, timeout: Duration) -> Result<PullPage, AskError> {
        (request.hello, request.generation) = (Some(hello(&self.inner)), to.generation.0);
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
        let sent_at = time::monotonic();
        let reply = tokio::time::timeout(link.silence.shorten(timeout, sent_at), calling).await;
        let reply = reply.inspect_err(|_| link.silence.timed_out(sent_at))??;
        link.silence.heard(time::monotonic());
        Ok(reply.into_inner())
    }
}
