use std::collections::BTreeSet;

use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::super::fixture::{Fixture, key};
use super::calls::PUSH_ATTEMPTS;
use super::*;
use waystation_observe::metrics::{Dropped, Reason};
use waystation_wire::dcp::registration::Verified;

const TIMEOUT: Duration = Duration::from_secs(60);
const VAULT: &str = "vault_demo01";

/// No delays, so that tests do not wait.
const NO_DELAYS: Delays = Delays { retry: Duration::ZERO, receipt: Duration::ZERO, check: Duration::from_millis(1) };

/// A call to the push service.
struct Call {
    path: String,
    authorization: Option<String>,
    body: Value,
}

impl Call {
    /// The tokens in its body.
    fn tokens(&self) -> BTreeSet<&str> {
        self.body.as_array().into_iter().flatten().filter_map(|message| message["to"].as_str()).collect()
    }
}

/// A node whose push calls go to this test, which answers them.
struct Node {
    push: Push,
    pairing: Pairing,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
    calls: mpsc::UnboundedReceiver<Call>,
}

impl Node {
    /// `tokens` are those of [`VAULT`]; `answer` gives the status and body of each call's response.
    async fn start(tokens: &[&str], answer: impl Fn(&Call) -> (u16, Value) + Clone + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/api/push/send", listener.local_addr().unwrap());
        let (sender, calls) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (sender, answer) = (sender.clone(), answer.clone());
                let service = service_fn(move |request: Request<Incoming>| {
                    let (sender, answer) = (sender.clone(), answer.clone());
                    async move {
                        let shown = request.headers().get(header::AUTHORIZATION);
                        let authorization = shown.map(|shown| shown.to_str().unwrap().to_owned());
                        let path = request.uri().path().to_owned();
                        let body = request.into_body().collect().await.unwrap().to_bytes();
                        let call = Call { path, authorization, body: serde_json::from_slice(&body).unwrap() };
                        let (status, body) = answer(&call);
                        // The receiver is gone once the test has ended.
                        let _ = sender.send(call);
                        http::Response::builder().status(status).body(Full::<Bytes>::from(body.to_string()))
                    }
                });
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        let service = PushService {
            url: url.parse().unwrap(),
            access_token: Some(Secret::new(b"s3cret")),
            outbound: Outbound::direct(rustls::RootCertStore::empty()),
            delays: NO_DELAYS,
        };
        let pairing = Fixture::new().pairing;
        for token in tokens {
            register(&pairing, token).await;
        }
        let (metrics, supervisor) = (Metrics::new(), Supervisor::new());
        let push = Push::start(service, pairing.clone(), &metrics, &supervisor).unwrap();
        Self { push, pairing, metrics, supervisor, calls }
    }

    /// Accepts a request for [`VAULT`] that lasts five minutes.
    fn accept(&self, request: &str) {
        self.push.request_accepted(&VAULT.into(), request, time::now().plus(Duration::from_secs(300)));
    }

    async fn call(&mut self) -> Call {
        tokio::time::timeout(TIMEOUT, self.calls.recv()).await.unwrap().unwrap()
    }

    async fn tokens(&self) -> Vec<String> {
        self.pairing.push_tokens(&VAULT.into(), time::now()).await.unwrap()
    }

    fn dropped(&self, queue: &'static str, reason: &'static str) -> u64 {
        self.metrics.dropped.get_or_create(&Dropped { queue, reason }).get()
    }

    fn errors(&self, reason: &'static str) -> u64 {
        self.metrics.vault.push_errors.get_or_create(&Reason { reason }).get()
    }

    async fn until(&self, condition: impl AsyncFn(&Self) -> bool) {
        let holds = async {
            while !condition(self).await {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, holds).await.unwrap();
    }
}

async fn register(pairing: &Pairing, token: &str) {
    let proof = Verified {
        vault_id: VAULT.into(),
        signing_key: key().public_key(),
        signed_at: time::now(),
        nonce: Vec::new(),
        deduplicates: false,
    };
    let body = json!({"vault_id": VAULT, "token": token}).to_string();
    let token = Pairing::read_push_token(body.as_bytes()).unwrap();
    assert_eq!(pairing.register_push_token(&proof, &token, time::now()).await.status, 200);
}

/// Expo's ticket or receipt for a phone that has lost the app.
fn gone() -> Value {
    json!({"status": "error", "message": "gone", "details": {"error": "DeviceNotRegistered"}})
}

#[tokio::test]
async fn an_accepted_request_wakes_the_phones_of_its_vault_only() {
    let mut node = Node::start(&["ExpoPushToken[a]"], |_| (200, json!({"data": [{"status": "ok"}]}))).await;
    node.push.request_accepted(&"vault_without_phone".into(), "req_0", Millis(u64::MAX));
    for request in ["req_1", "req_2"] {
        node.accept(request);
        let call = node.call().await;
        assert_eq!((call.path.as_str(), call.authorization.as_deref()), ("/api/push/send", Some("Bearer s3cret")));
        let message = &call.body[0];
        assert_eq!((&message["to"], call.tokens().len()), (&json!("ExpoPushToken[a]"), 1));
        assert_eq!(message["data"], json!({"type": "approval_pending", "vault_id": VAULT, "request_id": request}));
        let ttl = message["ttl"].as_u64().unwrap();
        assert!((1..=300).contains(&ttl), "no longer than the request lives: {ttl}");
    }
    node.until(async |node| node.metrics.vault.push_sent.get() == 2).await;
    assert!(node.supervisor.stop(TIMEOUT).await.is_empty());
    node.accept("req_3");
    assert_eq!(node.dropped(QUEUE, "closed"), 1);
}

#[tokio::test]
async fn a_call_that_is_refused_is_counted_and_the_next_one_made() {
    let refusal = json!({"errors": [{"code": "UNAUTHORIZED", "message": "no"}]});
    let mut node = Node::start(&["ExpoPushToken[a]"], move |_| (401, refusal.clone())).await;
    for request in ["req_1", "req_2"] {
        node.accept(request);
        assert_eq!(node.call().await.body[0]["data"]["request_id"], request);
    }
    node.until(async |node| node.dropped(QUEUE, "refused") == 2).await;
    assert_eq!((node.errors("UNAUTHORIZED"), node.metrics.vault.push_sent.get()), (2, 0));
}

#[tokio::test]
async fn a_call_is_retried_while_the_service_is_unavailable_or_limits_the_rate() {
    let mut node = Node::start(&["ExpoPushToken[a]"], |call| {
        let status = if call.body[0]["data"]["request_id"] == "req_1" { 503 } else { 429 };
        (status, Value::Null)
    })
    .await;
    for (request, error) in [("req_1", expo::OTHER), ("req_2", expo::TOO_MANY_REQUESTS)] {
        node.accept(request);
        for _ in 0..PUSH_ATTEMPTS {
            assert_eq!(node.call().await.body[0]["data"]["request_id"], request);
        }
        node.until(async |node| node.errors(error) == u64::from(PUSH_ATTEMPTS)).await;
    }
    node.until(async |node| node.dropped(QUEUE, "refused") == 2).await;
    assert!(node.calls.try_recv().is_err());
}

#[tokio::test]
async fn no_notification_is_sent_of_a_request_that_has_expired() {
    let mut node = Node::start(&["ExpoPushToken[a]"], |_| (200, Value::Null)).await;
    node.push.request_accepted(&VAULT.into(), "req_1", time::now());
    node.until(async |node| node.dropped(QUEUE, "expired") == 1).await;
    assert!(node.calls.try_recv().is_err());
}

#[tokio::test]
async fn a_phone_that_its_ticket_reports_as_gone_gets_no_more_notifications() {
    let tokens = ["ExpoPushToken[gone]", "ExpoPushToken[there]"];
    let mut node = Node::start(&tokens, |call| {
        let ticket = |message: &Value| {
            if message["to"] == "ExpoPushToken[gone]" { gone() } else { json!({"status": "ok"}) }
        };
        (200, json!({"data": call.body.as_array().unwrap().iter().map(ticket).collect::<Vec<_>>()}))
    })
    .await;
    node.accept("req_1");
    assert_eq!(node.call().await.tokens(), tokens.into());
    node.until(async |node| node.metrics.vault.push_sent.get() == 1 && node.tokens().await.len() == 1).await;
    assert_eq!((node.tokens().await, node.errors(expo::DEVICE_NOT_REGISTERED)), (vec![tokens[1].to_owned()], 1));
    node.accept("req_2");
    assert_eq!(node.call().await.tokens(), [tokens[1]].into());
}

#[tokio::test]
async fn a_phone_that_its_receipt_reports_as_gone_gets_no_more_notifications() {
    let mut node = Node::start(&["ExpoPushToken[a]"], |call| match call.path.as_str() {
        "/api/push/send" => (200, json!({"data": [{"status": "ok", "id": "ticket-1"}]})),
        _ => (200, json!({"data": {"ticket-1": gone()}})),
    })
    .await;
    node.accept("req_1");
    assert_eq!(node.call().await.path, "/api/push/send");
    let call = node.call().await;
    assert_eq!((call.path.as_str(), call.authorization.as_deref()), ("/api/push/getReceipts", Some("Bearer s3cret")));
    assert_eq!(call.body, json!({"ids": ["ticket-1"]}));
    node.until(async |node| node.tokens().await.is_empty()).await;
    assert_eq!(node.errors(expo::DEVICE_NOT_REGISTERED), 1);
}

#[tokio::test]
async fn phones_with_apps_of_several_projects_are_notified_by_one_call_a_project() {
    let tokens = ["ExpoPushToken[a]", "ExpoPushToken[b]", "ExpoPushToken[c]"];
    let projects = json!({"@one/app": [tokens[0], tokens[2]], "@two/app": [tokens[1]]});
    let mut node = Node::start(&tokens, move |call| {
        let is_mixed = call.tokens().contains("ExpoPushToken[b]") && call.tokens().len() > 1;
        if !is_mixed {
            return (200, Value::Null);
        }
        (400, json!({"errors": [{"code": expo::SEVERAL_PROJECTS, "message": "", "details": projects}]}))
    })
    .await;
    node.accept("req_1");
    assert_eq!(node.call().await.tokens(), tokens.into());
    let expected = [BTreeSet::from([tokens[0], tokens[2]]), BTreeSet::from([tokens[1]])];
    for request in ["req_1", "req_2"] {
        let (one, other) = (node.call().await, node.call().await);
        assert!(expected.iter().all(|of| [one.tokens(), other.tokens()].contains(of)), "{request}");
        assert_eq!(one.body[0]["data"]["request_id"], request);
        if request == "req_1" {
            node.until(async |node| node.metrics.vault.push_sent.get() == 3).await;
            node.accept("req_2");
        }
    }
    assert_eq!(node.dropped(QUEUE, "refused"), 0);
}

#[test]
fn tokens_are_split_even_if_the_service_reports_the_wrong_projects() {
    let named = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
    type Groups<'a> = &'a [&'a [&'a str]];
    let cases: [(Groups, Groups); 3] =
        [(&[&["a", "b"]], &[&["a"], &["b"]]), (&[&["x"], &["b"]], &[&["b"], &["a"]]), (&[&["x"]], &[&["a"], &["b"]])];
    for (projects, expected) in cases {
        let projects: Vec<_> = projects.iter().map(|names| named(names)).collect();
        let expected: Vec<_> = expected.iter().map(|names| named(names)).collect();
        assert_eq!(split(named(&["a", "b"]), &projects), expected);
    }
}

#[tokio::test]
async fn notifications_that_do_not_fit_the_queue_are_counted() {
    let node = Node::start(&[], |_| (200, Value::Null)).await;
    // The worker does not run before this test awaits.
    for _ in 0..PUSH_QUEUE + 3 {
        node.accept("req");
    }
    assert_eq!(node.dropped(QUEUE, "full"), 3);
    node.supervisor.stop(TIMEOUT).await;
}
