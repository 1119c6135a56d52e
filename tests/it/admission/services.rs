//! Tokens that list the services for which they are good.

use serde_json::{Value, json};

use super::{SECRET, call, check, expect_close, mailbox, signed_with, socket, token, verdict};
use crate::support::application::{Application, handshake};
use crate::support::process::waystation;
use crate::support::{TestNode, VAULT, envelope, id};

fn listing(services: impl Into<Value>) -> String {
    signed_with(SECRET.1, json!({"waystation_services": services.into()}))
}

#[tokio::test]
async fn each_route_needs_its_own_service() {
    let node = TestNode::start(&[SECRET]).await;
    let routes = [
        ("GET", "/stats", "vault"),
        ("POST", "/relay/request", "vault"),
        ("GET", "/pubkey", "mailbox"),
        ("GET", "/v1/turn-credentials", "turn"),
        ("POST", "/v1/peers/x", "p2p mailbox"),
    ];
    for service in ["vault", "mailbox", "p2p", "turn"] {
        for (method, path, needed) in routes {
            let reply = call(node.public, method, path, &listing([service])).await;
            assert_eq!(reply.status != 401, needed.contains(service), "{service} at {path}");
        }
    }
    for good in [json!(["later", "mailbox"]), json!("turn, Mailboxes")] {
        assert_eq!(verdict(node.public, &listing(good)).await, "Stored");
    }
    for bad in [json!([]), json!(""), json!(true), json!({"mailbox": true}), json!(["vault"])] {
        assert_eq!(verdict(node.public, &listing(bad)).await, "token_service");
    }
    assert_eq!(verdict(node.public, &signed_with(SECRET.1, json!({"scope": "openid"}))).await, "Stored");
}

#[tokio::test]
async fn a_websocket_needs_the_service_that_it_uses_also_when_it_renews() {
    let node = TestNode::start(&[SECRET]).await;
    for path in ["/", "/any"] {
        let opened = socket(node.public, path, &listing("vault")).await;
        expect_close(&mut Application::attempt_on(opened, handshake(&id('a'))).await.socket, 4401, "token_service")
            .await;
    }
    expect_close(&mut socket(node.public, "/ws", &listing("mailbox")).await, 4401, "token_service").await;
    let mut agent = socket(node.public, "/", &token("first")).await;
    agent.send_raw(format!("Bearer {}", listing("mailbox"))).await;
    agent.send_frame("request", envelope(VAULT, "req_1")).await;
    expect_close(&mut agent, 4401, "token_service").await;

    let mut client = mailbox(node.public, &token("first"), 1).await;
    client.socket.send_raw(format!("Bearer {}", listing("mailbox"))).await;
    client.ping().await;
    client.socket.send_raw(format!("Bearer {}", listing("vault"))).await;
    expect_close(&mut client.socket, 4401, "token_service").await;
}

#[tokio::test]
async fn the_command_issues_and_shows_the_list() {
    let mut command = waystation(&["token", "--subject", "ann", "--services", "libp2p,mailbox"]);
    command.envs([SECRET]);
    let issued = String::from_utf8(command.output().await.unwrap().stdout).unwrap();
    check(&[SECRET], &issued, &["admitted", "[mailbox,p2p]"]).await;
    assert!(!command.args(["--services", "mail"]).output().await.unwrap().status.success());
}
