//! Roles on the admin port, and its audit trail.

use std::net::SocketAddr;

use bytes::Bytes;
use futures::TryStreamExt;
use prost::Message;
use prost_types::FileDescriptorSet;
use serde_json::Value;
use tempfile::NamedTempFile;
use tonic::codegen::Service;
use tonic::{Code, Request, Status};
use waystation::admin::proto::{
    DESCRIPTORS, EraseRequest, PurgeSenderRequest, RenewCertificateRequest, WatchMembersRequest,
};
use waystation::admin_client::AdminClient;

use crate::support::admin::{channel, printed, run};
use crate::support::metrics::metric_is;
use crate::support::process::OWN_SEED;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::{
    Process, TestMailbox, TestNode, as_settings, free_address, get, id, in_time, is_open, until_async,
};

const READER: &str = "token-of-a-reader";
const OPERATOR: &str = "token-of-an-operator";

/// The role of each call with an empty request.
const FOR_READERS: &str = "NodeStatus ClusterStatus ListProblems ListMetrics DescribeNode ListMembers WatchMembers \
    ListPeers WatchPeers ListSessions ListAllocations ListMailboxes ListSenders ListBlocks DrainStatus WatchDrain \
    ListTasks GetLogFilter GetConfig ListBackups VerifyBackup ListCertificates";
const FOR_OPERATORS: &str = "DismissNode ListConflicts AddPeer RemovePeer DisconnectSession EndAllocations \
    PurgeMailbox Compact PurgeSender Block Unblock Erase ReleaseName Drain Undrain SetLogFilter ReloadConfig Backup \
    StreamBackup DeleteBackup OffloadNow RenewCertificate Inspect";

fn file(text: &str) -> (NamedTempFile, String) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let path = file.path().to_str().unwrap().to_owned();
    (file, path)
}

fn roles() -> (NamedTempFile, String) {
    file(&format!("reader token board {READER}\noperator token jo {OPERATOR}"))
}

/// Starts a node whose log is switched off, and returns its admin port too.
async fn start(settings: &[(&str, &str)]) -> (Process, SocketAddr) {
    let address = free_address();
    let own = [("RELAY_ADMIN_ADDR", &*address.to_string()), ("RELAY_LOG_LEVEL", "off"), ("RELAY_LOG_FORMAT", "json")];
    let public = free_address();
    let mut process =
        Process::launch_with_log(&[&own, settings, &[("RELAY_LISTEN_ADDR", &public.to_string())]].concat());
    process.public = public;
    is_open(public).await;
    until_async("the node is ready", async || get(public, "/ready").await.status == 200).await;
    (process, address)
}

/// The call, description, outcome, reason and caller of the next call that has ended.
async fn record(process: &mut Process) -> [String; 5] {
    loop {
        let line: Value = serde_json::from_str(&process.logged("admin call").await).unwrap();
        if line["outcome"] != "Started" {
            return ["call", "what", "outcome", "reason", "caller"].map(|field| line[field].as_str().unwrap().into());
        }
    }
}

/// Sends an encoded request, and returns the status with which the response begins.
async fn call(address: SocketAddr, name: &str, token: &str, message: &[u8]) -> Code {
    let body = http_body_util::Full::new(Bytes::from([&[0, 0, 0, 0, message.len() as u8], message].concat()));
    let request = http::Request::post(format!("/waystation.admin.v1.Admin/{name}"));
    let request = request.header("authorization", format!("Bearer {token}")).body(tonic::body::Body::new(body));
    let mut channel = channel(address).await;
    std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    let response = in_time(name, channel.call(request.unwrap())).await.unwrap();
    Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code())
}

#[tokio::test]
async fn every_call_has_a_role_and_those_of_operators_are_recorded() {
    let (_file, roles) = roles();
    let (mut process, address) = start(&[("RELAY_ADMIN_ROLES_FILE", &roles)]).await;
    let api = FileDescriptorSet::decode(DESCRIPTORS).unwrap().file.pop().unwrap();
    let mut methods = Vec::from_iter(api.service.iter().flat_map(|service| &service.method));
    methods.sort_by_key(|method| method.name() == "Drain");
    for method in &methods {
        assert_eq!(call(address, method.name(), "", &[]).await, Code::Unauthenticated);
    }
    process.logged("rejected a call").await;
    for method in methods {
        let (name, mut request) = (method.name(), Vec::new());
        let [reads, operates] = [FOR_READERS, FOR_OPERATORS].map(|all| all.split(' ').any(|call| call == name));
        assert_ne!(reads, operates, "{name} has no role");
        if reads {
            let code = call(address, name, READER, &[]).await;
            assert!(![Code::PermissionDenied, Code::Unauthenticated, Code::Unimplemented].contains(&code), "{name}");
            let input = api.message_type.iter().find(|it| method.input_type().rsplit('.').next() == Some(it.name()));
            let Some(reveal) = input.unwrap().field.iter().find(|field| field.name() == "reveal_ids") else { continue };
            request = vec![(reveal.number() as u8) << 3, 1];
        }
        for (token, who) in [(READER, "(token board)"), (OPERATOR, "(token jo)")] {
            let code = call(address, name, token, &request).await;
            assert_eq!(code == Code::PermissionDenied, token == READER, "{name}");
            let [call, _, outcome, _, caller] = record(&mut process).await;
            assert!(call == name && caller.ends_with(who), "{name}: {call} by {caller}");
            assert!(code == Code::Ok || outcome == format!("{code:?}"), "{name}: {outcome}");
        }
    }
    assert!(process.ended().await.success());
}

#[tokio::test]
async fn records_have_a_hash_that_can_be_computed_later_and_no_filter_silences_them() {
    let (mut process, address) = start(&[]).await;
    printed(address, &["log", "waystation::audit=off"]).await;
    assert_eq!(record(&mut process).await[..3], ["SetLogFilter", "waystation::audit=off", "Ok"]);
    // Old logs are searched for this hash, so it must never change.
    let (user, hash) = (id('a'), "92209ec149b6477f2d09e6c9cde7b04f");
    assert_eq!(printed(free_address(), &["hash", &user]).await.trim(), hash);
    let _client = TestMailbox::plain(process.public, &user).await;
    let session: Value = serde_json::from_str(&printed(address, &["sessions", "--json"]).await).unwrap();
    let (session, upper) = (session["id"].as_str().unwrap(), user.to_uppercase());
    for command in [["disconnect", session], ["erase", &user], ["erase", &upper], ["inspect", &user], ["block", &user]]
    {
        run(address, &[&command[..], &["--reason", "§ 17\n\"DSGVO\""]].concat()).await;
        let [_, what, outcome, reason, _] = record(&mut process).await;
        assert_eq!([what.rsplit(' ').next().unwrap(), &outcome, &reason], [hash, "Ok", "§ 17 \"DSGVO\""]);
    }
    for (bytes, code) in [(256, None), (257, Some(Code::InvalidArgument))] {
        let mut request = Request::new(EraseRequest { id: user.clone() });
        request.metadata_mut().insert("reason", "x".repeat(bytes).parse().unwrap());
        assert_eq!(AdminClient::new(channel(address).await).erase(request).await.err().map(|it| it.code()), code);
    }
}

#[tokio::test]
async fn the_outcome_is_recorded_after_the_caller_has_hung_up() {
    let cluster = ("RELAY_CLUSTER_ID", "hung-up");
    let (mut process, address) = start(&[cluster, ("RELAY_NODE_ID", "first"), OWN_SEED]).await;
    let other = Process::start(&[cluster, ("RELAY_CLUSTER_SEEDS", &process.gossip.to_string())]).await;
    until_async("the nodes meet", async || printed(address, &["members", "--json"]).await.lines().count() == 2).await;
    other.sigstop();
    let mut client = AdminClient::new(channel(address).await);
    drop(client.purge_sender(PurgeSenderRequest { sender: id('a'), dry_run: false }).await.unwrap());
    let erasing = tokio::spawn(async move { client.erase(EraseRequest { id: id('a') }).await });
    metric_is(process.public, r#"waystation_admin_calls_total{call="Erase"}"#, |calls| calls == 1.0).await;
    erasing.abort();
    metric_is(process.public, "waystation_admin_connections", |open| open == 0.0).await;
    other.sigkill();
    for _ in 0..2 {
        assert_eq!(record(&mut process).await[2], "Incomplete");
    }
}

#[tokio::test]
async fn a_node_whose_log_is_not_read_refuses_calls_instead_of_losing_their_records() {
    let (mut process, address) = start(&[]).await;
    let (mut client, mut accepted) = (AdminClient::new(channel(address).await), 0);
    // JSON needs six bytes for each of these characters.
    let request = RenewCertificateRequest { name: "\u{1}".repeat(600) };
    while !client.renew_certificate(request.clone()).await.unwrap_err().message().contains("cannot be recorded") {
        accepted += 1;
        assert!(accepted < 2000);
    }
    assert_eq!(call(address, "NodeStatus", "", &[]).await, Code::Ok);
    for _ in 0..accepted {
        assert_eq!(record(&mut process).await[1].len(), 512);
    }
    printed(address, &["erase", "alice", "--ignore-not-found"]).await;
}

#[tokio::test]
async fn a_revoked_token_loses_its_calls_and_streams_and_the_unnamed_token_stays_an_operator() {
    let ((_file, roles), (_token, token)) = (roles(), file("the-unnamed-token"));
    let node = TestNode::start(&[("RELAY_ADMIN_ROLES_FILE", &roles), ("RELAY_ADMIN_TOKEN_FILE", &token)]).await;
    let (address, mut request) = (node.node().admin, Request::new(WatchMembersRequest {}));
    request.metadata_mut().insert("authorization", format!("Bearer {READER}").parse().unwrap());
    let stream = AdminClient::new(channel(address).await).watch_members(request).await.unwrap().into_inner();
    printed(address, &["--token-file", &file(OPERATOR).1, "block", "mallory", "--reason", "spam"]).await;
    std::fs::write(&roles, "").unwrap();
    let ended = in_time("the stream ends", stream.try_collect::<Vec<_>>()).await;
    assert_eq!(ended.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(call(address, "NodeStatus", OPERATOR, &[]).await, Code::Unauthenticated);
    let blocks = printed(address, &["--token-file", &token, "blocks", "--reveal-ids", "--json"]).await;
    assert!(blocks.contains(r#""author":"token jo","reason":"spam""#), "{blocks}");
}

#[tokio::test]
async fn a_deleted_token_and_an_operator_who_is_removed_with_a_typo_lose_their_calls_and_streams() {
    const OLD: &str = "the-token-that-has-leaked";
    let ((_file, roles), (_token, token), (secondary, path)) = (roles(), file("the-unnamed-token"), file(OLD));
    let files = [("RELAY_ADMIN_TOKEN_FILE", &*token), ("RELAY_ADMIN_SECONDARY_TOKEN_FILE", &path)];
    let node = TestNode::start(&[("RELAY_ADMIN_ROLES_FILE", &roles), files[0], files[1]]).await;
    let (address, mut streams) = (node.node().admin, Vec::new());
    for token in [OPERATOR, OLD] {
        let mut request = Request::new(WatchMembersRequest {});
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        streams.push((token, AdminClient::new(channel(address).await).watch_members(request).await.unwrap()));
    }
    std::fs::write(&roles, format!("raeder token new token-of-a-newcomer\nreader token board {READER}")).unwrap();
    drop(secondary);
    for (token, stream) in streams {
        let ended = in_time("the stream ends", stream.into_inner().try_collect::<Vec<_>>()).await;
        assert_eq!(ended.unwrap_err().code(), Code::PermissionDenied);
        assert_eq!(call(address, "NodeStatus", token, &[]).await, Code::Unauthenticated);
    }
    assert_eq!(call(address, "NodeStatus", READER, &[]).await, Code::Ok);
}

#[tokio::test]
async fn a_certificate_has_the_role_of_its_name_or_none() {
    let (authority, (_file, roles)) = (Authority::new(), file("reader certificate board\noperator certificate ops"));
    let files = TlsFiles::with(&authority.certify("relay.test"), &authority.pem());
    let settings = [files.settings("RELAY_ADMIN_TLS"), vec![("RELAY_ADMIN_ROLES_FILE".into(), roles)]].concat();
    let node = TestNode::start(&as_settings(&settings)).await;
    for (certified, command, error) in [
        (authority.certify_as("ops"), "compact", ""),
        (authority.certify("board"), "status", ""),
        (authority.certify_as("board"), "compact", "a reader may"),
        (authority.certify_as("ops.wiki"), "status", "lists no name"),
    ] {
        let own = TlsFiles::with(&certified, &authority.pem());
        let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| own.path(name));
        let line = ["--ca", &ca, "--cert", &cert, "--key", &key, "--server-name", "relay.test", command];
        let output = run(node.node().admin, &line).await;
        assert_eq!(output.status.success(), error.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
    }
}
