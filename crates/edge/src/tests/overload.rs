//! A port whose throttle has no credit left.

use std::io::{Read, Write};

use futures::{SinkExt, poll};
use tokio::task::JoinHandle;

use super::*;
use waystation_observe::problems::Kind;

/// Runs the throttle beside other work that takes all credit, until the task is aborted.
async fn exhaust(edge: &Edge) -> JoinHandle<()> {
    let (throttle, mut running) = (edge.throttle.clone(), Box::pin(edge.throttle.clone().run()));
    assert!(poll!(&mut running).is_pending());
    throttle.charge(1000);
    tokio::spawn(async move {
        loop {
            throttle.charge(1000);
            assert!(poll!(&mut running).is_pending());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
}

async fn until_waiting(clock: &Clock, server: &Server, clients: i64) {
    while server.edge.metrics.edge.throttled.get() < clients {
        clock.pass(waystation_testing::clock::STEP).await;
    }
}

async fn send_all(client: &mut Client, texts: &[&str]) {
    for text in texts {
        client.feed(Message::text(*text)).await.unwrap();
    }
    client.flush().await.unwrap();
}

async fn expect(client: &mut Client, texts: &[&str]) {
    for text in texts {
        assert_eq!(next(client).await, Message::text(*text));
    }
}

fn refused(server: &Server, reason: &'static str) -> u64 {
    server.edge.metrics.edge.refused.get_or_create(&Reason { reason }).get()
}

/// Connects to a new TLS port of the server, which has no certificate yet.
async fn connect_to_tls_port(Server { edge, stop, .. }: &Server) -> TcpStream {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(accept::run(edge.clone(), listener, Some(tls::Tls::default()), Router::new(), stop.clone()));
    TcpStream::connect(address).await.unwrap()
}

fn post_to(path: &str) -> String {
    let headers = "Host: x\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: 2";
    format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\n{{}}")
}

#[tokio::test(start_paused = true)]
async fn new_work_waits_in_its_order_without_a_timeout_while_other_work_completes() {
    let (clock, server) = serve_with_clock(EdgeSettings::default()).await;
    let mut client = server.connect().await;
    let busy = exhaust(&server.edge).await;
    send_all(&mut client, &["ack", "first", "second"]).await;
    expect(&mut client, &["ack"]).await;
    until_waiting(&clock, &server, 1).await;
    assert!(server.raw(&post_to("/relay/respond")).await.starts_with("HTTP/1.1 200"));
    clock.pass(2 * server.edge.settings.silence_timeout).await;
    assert!(client.next().now_or_never().is_none());
    busy.abort();
    expect(&mut client, &["first", "second"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_lasting_crowd_is_refused_and_its_acknowledgments_are_handled() {
    let (clock, server) = serve_with_clock(EdgeSettings::default()).await;
    let mut clients = futures::future::join_all((0..20).map(|_| server.connect())).await;
    let mut poster = TcpStream::connect(server.address).await.unwrap();
    let busy = exhaust(&server.edge).await;
    poster.write_all(post_to("/body").as_bytes()).await.unwrap();
    let newcomer = tokio::spawn(connect_async(format!("ws://{}/ws", server.address)));
    let mut with_tls = connect_to_tls_port(&server).await;
    until_waiting(&clock, &server, 3).await;
    for client in &mut clients {
        send_all(client, &["new", "ack", "new"]).await;
    }
    until_waiting(&clock, &server, 23).await;
    assert!(!server.edge.metrics.problems.has(Kind::Overloaded));
    clock.pass(Duration::from_secs(8)).await;
    assert!(server.edge.metrics.problems.has(Kind::Overloaded));

    let mut response = String::new();
    poster.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("retry-after: "), "{response}");
    assert!(newcomer.await.unwrap().unwrap_err().to_string().contains("503"));
    assert_eq!(with_tls.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(refused(&server, "overloaded"), 3);
    for client in &mut clients {
        expect(client, &["refused", "ack", "refused"]).await;
    }
    busy.abort();
    send_all(&mut clients[0], &["again"]).await;
    expect(&mut clients[0], &["again"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_single_photo_passes_the_backlogs_of_clients_that_came_before_it() {
    let (_clock, server) = serve_with_clock(EdgeSettings::default()).await;
    let mut clients = futures::future::join_all((0..20).map(|_| server.connect())).await;
    let (throttle, metrics) = (&server.edge.throttle, &server.edge.metrics.edge);
    let mut running = Box::pin(throttle.clone().run());
    assert!(poll!(&mut running).is_pending());
    while throttle.try_start(1) {}
    let (mut light, photo) = (clients.pop().unwrap(), "x".repeat(60_000));
    for (number, client) in (1..).zip(&mut clients) {
        client.get_ref().get_ref().set_nodelay(true).unwrap();
        send_all(client, &["a"]).await;
        clock::until(|| metrics.received_bytes.get() == number).await;
        send_all(client, &["b"; 16]).await;
    }
    send_all(&mut light, &[&photo]).await;
    clock::until(|| metrics.received_bytes.get() > 60_000).await;
    // These turns have credit for fewer than half of the clients.
    for _ in 0..3 {
        assert!(poll!(&mut running).is_pending());
    }
    expect(&mut light, &[&photo]).await;
    assert!(metrics.sent_bytes.get() < 60_010);
    drop(running);
    expect(&mut clients[0], &["a", "b"]).await;
}

#[tokio::test]
async fn the_metrics_port_answers_while_the_workers_are_busy() {
    let (listener, stop) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), CancellationToken::new());
    let (address, router) = (listener.local_addr().unwrap(), Router::new().route("/health", get(|| async { "ok" })));
    let mut serving = Box::pin(metrics_port::run(quick_edge(), listener, router, stop.clone()));
    assert!(poll!(&mut serving).is_pending());
    // These calls block the only worker.
    let (mut probe, mut response) = (std::net::TcpStream::connect(address).unwrap(), String::new());
    probe.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    probe.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    probe.read_to_string(&mut response).unwrap();
    assert!(response.ends_with("ok"), "{response}");
    stop.cancel();
    serving.await.unwrap();
}

#[tokio::test]
async fn connections_beyond_the_assured_ones_are_refused_while_the_memory_is_full() {
    let headroom = waystation_platform::memory::Headroom { total_bytes: 0, assured: 1, reserve_bytes: 1 };
    let server = serve(EdgeSettings { headroom: Some(headroom), ..quick() }, limits(), &[]).await;
    let _assured = server.connect().await;
    assert!(server.get("/ws").await.starts_with("HTTP/1.1 503"));
    assert_eq!(["memory", "connections"].map(|reason| refused(&server, reason)), [1, 0]);
    assert!(server.get("/health").await.starts_with("HTTP/1.1 200"));
}
