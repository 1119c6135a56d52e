//! Access to the admin port, and its health and reflection services.

use std::net::SocketAddr;

use futures::TryStreamExt;
use tonic::metadata::MetadataValue;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Streaming};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use waystation::admin::proto::{
    DrainRequest, GetLogFilterRequest, NodeStatusRequest, SetLogFilterRequest, WatchMembersRequest,
};
use waystation::admin_client::AdminClient;

use crate::support::admin::{LONG_DRAIN, admin, channel, run};
use crate::support::cluster::all_catch_up;
use crate::support::metrics::metric_is;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::{
    Process, SEED, TestAgent, TestNode, TestVault, VAULT, as_settings, free_address, get, in_time, is_open, until_async,
};

const TOKEN: &str = "0123456789abcdef-token";

fn token_file(text: &str) -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, text).unwrap();
    let name = file.to_str().unwrap().to_owned();
    (dir, name)
}

async fn status_with(address: SocketAddr, shown: Option<&str>) -> Code {
    let mut request = Request::new(NodeStatusRequest {});
    if let Some(shown) = shown {
        request.metadata_mut().insert("authorization", MetadataValue::try_from(shown).unwrap());
    }
    let mut client = AdminClient::new(channel(address).await);
    client.node_status(request).await.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[tokio::test]
async fn without_a_token_all_callers_on_loopback_are_accepted() {
    let node = TestNode::start(&[]).await;
    assert_eq!(status_with(node.node().admin, None).await, Code::Ok);
}

#[tokio::test]
async fn with_a_token_only_callers_that_send_it_are_accepted() {
    let (_dir, file) = token_file(&format!("{TOKEN}\n"));
    let node = TestNode::start(&[("RELAY_ADMIN_TOKEN_FILE", &file)]).await;
    let address = node.node().admin;
    for wrong in [None, Some(""), Some("Bearer"), Some("Bearer "), Some(TOKEN), Some("Basic 0123456789abcdef-token")] {
        assert_eq!(status_with(address, wrong).await, Code::Unauthenticated, "{wrong:?}");
    }
    for wrong in [&TOKEN[1..], &TOKEN[..TOKEN.len() - 1], &format!("{TOKEN}x"), &TOKEN.to_uppercase()] {
        let shown = format!("Bearer {wrong}");
        assert_eq!(status_with(address, Some(&shown)).await, Code::Unauthenticated, "{wrong:?}");
    }
    assert_eq!(status_with(address, Some(&format!("bearer {TOKEN}"))).await, Code::Ok);
    // Without it, no call changes anything, and reflection lists none.
    let refused = admin(&node).await.drain(DrainRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
    assert!(!node.node().vault.is_draining());
    assert_eq!(reflected(address).await.unwrap_err(), Code::Unauthenticated);
    // Health needs no token, because probes have none.
    serves(address).await;

    let good = run(address, &["--token-file", &file, "status"]).await;
    assert!(good.status.success(), "{good:?}");
    let bad = run(address, &["status"]).await;
    let stderr = String::from_utf8_lossy(&bad.stderr).into_owned();
    assert_eq!(bad.status.code(), Some(1));
    assert!(stderr.contains("RELAY_ADMIN_TOKEN_FILE"), "{stderr}");
}

#[tokio::test]
async fn with_an_authority_only_callers_with_its_certificates_are_accepted_and_logged_by_name() {
    let (server_side, client_side, stranger) = (Authority::new(), Authority::new(), Authority::new());
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (cert, key) = server_side.certify("relay.test");
    let (cert, key) = (write("cert.pem", &cert), write("key.pem", &key));
    let address = free_address();
    let settings = [
        ("RELAY_ADMIN_ADDR", address.to_string()),
        ("RELAY_ADMIN_TLS_CERT", cert),
        ("RELAY_ADMIN_TLS_KEY", key),
        ("RELAY_ADMIN_TLS_CA", client_side.file()),
        ("SSL_CERT_FILE", stranger.file()),
        ("RELAY_LOG_LEVEL", "info".to_owned()),
    ];
    let mut process = Process::start_with_log(&as_settings(&settings)).await;

    let call = async |identity: Option<(String, String)>| {
        let ca = std::fs::read(server_side.file()).unwrap();
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)).domain_name("relay.test");
        let tls = match identity {
            Some((cert, key)) => tls.identity(Identity::from_pem(cert, key)),
            None => tls,
        };
        let endpoint = Endpoint::from_shared(format!("https://{address}")).unwrap().tls_config(tls).unwrap();
        let channel = in_time("TLS with the port for operators", endpoint.connect()).await.ok()?;
        AdminClient::new(channel).get_log_filter(GetLogFilterRequest {}).await.ok()
    };
    assert!(call(None).await.is_none(), "no certificate");
    assert!(call(Some(stranger.certify_as("ops.test"))).await.is_none(), "one of another authority");
    let (cert, key) = client_side.certify_as("ops.test");
    assert_eq!(call(Some((cert.clone(), key.clone()))).await.unwrap().into_inner().filter, "info");

    let files = (write("ops.pem", &cert), write("ops.key", &key));
    let authority = server_side.file();
    let tls = ["--ca", &authority, "--cert", &files.0, "--key", &files.1, "--server-name", "relay.test"];
    let output = run(address, &[&tls[..], &["log", "debug"]].concat()).await;
    assert!(output.status.success(), "{output:?}");
    loop {
        let line = process.log_line().await.expect("the call is in the log");
        if line.contains("SetLogFilter") {
            assert!(line.contains("127.0.0.1:") && line.contains("certificate ops.test"), "{line}");
            break;
        }
    }
}

#[tokio::test]
async fn an_error_names_the_missing_tls_option() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let files = TlsFiles::with(&authority.certify("relay.test"), &authority.pem());
    let node = TestNode::start(&as_settings(&files.settings("RELAY_ADMIN_TLS"))).await;
    let other = TlsFiles::with(&stranger.certify("ops.test"), &authority.pem());
    let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| other.path(name));
    let tls = ["--ca", &ca, "--server-name", "relay.test"];
    let untrusted = ["--cert", &cert, "--key", &key];
    for (options, expected) in [
        (vec![], "with --ca"),
        (tls.to_vec(), "asks for a client certificate, so give --cert and --key"),
        ([tls, untrusted].concat(), "does not trust the certificate of --cert"),
    ] {
        let output = run(node.node().admin, &[&options[..], &["status"]].concat()).await;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code() == Some(1) && stderr.contains(expected), "{options:?}: {stderr}");
    }
}

#[tokio::test]
async fn a_changed_token_replaces_the_old_one() {
    const NEW: &str = "fedcba9876543210-token";
    let (_dir, file) = token_file(TOKEN);
    let node = TestNode::start(&[("RELAY_ADMIN_TOKEN_FILE", &file)]).await;
    let address = node.node().admin;
    let reloads =
        |outcome: &str| format!(r#"waystation_reloads_total{{files="the token of operators",outcome="{outcome}"}}"#);
    std::fs::write(&file, "short").unwrap();
    metric_is(node.public, &reloads("broken"), |count| count == 1.0).await;
    assert_eq!(
        status_with(address, Some(&format!("Bearer {TOKEN}"))).await,
        Code::Unauthenticated,
        "the old one has ended"
    );
    assert_eq!(status_with(address, Some("Bearer ")).await, Code::Unauthenticated);
    std::fs::write(&file, NEW).unwrap();
    metric_is(node.public, &reloads("taken"), |count| count == 1.0).await;
    assert_eq!(status_with(address, Some(&format!("Bearer {TOKEN}"))).await, Code::Unauthenticated);
    assert_eq!(status_with(address, Some(&format!("Bearer {NEW}"))).await, Code::Ok);
}

#[tokio::test]
async fn a_secondary_token_is_accepted_until_its_file_is_emptied() {
    const NEW: &str = "fedcba9876543210-token";
    let ((_dir, file), (_other, second)) = (token_file(TOKEN), token_file(NEW));
    let settings = [("RELAY_ADMIN_TOKEN_FILE", &*file), ("RELAY_ADMIN_SECONDARY_TOKEN_FILE", &second)];
    let node = TestNode::start(&settings).await;
    let status = async |token: &str| status_with(node.node().admin, Some(&format!("Bearer {token}"))).await;
    assert_eq!((status(TOKEN).await, status(NEW).await), (Code::Ok, Code::Ok));
    for wrong in ["", &NEW[1..], "another"] {
        assert_eq!(status(wrong).await, Code::Unauthenticated, "{wrong:?}");
    }
    metric_is(node.public, r#"waystation_secondary_secret_uses_total{secret="admin"}"#, |uses| uses == 1.0).await;

    std::fs::write(&file, NEW).unwrap();
    std::fs::write(&second, "").unwrap();
    for name in ["the token of operators", "the secondary token of operators"] {
        let taken = format!(r#"waystation_reloads_total{{files="{name}",outcome="taken"}}"#);
        metric_is(node.public, &taken, |count| count == 1.0).await;
    }
    assert_eq!((status(TOKEN).await, status(NEW).await), (Code::Unauthenticated, Code::Ok));
    assert_eq!(status("").await, Code::Unauthenticated, "an empty file is no token");
}

#[tokio::test]
async fn changed_certificates_and_authorities_take_effect_without_a_restart() {
    let (before, after) = (Authority::new(), Authority::new());
    let files = TlsFiles::with(&before.certify("relay.test"), &before.pem());
    let node = TestNode::start(&as_settings(&files.settings("RELAY_ADMIN_TLS"))).await;
    let address = node.node().admin;
    // The operator has a certificate of this authority, and trusts no other.
    let call = async |authority: &Authority| {
        let (cert, key) = authority.certify("ops.test");
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(authority.pem()));
        let tls = tls.domain_name("relay.test").identity(Identity::from_pem(cert, key));
        let endpoint = Endpoint::from_shared(format!("https://{address}")).unwrap().tls_config(tls).unwrap();
        let channel = in_time("TLS with the port for operators", endpoint.connect()).await.ok()?;
        AdminClient::new(channel).node_status(NodeStatusRequest {}).await.ok()
    };
    assert!(call(&before).await.is_some() && call(&after).await.is_none());
    files.write("ca.pem", &after.pem());
    files.write_certified(&after.certify("relay.test"));
    until_async("the new files are in force", async || call(&after).await.is_some()).await;
    assert!(call(&before).await.is_none());
}

#[tokio::test]
async fn reflection_lists_the_services_and_health_reports_a_drain() {
    let node = TestNode::start(&[("RELAY_DRAIN_TIMEOUT_SECS", "300")]).await;
    let address = node.node().admin;
    let services = reflected(address).await.unwrap();
    for expected in ["waystation.admin.v1.Admin", "grpc.health.v1.Health"] {
        assert!(services.iter().any(|name| name == expected), "{services:?}");
    }
    serves(address).await;
    let _clients = open_request(&node).await;
    let mut client = admin(&node).await;
    let mut watch = watch(address, "waystation.admin.v1.Admin").await;
    becomes(&mut watch, ServingStatus::Serving).await;
    client.drain(LONG_DRAIN).await.unwrap();
    becomes(&mut watch, ServingStatus::NotServing).await;
}

#[tokio::test]
async fn an_invalid_log_filter_is_refused_with_its_reason() {
    let node = TestNode::start(&[]).await;
    let refused = admin(&node).await.set_log_filter(SetLogFilterRequest { filter: "loud".to_owned() }).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().contains("directives"), "{refused}");
}

/// A node that still looks for others, or drains, gets no clients, whichever probe its platform uses.
#[tokio::test]
async fn the_health_service_agrees_with_ready_while_a_node_joins_serves_and_drains() {
    let [seed, public, operators] = [(); 3].map(|()| free_address());
    let starting = tokio::spawn(async move {
        let (public, operators) = (public.to_string(), operators.to_string());
        let settings = [
            ("RELAY_LISTEN_ADDR", &*public),
            ("RELAY_ADMIN_ADDR", &operators),
            ("RELAY_JOIN_TIMEOUT_SECS", "300"),
            ("RELAY_DRAIN_TIMEOUT_SECS", "300"),
        ];
        TestNode::named("late", "health-and-ready", &seed.to_string(), &settings).await
    });
    is_open(operators).await;
    let mut watch = watch(operators, "").await;
    assert_eq!(watch.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
    is_open(public).await;
    get(public, "/ready").await.expect(503);

    let gossip = seed.to_string();
    let _first = TestNode::named("first", "health-and-ready", "", &[("RELAY_GOSSIP_ADDR", &gossip)]).await;
    becomes(&mut watch, ServingStatus::Serving).await;
    get(public, "/ready").await.expect(200);

    let node = starting.await.unwrap();
    let _clients = open_request(&node).await;
    admin(&node).await.drain(LONG_DRAIN).await.unwrap();
    get(public, "/ready").await.expect(503);
    becomes(&mut watch, ServingStatus::NotServing).await;
}

#[tokio::test]
async fn idle_channels_make_room_and_streams_run_until_the_node_stops() {
    let address = free_address();
    let process = Process::start(&[("RELAY_ADMIN_ADDR", &address.to_string())]).await;
    let follow = async || AdminClient::new(channel(address).await).watch_members(WatchMembersRequest {}).await;
    let (mut streams, mut leaked) = (Vec::new(), Vec::new());
    for _ in 0..64 {
        streams.push(follow().await.unwrap().into_inner());
    }
    // An eviction may come before the call, here and below.
    until_async("watchers leave room", async || {
        let followed = follow().await;
        assert!(followed.is_err());
        followed.is_err_and(|status| status.code() == Code::ResourceExhausted)
    })
    .await;
    for _ in 0..20 {
        leaked.push(channel(address).await);
    }
    until_async("an operator gets in", async || status_with(address, None).await == Code::Ok).await;
    metric_is(process.public, r#"waystation_admin_refused_total{reason="idle"}"#, |closed| closed >= 20.0).await;
    metric_is(process.public, "waystation_admin_connections", |open| open == 64.0).await;
    process.sigterm();
    for stream in streams {
        let cut = in_time("the stream ends", stream.try_collect::<Vec<_>>()).await.unwrap_err();
        assert_eq!((cut.code(), cut.message()), (Code::Unavailable, "the node has stopped"));
    }
}

/// Keeps a drain from ending, by a request that the vault does not answer. An idle socket would be closed at once.
async fn open_request(node: &TestNode) -> (TestVault, TestAgent) {
    all_catch_up(std::slice::from_ref(node)).await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    let mut agent = TestAgent::connect(node.public).await;
    agent.ask(VAULT, "open").await;
    vault.expect_request("open").await;
    (vault, agent)
}

/// Watches the health of a service.
async fn watch(address: SocketAddr, service: &str) -> Streaming<HealthCheckResponse> {
    let mut client = HealthClient::new(channel(address).await);
    client.watch(HealthCheckRequest { service: service.to_owned() }).await.unwrap().into_inner()
}

/// Waits until the node is healthy.
async fn serves(address: SocketAddr) {
    becomes(&mut watch(address, "").await, ServingStatus::Serving).await;
}

/// Waits for this status. Others may be repeated before it.
async fn becomes(watch: &mut Streaming<HealthCheckResponse>, status: ServingStatus) {
    in_time("health changes", async { while watch.message().await.unwrap().unwrap().status() != status {} }).await;
}

/// The services that reflection lists.
async fn reflected(address: SocketAddr) -> Result<Vec<String>, Code> {
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut client = ServerReflectionClient::new(channel(address).await);
    let asked = client.server_reflection_info(tokio_stream::once(request)).await;
    let answer = asked.map_err(|status| status.code())?.into_inner().message().await.unwrap().unwrap();
    match answer.message_response {
        Some(MessageResponse::ListServicesResponse(list)) => Ok(list.service.into_iter().map(|s| s.name).collect()),
        other => panic!("{other:?}"),
    }
}
