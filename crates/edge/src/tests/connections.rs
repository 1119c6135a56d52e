//! Tests admission limits, HTTP requests, and stopping the port.

use std::io::Write;

use super::*;

#[tokio::test]
async fn connections_over_the_limits_get_a_response() {
    let few = AdmissionLimits { connections: 2, connections_per_address: 1, ..limits() };
    let server = serve(quick(), few, &[]).await;
    let _inside = server.connect().await;
    let answer = server.get("/body").await;
    assert!(answer.starts_with("HTTP/1.1 429 ") && answer.contains("Retry-After: 10"), "{answer}");
    let none = AdmissionLimits { connections: 0, ..limits() };
    let answer = serve(quick(), none, &[]).await.get("/body").await;
    assert!(answer.starts_with("HTTP/1.1 503 ") && answer.contains("Retry-After: 10"), "{answer}");
}

#[tokio::test]
async fn a_full_node_answers_a_probe_and_no_request_after_it() {
    let none = AdmissionLimits { connections: 0, ..limits() };
    let server = serve(quick(), none, &[]).await;
    for request in ["GET /health HTTP/1.1\r\nHost: x\r\n\r\n", "GET /health?from=lb HTTP/1.0\r\n\r\n"] {
        let answer = server.raw(&format!("{request}{}", handshake("198.51.100.7"))).await;
        assert!(answer.starts_with("HTTP/1.") && answer.contains(" 200 OK\r\n") && answer.ends_with("ok"), "{answer}");
    }
    assert_eq!(server.edge.metrics.edge.refused.get_or_create(&Reason { reason: "connections" }).get(), 0);
    for other in ["/healthy", "/health/x", "/ws"] {
        assert!(server.get(other).await.starts_with("HTTP/1.1 503 "), "{other}");
    }
    assert_eq!(server.edge.metrics.edge.refused.get_or_create(&Reason { reason: "connections" }).get(), 3);
}

#[tokio::test]
async fn a_full_node_answers_probes_that_begin_with_the_proxy_protocol() {
    let none = AdmissionLimits { connections: 0, ..limits() };
    let server = serve(quick(), none, &["127.0.0.0/8"]).await;
    for header in ["", "PROXY UNKNOWN\r\n", "\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"] {
        for (path, status) in [("/health", "200"), ("/ready", "503")] {
            let answer = server.raw(&format!("{header}GET {path} HTTP/1.1\r\nHost: x\r\n\r\n")).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{header:?} {path}: {answer}");
        }
    }
}

#[tokio::test]
async fn an_address_without_a_free_connection_learns_whether_the_node_is_ready() {
    let none = AdmissionLimits { connections_per_address: 0, ..limits() };
    let server = serve(quick(), none, &[]).await;
    for path in ["/ready", "/ready/", "//ready?from=lb", "/health/"] {
        assert!(server.get(path).await.starts_with("HTTP/1.1 200 "), "{path}");
    }
    assert!(server.get("/ready/x").await.starts_with("HTTP/1.1 429 "));
    let full = serve(quick(), AdmissionLimits { connections: 0, ..limits() }, &[]).await;
    assert!(full.get("/ready").await.starts_with("HTTP/1.1 503 "), "a full node is not ready");
}

#[tokio::test]
async fn refusals_are_reported_for_the_setting_behind_them() {
    for (setting, limits) in [
        ("RELAY_MAX_CONNECTIONS", AdmissionLimits { connections: 0, ..limits() }),
        ("RELAY_ADDRESS_MAX_CONNECTIONS", AdmissionLimits { connections_per_address: 0, ..limits() }),
        ("RELAY_ADDRESS_RATE_LIMIT", AdmissionLimits { requests_per_minute: NonZeroU32::MIN, ..limits() }),
    ] {
        let server = serve(quick(), limits, &[]).await;
        for _ in 0..2 {
            server.raw(&post("/limited", "1")).await;
        }
        assert!(server.edge.metrics.refusal_log.since_last_line(setting) > 0, "{setting}");
    }
}

fn handshake(client: &str) -> String {
    format!(
        "GET /ws HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nX-Forwarded-For: {client}\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    )
}

#[tokio::test]
async fn clients_behind_a_trusted_proxy_are_counted_by_their_own_addresses() {
    let one = AdmissionLimits { connections_per_address: 1, ..limits() };
    let mut server = serve(quick(), one, &["127.0.0.0/8"]).await;
    let mut first = TcpStream::connect(server.address).await.unwrap();
    first.write_all(handshake("198.51.100.7").as_bytes()).await.unwrap();
    assert_eq!(server.sessions.recv().await.unwrap().client.address.to_string(), "198.51.100.7");
    let mut second = TcpStream::connect(server.address).await.unwrap();
    second.write_all(handshake("198.51.100.8").as_bytes()).await.unwrap();
    assert_eq!(server.sessions.recv().await.unwrap().client.address.to_string(), "198.51.100.8");
    let mut third = TcpStream::connect(server.address).await.unwrap();
    third.write_all(handshake("198.51.100.7").as_bytes()).await.unwrap();
    let mut answer = [0; 12];
    third.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"HTTP/1.1 429");
}

#[tokio::test]
async fn handshakes_cost_the_address_its_requests() {
    let two = AdmissionLimits { requests_per_minute: NonZeroU32::new(2).unwrap(), ..limits() };
    let server = serve(quick(), two, &[]).await;
    let _open = (server.connect().await, server.connect().await);
    match connect_async(format!("ws://{}/ws", server.address)).await {
        Err(Error::Http(response)) => {
            assert_eq!(response.status(), 429);
            assert!(response.headers().contains_key("retry-after"));
        }
        other => panic!("let in: {other:?}"),
    }
}

#[tokio::test]
async fn unknown_paths_are_404_also_for_handshakes() {
    let server = server().await;
    match connect_async(format!("ws://{}/elsewhere", server.address)).await {
        Err(Error::Http(response)) => assert_eq!(response.status(), 404),
        other => panic!("let in: {other:?}"),
    }
    let answer = server.get("/x?y=1").await;
    let expected = r#"{"message":"Route GET:/x?y=1 not found","error":"Not Found","statusCode":404}"#;
    assert!(answer.starts_with("HTTP/1.1 404 ") && answer.ends_with(expected), "{answer}");
    assert!(server.get("/health/x").await.starts_with("HTTP/1.1 404 "));
    assert!(server.get("/health/").await.starts_with("HTTP/1.1 200 "));
    assert!(server.get("/body").await.contains("Route GET:/body not found"));
    assert!(server.get("//health").await.starts_with("HTTP/1.1 200 "));
    assert!(server.get("/ws").await.starts_with("HTTP/1.1 426 "));
}

#[tokio::test]
async fn bodies_are_read_up_to_the_limit() {
    let server = serve(EdgeSettings { max_message_size: 6, ..quick() }, limits(), &[]).await;
    assert!(server.raw(&post("/body", "[1, 2]")).await.ends_with("[1, 2]"));
    assert!(server.raw(&post("/body", "[1, 22]")).await.starts_with("HTTP/1.1 413 "));
    assert!(server.raw(&post("/body", "null")).await.starts_with("HTTP/1.1 400 "));
}

fn post(path: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: application/json\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    )
}

/// More than the buffers of a connection hold.
const LONG_BODY_BYTES: usize = 64 << 20;

#[tokio::test]
async fn a_client_gets_a_rejection_although_it_is_still_sending_the_body() {
    let one = AdmissionLimits { requests_per_minute: NonZeroU32::MIN, ..limits() };
    let server = serve(quick(), one, &[]).await;
    let body = "1".repeat(LONG_BODY_BYTES);
    assert!(server.raw(&post("/limited", &body)).await.starts_with("HTTP/1.1 413 "));
    assert!(server.raw(&post("/limited", &body)).await.starts_with("HTTP/1.1 429 "));
    let chunked = format!(
        "POST /body HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\
         Content-Type: application/json\r\n\r\n{LONG_BODY_BYTES:x}\r\n{body}\r\n0\r\n\r\n"
    );
    assert!(server.raw(&chunked).await.starts_with("HTTP/1.1 413 "));
}

#[tokio::test]
async fn a_client_gets_a_response_although_no_route_reads_its_body() {
    let server = server().await;
    let body = "1".repeat(LONG_BODY_BYTES);
    for (path, status) in [("/elsewhere", 404), ("/health", 404), ("/unavailable", 503)] {
        let answer = server.raw(&post(path, &body)).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {answer}");
    }
}

#[tokio::test]
async fn a_client_that_expects_100_continue_gets_none_for_a_body_that_is_refused() {
    let server = server().await;
    for (path, status) in [("/body", 413), ("/elsewhere", 404)] {
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nExpect: 100-continue\r\n\
             Content-Length: {LONG_BODY_BYTES}\r\n\r\n"
        );
        assert!(server.raw(&head).await.starts_with(&format!("HTTP/1.1 {status} ")), "{path}");
    }
}

/// Sends a request that leaves the connection open, and returns the response.
async fn ask(stream: &mut TcpStream) -> String {
    stream.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"ok") && stream.read_buf(&mut answer).await.unwrap() > 0 {}
    String::from_utf8(answer).unwrap()
}

#[tokio::test(start_paused = true)]
async fn idle_connections_of_trusted_proxies_stay_open_unless_the_node_is_almost_full() {
    let (clock, settings) = (Clock::hold(), EdgeSettings::default());
    let almost_full = EdgeSettings { max_proxy_keep_alives: 0, ..settings.clone() };
    let server = serve(settings.clone(), limits(), &["127.0.0.0/8"]).await;
    let mut kept = TcpStream::connect(server.address).await.unwrap();
    assert!(ask(&mut kept).await.ends_with("ok"));
    for other in [serve(settings, limits(), &[]).await, serve(almost_full, limits(), &["127.0.0.0/8"]).await] {
        let mut idle = TcpStream::connect(other.address).await.unwrap();
        assert!(ask(&mut idle).await.ends_with("ok"));
        clock.expires(other.edge.settings.keep_alive, || other.edge.metrics.edge.connections.get() == 0).await;
        idle.read_to_end(&mut Vec::new()).await.unwrap();
    }
    assert!(ask(&mut kept).await.ends_with("ok"));
}

#[tokio::test]
async fn a_port_that_stops_ends_idle_http_and_lets_websockets_finish() {
    let server = server().await;
    let mut ws = server.connect().await;
    let mut idle = TcpStream::connect(server.address).await.unwrap();
    idle.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    idle.read_u8().await.unwrap();
    server.stop.cancel();
    idle.read_to_end(&mut Vec::new()).await.unwrap();
    ws.send("still here".into()).await.unwrap();
    assert_eq!(next(&mut ws).await, Message::Text("still here".into()));
    let supervisor = server.edge.supervisor.clone();
    let stopping = tokio::spawn(async move { supervisor.stop(Duration::from_secs(20)).await });
    assert_eq!(close_of(&mut ws).await, closed(1012, "service restart"));
    drop(ws);
    assert!(stopping.await.unwrap().is_empty());
}

#[tokio::test]
async fn a_port_that_stops_still_serves_clients_that_have_connected() {
    let server = serve(EdgeSettings { handshake_timeout: Duration::from_secs(3600), ..quick() }, limits(), &[]).await;
    let connect = || std::net::TcpStream::connect(server.address).unwrap();
    let (mut accepted, silent) = (connect(), connect());
    server.until(|edge| edge.metrics.edge.connections.get() == 2).await;
    // The accept loop runs on this thread, so it has not seen this connection when it is told to stop.
    let mut waiting = connect();
    server.stop.cancel();
    for client in [&mut accepted, &mut waiting] {
        client.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    }
    for (client, expected) in [(accepted, "HTTP/1.1 200 OK"), (waiting, "HTTP/1.1 200 OK"), (silent, "")] {
        client.set_nonblocking(true).unwrap();
        let (mut client, mut answer) = (TcpStream::from_std(client).unwrap(), String::new());
        let ended = tokio::time::timeout(Duration::from_secs(20), client.read_to_string(&mut answer)).await;
        ended.expect("the connection stays open").unwrap();
        assert_eq!(answer.lines().next().unwrap_or_default(), expected);
    }
}

/// Load balancers that forward TCP send this header.
#[tokio::test]
async fn a_trusted_proxy_may_name_the_client_before_the_first_request() {
    let one = AdmissionLimits { connections_per_address: 1, ..limits() };
    let mut server = serve(quick(), one, &["127.0.0.0/8"]).await;
    let mut open = Vec::new();
    for client in ["198.51.100.7", "198.51.100.8"] {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        let header = format!("PROXY TCP4 {client} 10.0.0.1 4711 8080\r\n");
        stream.write_all((header + &handshake("203.0.113.9")).as_bytes()).await.unwrap();
        assert_eq!(server.sessions.recv().await.unwrap().client.address.to_string(), client, "it has said so itself");
        open.push(stream);
    }
    let mut again = TcpStream::connect(server.address).await.unwrap();
    again.write_all(b"PROXY TCP4 198.51.100.7 10.0.0.1 4711 8080\r\nGET /body HTTP/1.1\r\n\r\n").await.unwrap();
    let mut answer = [0; 12];
    again.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"HTTP/1.1 429");
}

#[tokio::test]
async fn clients_of_a_proxy_behind_a_load_balancer_are_counted_by_their_own_addresses() {
    let one = AdmissionLimits { connections_per_address: 1, ..limits() };
    let mut server = serve(quick(), one, &["127.0.0.0/8", "203.0.113.0/24"]).await;
    let mut open = Vec::new();
    for (client, status) in [("198.51.100.7", "101"), ("198.51.100.8", "101"), ("198.51.100.7", "429")] {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        let header = "PROXY TCP4 203.0.113.9 10.0.0.1 4711 8080\r\n";
        stream.write_all((header.to_owned() + &handshake(client)).as_bytes()).await.unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(answer, format!("HTTP/1.1 {status}").as_bytes(), "{client}");
        open.push(stream);
    }
    assert_eq!(server.sessions.recv().await.unwrap().client.address.to_string(), "198.51.100.7");
}
