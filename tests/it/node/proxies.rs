//! The port for clients, behind proxies and load balancers.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::admin::printed;
use crate::support::{Process, TestNode, http, in_time};

#[tokio::test]
async fn a_request_may_have_as_many_headers_as_proxies_add() {
    let node = TestNode::start(&[]).await;
    for (headers, expected) in [(100, "HTTP/1.1 200 "), (101, "HTTP/1.1 431 ")] {
        let more: String = (1..headers).map(|number| format!("X-{number}: 1\r\n")).collect();
        let mut stream = TcpStream::connect(node.public).await.unwrap();
        stream.write_all(format!("GET /health HTTP/1.1\r\nHost: x\r\n{more}\r\n").as_bytes()).await.unwrap();
        let mut answer = [0; 13];
        in_time("an answer", stream.read_exact(&mut answer)).await.unwrap();
        assert_eq!(str::from_utf8(&answer).unwrap(), expected, "{headers} headers");
    }
}

#[tokio::test]
async fn the_log_names_the_setting_for_a_proxy_whose_clients_share_one_limit() {
    let settings = [("RELAY_ADDRESS_MAX_CONNECTIONS", "1"), ("RELAY_LOG_LEVEL", "warn")];
    let mut process = Process::start_with_log(&settings).await;
    let _first = TcpStream::connect(process.public).await.unwrap();
    let second = http(process.public, "GET", "/ws").header("x-forwarded-for", "198.51.100.7").send().await;
    assert_eq!(second.status, 429);
    while !process.log_line().await.expect("there is a warning").contains("RELAY_TRUSTED_PROXIES") {}
}

#[tokio::test]
async fn a_connection_that_does_not_speak_http_1_is_logged() {
    for start in ["PROXY TCP4 198.51.100.7 10.0.0.1 4711 8080\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
        let mut process = Process::start_with_log(&[("RELAY_LOG_LEVEL", "info")]).await;
        let mut stream = TcpStream::connect(process.public).await.unwrap();
        stream.write_all(start.as_bytes()).await.unwrap();
        while !process.log_line().await.expect("there is a line").contains("does not speak HTTP/1.1") {}
    }
}

#[tokio::test]
async fn a_blocked_client_does_not_get_back_in_by_a_header_of_its_own() {
    let node = TestNode::start(&[("RELAY_TRUSTED_PROXIES", "127.0.0.1")]).await;
    printed(node.node().admin, &["block", "198.51.100.7"]).await;
    for (name, own) in [("forwarded", "for=192.0.2.1"), ("x-real-ip", "192.0.2.1")] {
        for list in ["198.51.100.7", "192.0.2.1, 198.51.100.7", "é, 198.51.100.7"] {
            let post = http(node.public, "POST", &format!("/v1/mailboxes/{:064}", 1)).body("hello");
            assert_eq!(post.header(name, own).header("x-forwarded-for", list).send().await.status, 403, "{list}");
        }
    }
}
