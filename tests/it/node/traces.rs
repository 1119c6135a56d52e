//! Spans reach an OTLP collector, and those of one message are one trace whichever nodes it passes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{Span, span::SpanKind, status::StatusCode};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status};
use tracing::subscriber::with_default;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::Registry;
use waystation::config::Config;
use waystation::observe::trace::{self, Traces};

use crate::support::agent::envelope;
use crate::support::cluster::live_nodes_are;
use crate::support::federation::federation_link_is;
use crate::support::process::OWN_SEED;
use crate::support::tls::{Authority, choose_provider};
use crate::support::{Process, SEED, TIMEOUT, TestAgent, TestVault, VAULT, exchange, free_address};

/// A collector that passes on all spans that it receives.
struct Collector(mpsc::UnboundedSender<ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.send(request.into_inner()).map_err(|_| Status::unavailable("the test has ended"))?;
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

pub(super) type Batches = mpsc::UnboundedReceiver<ExportTraceServiceRequest>;

/// Starts a collector. Returns its URL, and the batches that it receives.
pub async fn collector() -> (String, Batches) {
    let (address, batches) = collect(Server::builder()).await;
    (format!("http://{address}"), batches)
}

/// The same over TLS, with a certificate of `authority`.
async fn tls_collector(authority: &Authority) -> (String, Batches) {
    choose_provider();
    let (certificate, key) = authority.certify("127.0.0.1");
    let tls = ServerTlsConfig::new().identity(Identity::from_pem(certificate, key));
    let (address, batches) = collect(Server::builder().tls_config(tls).unwrap()).await;
    (format!("https://{address}"), batches)
}

async fn collect(mut server: Server) -> (SocketAddr, Batches) {
    let (sender, batches) = mpsc::unbounded_channel();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = server.add_service(TraceServiceServer::new(Collector(sender)));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    (address, batches)
}

/// Starts a collector for HTTP. Returns its address, and the head and the spans of each call. It answers the first calls
/// with `responses`, and later ones with success.
async fn http_collector(
    responses: Vec<http::Response<Full<Bytes>>>,
) -> (SocketAddr, mpsc::UnboundedReceiver<(http::request::Parts, ExportTraceServiceRequest)>) {
    let (sender, batches) = mpsc::unbounded_channel();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let responses = Arc::new(Mutex::new(responses.into_iter()));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (sender, responses) = (sender.clone(), responses.clone());
            let answer = service_fn(move |request: http::Request<Incoming>| {
                let (sender, response) = (sender.clone(), responses.lock().next().unwrap_or_default());
                async move {
                    let (head, body) = request.into_parts();
                    let batch = ExportTraceServiceRequest::decode(body.collect().await?.to_bytes()).unwrap();
                    // Nobody listens once the test is over.
                    sender.send((head, batch)).unwrap_or_default();
                    Ok::<_, hyper::Error>(response)
                }
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), answer));
        }
    });
    (address, batches)
}

/// A process of which every span is sent at once, with these variables of OpenTelemetry, after a request.
async fn traced_by(variables: &[(&str, &str)]) -> Process {
    let at_once = [("OTEL_BSP_SCHEDULE_DELAY", "10"), ("OTEL_TRACES_SAMPLER", "always_on")];
    let node = Process::start(&[&at_once, variables].concat()).await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    let mut agent = TestAgent::connect(node.public).await;
    exchange(&mut agent, &mut vault, "req_1").await;
    node
}

/// Every span of a node goes to `endpoint`.
fn start(endpoint: &str, node: &str) -> Traces {
    let settings = [("RELAY_OTLP_ENDPOINT", endpoint), ("RELAY_TRACE_SAMPLE_RATIO", "1")];
    let config = Config::from_pairs(settings).unwrap();
    Traces::start(&config.trace, &config.outbound_roots, &node.parse().unwrap()).unwrap()
}

/// A process of which every span goes to `endpoint`, at once; it trusts the authorities in the file `trusted`.
async fn traced(endpoint: &str, trusted: &str) -> Process {
    let settings = [
        ("RELAY_OTLP_ENDPOINT", endpoint),
        ("RELAY_TRACE_SAMPLE_RATIO", "1"),
        ("SSL_CERT_FILE", trusted),
        ("RELAY_LOG_LEVEL", "warn"),
        ("OTEL_BSP_SCHEDULE_DELAY", "10"),
    ];
    Process::start_with_log(&settings).await
}

/// The only span of a node's only batch, and the attributes of the node.
async fn only_span(batches: &mut Batches) -> (Resource, Span) {
    let mut batch = tokio::time::timeout(TIMEOUT, batches.recv()).await.unwrap().unwrap();
    let mut resource = batch.resource_spans.remove(0);
    let mut spans = resource.scope_spans.remove(0).spans;
    assert_eq!((batch.resource_spans.len(), spans.len()), (0, 1), "{spans:?}");
    (resource.resource.unwrap(), spans.remove(0))
}

fn attribute(resource: &Resource, key: &str) -> String {
    let value = resource.attributes.iter().find(|attribute| attribute.key == key);
    format!("{:?}", value.and_then(|attribute| attribute.value.clone()))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_spans_of_a_message_form_one_trace_across_nodes() {
    let (endpoint, mut batches) = collector().await;
    let (first, second) = (start(&endpoint, "node-1"), start(&endpoint, "node-2"));

    let carried = with_default(Registry::default().with(first.layer()), || {
        let span = tracing::upstream::info_span!(target: "waystation::vault", "accept");
        trace::traceparent_of(&span).unwrap()
    });
    with_default(Registry::default().with(second.layer()), || {
        let span = tracing::upstream::info_span!(target: "waystation::vault", "deliver");
        trace::set_parent(&span, &carried);
        span.in_scope(|| ());
    });

    first.shutdown(TIMEOUT).await.unwrap();
    let (accepting, accept) = only_span(&mut batches).await;
    second.shutdown(TIMEOUT).await.unwrap();
    let (delivering, deliver) = only_span(&mut batches).await;

    assert_eq!((accept.name.as_str(), deliver.name.as_str()), ("accept", "deliver"));
    assert_eq!(deliver.trace_id, accept.trace_id);
    assert_eq!(deliver.parent_span_id, accept.span_id);
    assert!(accept.parent_span_id.is_empty());
    for (resource, node) in [(&accepting, "node-1"), (&delivering, "node-2")] {
        assert!(attribute(resource, "service.name").contains("waystation"));
        assert!(attribute(resource, "service.instance.id").contains(node));
        assert!(attribute(resource, "service.version").contains(env!("CARGO_PKG_VERSION")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_collector_does_not_delay_a_shutdown() {
    // A port that is bound but does not listen refuses connections, and no other test can take it.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let endpoint = format!("http://{}", closed.local_addr().unwrap());
    let traces = start(&endpoint, "node-1");
    with_default(Registry::default().with(traces.layer()), || {
        tracing::upstream::info_span!(target: "waystation::vault", "accept").in_scope(|| ());
    });
    let end = tokio::time::timeout(TIMEOUT, traces.shutdown(Duration::from_millis(100))).await.unwrap();
    assert!(end.is_err(), "the span cannot have been sent");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_one_trace_on_both_its_nodes() {
    let (endpoint, mut batches) = collector().await;
    let traced = [("RELAY_OTLP_ENDPOINT", endpoint.as_str()), ("RELAY_TRACE_SAMPLE_RATIO", "1.0")];
    let home = Process::start(&[traced[0], traced[1], OWN_SEED]).await;
    let seed = home.gossip.to_string();
    let origin = Process::start(&[traced[0], traced[1], ("RELAY_CLUSTER_SEEDS", &seed)]).await;
    live_nodes_are([home.public, origin.public], 2).await;
    is_one_trace(&origin, &home, &mut batches).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_one_trace_in_both_its_clusters() {
    let (endpoint, mut batches) = collector().await;
    let traced = [
        ("RELAY_OTLP_ENDPOINT", endpoint.as_str()),
        ("RELAY_TRACE_SAMPLE_RATIO", "1.0"),
        ("RELAY_FEDERATION_ENABLED", "true"),
    ];
    let address = free_address().to_string();
    let url = format!("http://{address}");
    let own = [("RELAY_REGION", "eu"), ("RELAY_FEDERATION_ADDR", address.as_str()), ("RELAY_FEDERATION_CALLERS", "*")];
    let home = Process::start(&[&traced[..], &own].concat()).await;
    let own = [("RELAY_FEDERATION_ADDR", "127.0.0.1:0"), ("RELAY_FEDERATION_PEERS", url.as_str())];
    let origin = Process::start(&[&traced[..], &own].concat()).await;
    federation_link_is(origin.public, &url, true).await;
    is_one_trace(&origin, &home, &mut batches).await;
}

/// A request at the one node is a span, and its delivery at the other one below it.
async fn is_one_trace(origin: &Process, home: &Process, batches: &mut Batches) {
    let mut vault = TestVault::registered(home.public, VAULT, SEED).await;
    let mut agent = TestAgent::connect(origin.public).await;
    exchange(&mut agent, &mut vault, "req_1").await;
    // Nodes send their last spans when they end.
    drop((vault, agent));
    origin.sigterm();
    home.sigterm();

    let (mut request, mut deliver) = (None, None);
    while request.is_none() || deliver.is_none() {
        let (_, span) = only_span(batches).await;
        match span.name.as_str() {
            "vault.request" => request = Some(span),
            "vault.deliver" => deliver = Some(span),
            other => panic!("nothing else is traced: {other}"),
        }
    }
    let (request, deliver) = (request.unwrap(), deliver.unwrap());
    assert_eq!((&deliver.trace_id, &deliver.parent_span_id), (&request.trace_id, &request.span_id));
    for span in [request, deliver] {
        assert_eq!(summary(&span), (SpanKind::Server, StatusCode::Unset, "answered"));
    }
}

/// Returns the kind, the status and the outcome of a span, which must have no other attribute.
fn summary(span: &Span) -> (SpanKind, StatusCode, &str) {
    assert_eq!(span.attributes.len(), 1, "{span:?}");
    let outcome = super::blob_traces::attribute(&span.attributes, "outcome");
    (span.kind(), span.status.clone().unwrap_or_default().code(), outcome)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_request_is_an_error_in_its_trace() {
    let ((endpoint, mut batches), authority) = (collector().await, Authority::new());
    let node = traced(&endpoint, &authority.file()).await;
    let mut agent = TestAgent::connect(node.public).await;
    agent.send_frame("request", envelope(VAULT, "req_1")).await;
    let (_, span) = only_span(&mut batches).await;
    assert_eq!(summary(&span), (SpanKind::Server, StatusCode::Error, "RELAY_VAULT_NOT_CONNECTED"));
}

#[tokio::test(flavor = "multi_thread")]
async fn spans_reach_a_collector_with_a_certificate_of_a_configured_authority() {
    let authority = Authority::new();
    let (endpoint, mut batches) = tls_collector(&authority).await;
    let node = traced(&endpoint, &authority.file()).await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    let mut agent = TestAgent::connect(node.public).await;
    exchange(&mut agent, &mut vault, "req_1").await;
    let batch = tokio::time::timeout(TIMEOUT, batches.recv()).await.unwrap().unwrap();
    assert!(!batch.resource_spans.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collector_with_an_untrusted_certificate_gets_no_spans_and_is_logged_once() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let (endpoint, mut batches) = tls_collector(&authority).await;
    let mut node = traced(&endpoint, &stranger.file()).await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    let mut agent = TestAgent::connect(node.public).await;
    exchange(&mut agent, &mut vault, "req_1").await;
    let line = node.log_line().await.unwrap();
    assert!(line.contains("spans were not sent") && line.contains("invalid peer certificate"), "{line}");

    // Spans that end later are not worth a line of their own, but those that are lost by the end are.
    exchange(&mut agent, &mut vault, "req_2").await;
    drop((agent, vault));
    node.sigterm();
    let mut rest = Vec::new();
    while let Some(line) = node.log_line().await {
        rest.push(line);
    }
    assert!(rest.iter().all(|line| line.contains("the last traces were not sent")), "{rest:#?}");
    assert!(batches.try_recv().is_err(), "a span was sent to an untrusted collector");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_standard_variables_set_the_endpoint_and_the_service_name() {
    let (endpoint, mut batches) = collector().await;
    let _node = traced_by(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.trim_start_matches("http://")),
        ("OTEL_EXPORTER_OTLP_INSECURE", "true"),
        ("OTEL_SERVICE_NAME", "relay-of-a-test"),
        ("OTEL_RESOURCE_ATTRIBUTES", "team=a%2Cb,service.instance.id=pod-7"),
    ])
    .await;
    let batch = tokio::time::timeout(TIMEOUT, batches.recv()).await.unwrap().unwrap();
    let resource = batch.resource_spans[0].resource.as_ref().unwrap();
    for (key, value) in [("service.name", "relay-of-a-test"), ("team", "a,b"), ("service.instance.id", "pod-7")] {
        assert!(attribute(resource, key).contains(value), "{key}: {resource:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn spans_reach_a_collector_that_speaks_http_only() {
    let (address, mut batches) = http_collector(Vec::new()).await;
    let _node = traced_by(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &format!("http://{address}/otlp")),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "x-key=s3cret"),
    ])
    .await;
    let (head, batch) = tokio::time::timeout(TIMEOUT, batches.recv()).await.unwrap().unwrap();
    assert_eq!((head.method.as_str(), head.uri.path()), ("POST", "/otlp/v1/traces"));
    let shown = ["content-type", "x-key"].map(|name| head.headers[name].to_str().unwrap());
    assert_eq!(shown, ["application/x-protobuf", "s3cret"]);
    let spans = &batch.resource_spans[0];
    assert!(attribute(spans.resource.as_ref().unwrap(), "service.name").contains("waystation"));
    assert!(spans.scope_spans[0].spans.iter().any(|span| span.name.starts_with("vault.")), "{spans:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_repeated_when_the_collector_asks_and_its_reason_for_rejecting_spans_is_logged() {
    let busy = |status| http::Response::builder().status(status).header("retry-after", "0").body(Full::default());
    let partial = ExportTracePartialSuccess { rejected_spans: 1, error_message: "over the\nquota".to_owned() };
    let rejection = ExportTraceServiceResponse { partial_success: Some(partial) }.encode_to_vec();
    let responses = vec![busy(503).unwrap(), busy(429).unwrap(), http::Response::new(rejection.into())];
    let (address, mut batches) = http_collector(responses).await;
    let mut node = Process::start_with_log(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &format!("http://{address}")),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
        ("OTEL_BSP_SCHEDULE_DELAY", "10"),
        ("RELAY_TRACE_SAMPLE_RATIO", "1"),
        ("RELAY_LOG_LEVEL", "warn"),
    ])
    .await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    exchange(&mut TestAgent::connect(node.public).await, &mut vault, "req_1").await;
    let mut next = async || tokio::time::timeout(TIMEOUT, batches.recv()).await.unwrap().unwrap().1;
    let first = next().await;
    assert_eq!([next().await, next().await], [first.clone(), first]);
    let line = node.log_line().await.unwrap();
    assert!(line.contains("has rejected spans") && line.contains(r"over the\nquota"), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_configured_share_of_traces_is_sent() {
    // At the default share, one of them is sent, but once in 40,000 runs.
    const REQUESTS: usize = 100;
    let (endpoint, mut batches) = collector().await;
    let mut node = Process::start(&[("RELAY_OTLP_ENDPOINT", &endpoint), ("RELAY_TRACE_SAMPLE_RATIO", "0.0")]).await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    let mut agent = TestAgent::connect(node.public).await;
    for n in 0..REQUESTS {
        exchange(&mut agent, &mut vault, &format!("req_{n}")).await;
    }
    drop((vault, agent));
    node.sigterm();
    assert!(node.ended().await.success());
    assert!(batches.try_recv().is_err(), "nothing of it is to be sent");
}
