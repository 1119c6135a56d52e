//! Another cluster that sends whatever a test wants, on links that it accepts and on links that it opens.

use std::pin::Pin;

use futures::{Stream, StreamExt};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::net::TcpListener;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tonic::client::Grpc;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server};
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use waystation::cluster::proto::{self, PullPage, Reply, frame::Body, reply};
use waystation::domain::ids::StoreId;
use waystation::domain::placement::KeyHash;
use waystation::federation::proto::federation_server::{Federation, FederationServer};
use waystation::federation::proto::{Batch, CircuitCall, Frame, Hello, OffloadPart, Ping, PullRequest, Vault, frame};

use super::federation::{NO_CATCH_UP, federation_link_is, federation_settings};
use super::{TestNode, in_time};

/// The end of a link that the test controls.
pub struct FakeLink {
    outgoing: UnboundedSender<Batch>,
    incoming: UnboundedReceiver<Frame>,
}

impl FakeLink {
    /// Opens a link to `node`.
    pub async fn open(node: &TestNode) -> Self {
        Self::open_as(node, "remote").await.unwrap()
    }

    /// Opens a link as the relay with this id.
    pub async fn open_as(node: &TestNode, relay: &str) -> Result<Self, Status> {
        FakeClient::connect(node).await.link_as(relay).await
    }

    /// Sends a frame about a vault. It is a request unless `ask` is zero.
    pub fn send(&self, ask: u64, body: Body) {
        self.send_frame(ask, frame::Body::Vault(Vault { frame: Some(body.into()) }));
    }

    /// Sends any frame.
    pub fn send_frame(&self, ask: u64, body: frame::Body) {
        self.send_batch(vec![Frame { ask, body: Some(body) }]);
    }

    /// Sends frames in one batch.
    pub fn send_batch(&self, frames: Vec<Frame>) {
        self.outgoing.send(Batch { hello: None, frames }).unwrap();
    }

    /// Replies to a request.
    pub fn reply(&self, ask: u64, body: reply::Body) {
        self.send_frame(0, frame::Body::Reply(Reply { ask, body: Some(body) }));
    }

    /// The next frame of any kind.
    pub async fn next_frame(&mut self) -> frame::Body {
        self.find(|_, body| Some(body)).await
    }

    /// The next frame about a vault, and its number if it is a request. Other frames are skipped.
    pub async fn next(&mut self) -> (u64, Body) {
        self.find(|ask, body| match body {
            frame::Body::Vault(vault) => Some((ask, vault.frame.unwrap().body.unwrap())),
            _ => None,
        })
        .await
    }

    /// The next frame about mailboxes or owners of names, and its number if it is a request. Other frames are skipped.
    pub async fn next_mail(&mut self) -> (u64, Body) {
        self.find(|ask, body| match body {
            frame::Body::Mail(mail) => Some((ask, mail.frame.unwrap().body.unwrap())),
            _ => None,
        })
        .await
    }

    /// The next reply, and the number of its request. Other frames are skipped.
    pub async fn next_reply(&mut self) -> (u64, reply::Body) {
        self.find(|_, body| match body {
            frame::Body::Reply(reply) => Some((reply.ask, reply.body.unwrap())),
            _ => None,
        })
        .await
    }

    /// Waits until the node has read everything that was sent before. Fails if it sends anything about a vault
    /// meanwhile.
    pub async fn expect_nothing(&mut self) {
        const PROBE: u64 = u64::MAX;
        self.send_frame(PROBE, frame::Body::Ping(Ping {}));
        self.find(|_, body| match body {
            frame::Body::Reply(reply) if reply.ask == PROBE => Some(()),
            frame::Body::Vault(vault) => panic!("{vault:?}"),
            _ => None,
        })
        .await;
    }

    /// Waits until the node has ended the link.
    pub async fn ended(&mut self) {
        in_time("the link ends", async { while self.incoming.recv().await.is_some() {} }).await;
    }

    /// The first of the next frames that `wanted` accepts.
    async fn find<T>(&mut self, wanted: impl Fn(u64, frame::Body) -> Option<T>) -> T {
        loop {
            let Frame { ask, body } = in_time("a frame", self.incoming.recv()).await.expect("a link");
            if let Some(found) = body.and_then(|body| wanted(ask, body)) {
                return found;
            }
        }
    }
}

/// A connection to the port for federated clusters. Clones share it.
#[derive(Clone)]
pub struct FakeClient(Channel);

impl FakeClient {
    /// Connects to `node`.
    pub async fn connect(node: &TestNode) -> Self {
        Self(endpoint(node).connect().await.unwrap())
    }

    /// Connects with this certificate and its key to `node`, which has a certificate of `authority` for the name
    /// `called`.
    pub async fn connect_with(node: &TestNode, (certificate, key): &(String, String), authority: &str) -> Self {
        let address = node.node().federated.unwrap();
        let tls = ClientTlsConfig::new().domain_name("called").ca_certificate(Certificate::from_pem(authority));
        let tls = tls.identity(Identity::from_pem(certificate, key));
        let endpoint = Endpoint::from_shared(format!("https://{address}")).unwrap().tls_config(tls).unwrap();
        Self(endpoint.connect().await.unwrap())
    }

    /// Opens a link as the relay with this id.
    pub async fn link_as(&self, relay: &str) -> Result<FakeLink, Status> {
        self.link_with(Batch { hello: Some(hello_of(relay)), frames: Vec::new() }).await
    }

    /// Opens a link with this first batch.
    pub async fn link_with(&self, first: Batch) -> Result<FakeLink, Status> {
        let (outgoing, batches) = mpsc::unbounded_channel();
        outgoing.send(first).unwrap();
        let answers: Streaming<Batch> = self.stream("Link", UnboundedReceiverStream::new(batches)).await?;
        Ok(FakeLink { outgoing, incoming: frames_of(answers) })
    }

    /// Makes a call that streams in both directions. Returns once the node has accepted or refused it.
    pub async fn stream<T: Message + 'static, U: Message + Default + 'static>(
        &self,
        call: &str,
        messages: impl Stream<Item = T> + Send + 'static,
    ) -> Result<Streaming<U>, Status> {
        let mut grpc = Grpc::new(self.0.clone());
        grpc.ready().await.unwrap();
        let path = format!("/waystation.federation.v1.Federation/{call}").parse().unwrap();
        let answers = grpc.streaming(Request::new(messages), path, ProstCodec::<T, U>::default());
        Ok(in_time("the call is accepted", answers).await?.into_inner())
    }

    /// Requests a page of a mailbox.
    pub async fn pull(&self, request: PullRequest) -> Result<PullPage, Status> {
        let mut grpc = Grpc::new(self.0.clone());
        grpc.ready().await.unwrap();
        let codec = ProstCodec::<PullRequest, PullPage>::default();
        Ok(grpc.unary(Request::new(request), PathAndQuery::from_static(PULL), codec).await?.into_inner())
    }
}

fn endpoint(node: &TestNode) -> Endpoint {
    Endpoint::from_shared(format!("http://{}", node.node().federated.unwrap())).unwrap()
}

/// Path of the call for a page.
const PULL: &str = "/waystation.federation.v1.Federation/Pull";

/// Bytes that a connection accepts although nobody reads them.
const WINDOW: u32 = (1 << 16) - 1;

/// Requests a page of the node `at` through `node`, and does not read it.
pub async fn pull_unread(
    node: &TestNode,
    at: &StoreId,
    what: proto::PullRequest,
) -> Result<Streaming<PullPage>, Status> {
    pull_on(narrow_connection(node).await, at, what).await
}

/// A connection that accepts few bytes that nobody reads.
pub async fn narrow_connection(node: &TestNode) -> Channel {
    endpoint(node).initial_stream_window_size(WINDOW).initial_connection_window_size(WINDOW).connect().await.unwrap()
}

/// Like [`pull_unread`], on this connection.
pub async fn pull_on(channel: Channel, at: &StoreId, what: proto::PullRequest) -> Result<Streaming<PullPage>, Status> {
    let mut grpc = Grpc::new(channel).max_decoding_message_size(64 << 20);
    grpc.ready().await.unwrap();
    let request =
        PullRequest { hello: Some(hello_of("remote")), node: at.to_string(), what: Some(what), small_only: false };
    let codec = ProstCodec::<PullRequest, PullPage>::default();
    Ok(grpc.server_streaming(Request::new(request), PathAndQuery::from_static(PULL), codec).await?.into_inner())
}

/// Accepts links at its URL.
pub struct FakeCluster {
    /// Where nodes call it.
    pub url: String,
    links: UnboundedReceiver<FakeLink>,
}

impl FakeCluster {
    /// Starts to listen.
    pub async fn listen() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        // A node takes two URLs at which the same relay answers for one cluster.
        let relay = format!("remote-{}", listener.local_addr().unwrap().port());
        let (sender, links) = mpsc::unbounded_channel();
        let service = FederationServer::new(Acceptor(sender, relay));
        tokio::spawn(Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener)));
        Self { url, links }
    }

    /// The next link that a node opens to it.
    pub async fn next_link(&mut self) -> FakeLink {
        in_time("a link", self.links.recv()).await.unwrap()
    }

    /// Starts a [`patient_node`] that is linked to these clusters.
    pub async fn linked_node<const N: usize>(clusters: [&mut Self; N]) -> (TestNode, [FakeLink; N]) {
        let urls = clusters.each_ref().map(|cluster| cluster.url.clone());
        let node = patient_node(&urls.join(","), &[]).await;
        let mut links = Vec::new();
        for cluster in clusters {
            links.push(cluster.next_link().await);
        }
        for url in &urls {
            federation_link_is(node.public, url, true).await;
        }
        (node, links.try_into().ok().unwrap())
    }
}

/// Starts a node that calls `clusters`, and waits for their replies however long a test takes. A fake cluster has
/// no bindings to catch up with.
pub async fn patient_node(clusters: &str, settings: &[(&str, &str)]) -> TestNode {
    let own = federation_settings("near", "127.0.0.1:0", clusters);
    TestNode::start(&[&own[..], &[("RELAY_FEDERATION_PEER_TIMEOUT", "3600"), NO_CATCH_UP], settings].concat()).await
}

struct Acceptor(UnboundedSender<FakeLink>, String);

#[tonic::async_trait]
impl Federation for Acceptor {
    type LinkStream = Pin<Box<dyn Stream<Item = Result<Batch, Status>> + Send>>;

    async fn link(&self, request: Request<Streaming<Batch>>) -> Result<Response<Self::LinkStream>, Status> {
        let (outgoing, batches) = mpsc::unbounded_channel();
        outgoing.send(Batch { hello: Some(hello_of(&self.1)), frames: Vec::new() }).unwrap();
        let incoming = frames_of(request.into_inner());
        // Nobody waits for links any more when the test ends.
        self.0.send(FakeLink { outgoing, incoming }).unwrap_or_default();
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(batches).map(Ok))))
    }

    async fn pull(&self, _: Request<PullRequest>) -> Result<Response<PullPage>, Status> {
        Err(Status::unimplemented("no mail here"))
    }

    type OffloadStream = Pin<Box<dyn Stream<Item = Result<proto::MailMoved, Status>> + Send>>;

    async fn offload(&self, _: Request<Streaming<OffloadPart>>) -> Result<Response<Self::OffloadStream>, Status> {
        Err(Status::unimplemented("no mail here"))
    }

    type CircuitStream = Pin<Box<dyn Stream<Item = Result<proto::CircuitPart, Status>> + Send>>;

    async fn circuit(&self, _: Request<Streaming<CircuitCall>>) -> Result<Response<Self::CircuitStream>, Status> {
        Err(Status::unimplemented("no peers here"))
    }
}

/// The frames in these batches. Pings are not answered: links of tests do not live that long.
fn frames_of(mut batches: Streaming<Batch>) -> UnboundedReceiver<Frame> {
    let (sender, frames) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok(Some(batch)) = batches.message().await {
            for frame in batch.frames {
                if sender.send(frame).is_err() {
                    return;
                }
            }
        }
    });
    frames
}

/// Introduces the relay with this id.
pub fn hello_of(relay: &str) -> Hello {
    Hello {
        protocol: waystation::federation::PROTOCOL,
        relay_id: relay.to_owned(),
        cluster_id: "remote".to_owned(),
        region: "remote".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        members: vec![KeyHash::of(&[relay.as_bytes()]).0],
        ..Hello::default()
    }
}

/// A reply that the vault is here.
pub fn located() -> reply::Body {
    reply::Body::Located(proto::Located { standing: proto::Standing::Live.into(), ..proto::Located::default() })
}
