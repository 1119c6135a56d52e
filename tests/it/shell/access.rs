//! Getting into a relay with TLS, a proxy, a token or Noise, and the cause that is named when that fails.

use tokio::io::{AsyncBufReadExt, BufReader};

use super::{Shell, ended};
use crate::support::node::TestNode;
use crate::support::tcp_proxy::TcpProxy;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::{free_address, get, http_proxy, in_time, until};

const SECRET: (&str, &str) = ("RELAY_AUTH_SECRET", "the secret of the application, long enough");
const SEND: &str = "echo hi | waystation send --key alice.key $BOB";

#[tokio::test]
async fn tls_needs_a_trusted_certificate_and_passes_a_proxy() {
    let files = TlsFiles::new(&Authority::new(), &["localhost"]);
    let (certificate, key) = (files.path("cert.pem"), files.path("key.pem"));
    let settings =
        [("RELAY_TLS_CERT", &*certificate), ("RELAY_TLS_KEY", &key), ("RELAY_TLS_LISTEN_ADDR", "127.0.0.1:0")];
    let (node, mut shell) = Shell::at_new_node(&settings).await;
    let tls = node.node().tls.unwrap();
    shell.set("WAYSTATION_URL", &format!("https://localhost:{}", tls.port()));
    shell.fails(SEND, 1, "--ca").await;
    shell.fails(&format!("{SEND} --url wss://{}", node.public), 1, "for a port without TLS").await;
    shell.fails(&format!("{SEND} --ca bob.key"), 1, "holds no certificate").await;
    shell.succeeds(&format!("{SEND} --ca {}", files.path("ca.pem"))).await;
    let ca = files.path("ca.pem");
    shell.succeeds(&format!("SSL_CERT_FILE={ca} waystation receive --key alice.key")).await;

    let socks = format!("export HTTPS_PROXY=socks5h://127.0.0.1:1 WAYSTATION_CA_FILE={};", files.path("ca.pem"));
    shell.fails(&format!("{socks} {SEND}"), 64, "HTTPS_PROXY is no http://").await;
    shell.succeeds(&format!("{socks} NO_PROXY=localhost waystation receive --key bob.key --from $BOB")).await;

    let (proxy, mut requests) = http_proxy::start(tls).await;
    shell.set("HTTPS_PROXY", &proxy);
    shell.set("WAYSTATION_CA_FILE", &files.path("ca.pem"));
    assert_eq!(shell.bobs_mail().await, "hi\n");
    assert!(requests.try_recv().unwrap().starts_with("CONNECT localhost:"));
}

#[tokio::test]
async fn a_token_comes_from_a_file_or_the_environment_and_is_never_shown() {
    let (_node, mut shell) = Shell::at_new_node(&[SECRET]).await;
    shell.fails(SEND, 1, "pass --token-file, or set WAYSTATION_TOKEN (token_missing)").await;
    shell.fails("waystation receive --key bob.key --follow", 1, "token_missing").await;
    shell.fails(&format!("{SEND} --token-file /dev/null"), 1, "holds no token").await;

    shell.set(SECRET.0, SECRET.1);
    let token = shell.succeeds("waystation token --subject alice").await;
    std::fs::write(shell.path("token"), format!("\u{feff}Bearer {}\r\n", token.trim())).unwrap();
    shell.succeeds(&format!("{SEND} --token-file token")).await;
    shell.set("WAYSTATION_TOKEN", &format!("\"{}\"", token.trim()));
    assert_eq!(shell.bobs_mail().await, "hi\n");

    let forged = shell.succeeds("RELAY_AUTH_SECRET=$BOB waystation token --subject alice").await;
    shell.set("WAYSTATION_TOKEN", &forged);
    for (options, cause) in [("", "token_signature"), ("--token-file $WAYSTATION_TOKEN", "cannot read the token")] {
        assert!(!shell.fails(&format!("{SEND} {options}"), 1, cause).await.stderr.contains(forged.trim()));
    }
}

#[tokio::test]
async fn a_follower_waits_for_its_token_file_to_be_renewed() {
    let (node, mut shell) = Shell::at_new_node(&[SECRET]).await;
    shell.set(SECRET.0, SECRET.1);
    shell.succeeds("waystation token --subject alice >long").await;
    shell.set("WAYSTATION_TOKEN_FILE", "long");
    shell.send_to_bob("before").await;
    let receive = "waystation receive --key bob.key --token-file short --follow --count 2";
    let mut follower = shell.start(&format!("waystation token --subject bob --ttl 10s >short; {receive}"));
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    let mut warnings = BufReader::new(follower.stderr.take().unwrap()).lines();
    assert_eq!(in_time("the first message is printed", lines.next_line()).await.unwrap().unwrap(), "before");

    assert!(in_time("the token expires", warnings.next_line()).await.unwrap().unwrap().contains("token_expired"));
    let refusals = || crate::support::metrics::count(&node.node().metrics.edge.not_admitted, "token_expired");
    let before = refusals();
    until("the old token is refused twice", || refusals() >= before + 2).await;
    std::fs::copy(shell.path("long"), shell.path("short")).unwrap();
    shell.send_to_bob("after").await;
    assert_eq!(in_time("the second message is printed", lines.next_line()).await.unwrap().unwrap(), "after");
    assert_eq!(ended(follower).await.code, Some(0));
}

#[tokio::test]
async fn a_relay_that_requires_noise_is_reached_with_its_key_in_the_url() {
    let (node, mut shell) = Shell::at_new_node(&[("RELAY_REQUIRE_NOISE_ENCRYPTION", "true")]).await;
    shell.fails(SEND, 1, "noise_required").await;
    let key = get(node.public, "/pubkey").await.text;
    shell.set("WAYSTATION_URL", &format!("ws://{}#{key}", node.public));
    let photo = shell.random_file("photo", 200_000);
    shell.succeeds("waystation send --key alice.key --file photo $BOB").await;
    assert!(shell.run("waystation receive --key bob.key").await.stdout == photo);
}

#[tokio::test]
async fn a_wrong_url_fails_at_once_with_the_cause_for_each_node() {
    let (_node, shell) = Shell::at_new_node(&[("RELAY_SERVICES", "vault")]).await;
    shell.id("alice").await;
    let both = shell.fails(&format!("{SEND} --url ws://{} --url $WAYSTATION_URL", free_address()), 1, "running?").await;
    assert!(both.stderr.contains("mailbox") && both.stderr.lines().count() == 2, "{}", both.stderr);
    shell.fails(&format!("{SEND} --url relay.example"), 64, "must begin with ws://").await;
    let hidden = shell.fails(&format!("{SEND} --url ws://user:hunter2@localhost"), 64, "password").await;
    assert!(!hidden.stderr.contains("hunter2"));
}

#[tokio::test]
async fn a_relay_that_is_down_at_the_start_is_waited_for_on_request() {
    let (node, address) = (TestNode::start(&[]).await, free_address());
    let shell = Shell::new(address).await;
    shell.id("alice").await;
    let mut sender = shell.start(&format!("{SEND} --retry-for 1m"));
    let mut warnings = BufReader::new(sender.stderr.take().unwrap()).lines();
    assert!(in_time("the sender warns", warnings.next_line()).await.unwrap().unwrap().contains("cannot connect"));
    let _proxy = TcpProxy::start_at(address, &[node.public]).await;
    assert_eq!((ended(sender).await.code, node.count_blobs()), (Some(0), 1));
}
