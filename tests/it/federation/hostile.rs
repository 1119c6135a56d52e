//! A federated cluster that lies, floods, repeats messages or sends some that are not allowed: only its own link
//! suffers.

use serde_json::{Value, json};
use waystation::cluster::proto::refused::Reason;
use waystation::cluster::proto::{self, Bits, Deliver, Refused, Standing, frame::Body, reply};
use waystation::federation::proto::{Batch, Hello};
use waystation::platform::time::now;
use waystation::wire::dcp::envelope::RecordId;

use crate::support::fake_cluster::{FakeClient, FakeCluster, FakeLink, hello_of, located, patient_node};
use crate::support::metrics::metric_is;
use crate::support::vault::{key, registration};
use crate::support::{SEED, TestAgent, TestVault, VAULT, envelope, exchange};

const NOT_CONNECTED: &str = "RELAY_VAULT_NOT_CONNECTED";

const MALFORMED: &str = r#"waystation_dropped_total{queue="afar",reason="malformed_frame"}"#;
const NOT_ASKED: &str = r#"waystation_dropped_total{queue="afar",reason="not_asked"}"#;
const NO_ROOM: &str = r#"waystation_dropped_total{queue="afar",reason="no_room"}"#;
const UNFIT: &str = r#"waystation_dropped_total{queue="federation",reason="unfit_frame"}"#;
const BUSY: &str = r#"waystation_dropped_total{queue="federation",reason="busy"}"#;

fn bits(id: RecordId) -> Bits {
    let id = u128::from_be_bytes(id.0);
    Bits { high: (id >> 64) as u64, low: id as u64 }
}

/// A request with the record id `number`, as another cluster sends it.
fn delivery(number: u8, envelope: &Value) -> Deliver {
    let text = |member: &str| envelope[member].as_str().unwrap().to_owned();
    let frame = json!({"type": "request", "payload": envelope, "timestamp": "2026-01-02T03:04:05.678Z"});
    Deliver {
        record_id: Some(bits(RecordId([number; 16]))),
        vault_id: text("vault_id"),
        request_id: text("request_id"),
        frame: frame.to_string().into(),
        expires_ms: now().0 + 200_000,
        hops: 1,
        crossings: 1,
        ..Deliver::default()
    }
}

fn deliver(deliver: Deliver) -> Body {
    Body::Deliver(Box::new(deliver))
}

fn locate(vault: &str) -> Body {
    let principal = proto::Principal { kind: proto::Kind::Vault.into(), name: vault.to_owned() };
    Body::Locate(proto::Locate { principal: Some(principal) })
}

fn reason_of(body: Body) -> Reason {
    if let Body::Refused(refused) = body { refused.reason() } else { panic!("{body:?}") }
}

#[tokio::test]
async fn a_reply_to_a_request_that_was_sent_to_another_cluster_is_ignored() {
    let (mut honest, mut liar) = (FakeCluster::listen().await, FakeCluster::listen().await);
    let (node, [mut honest, mut liar]) = FakeCluster::linked_node([&mut honest, &mut liar]).await;
    let mut agent = TestAgent::connect(node.public).await;
    agent.send_frame("request", envelope("vault_far", "req_1")).await;
    let (own, _) = liar.next().await;
    let (asked, _) = honest.next().await;
    // It answers all requests that it can guess, except for its own.
    (1..own + asked + 100).filter(|ask| *ask != own).for_each(|ask| liar.reply(ask, located()));
    honest.reply(asked, reply::Body::Located(proto::Located::default()));
    agent.expect_error(NOT_CONNECTED, "Vault vault_far is not connected").await;
}

#[tokio::test]
async fn a_cluster_that_refuses_requests_for_a_vault_that_it_claims_gets_no_more_of_them() {
    let mut cluster = FakeCluster::listen().await;
    let (node, [mut link]) = FakeCluster::linked_node([&mut cluster]).await;
    let mut agent = TestAgent::connect(node.public).await;
    for (n, reason) in [Reason::NotHere, Reason::NotConnected, Reason::Unspecified].into_iter().enumerate() {
        let vault = format!("vault_{n}");
        agent.send_frame("request", envelope(&vault, "req_1")).await;
        let (ask, asked) = link.next().await;
        assert_eq!(asked, locate(&vault));
        link.reply(ask, located());
        let (_, body) = link.next().await;
        let Body::Deliver(sent) = body else { panic!("{body:?}") };
        assert_eq!((sent.crossings, sent.address, sent.token), (1, None, None), "the submitter is not named");
        let refused = Refused { reason: reason.into(), retry_after_ms: 0, ..refused(&sent) };
        link.send(0, Body::Refused(refused));
        agent.expect_error(NOT_CONNECTED, &format!("Vault {vault} is not connected")).await;
        agent.send_frame("request", envelope(&vault, "req_2")).await;
        agent.expect_error(NOT_CONNECTED, &format!("Vault {vault} is not connected")).await;
    }
    // The next frame shows that there were no more about these vaults.
    agent.send_frame("request", envelope(VAULT, "req_last")).await;
    assert_eq!(link.next().await.1, locate(VAULT));
}

#[tokio::test]
async fn a_request_that_expires_at_a_cluster_is_counted_for_that_cluster() {
    let mut cluster = FakeCluster::listen().await;
    let (node, [mut link]) = FakeCluster::linked_node([&mut cluster]).await;
    let mut agent = TestAgent::connect(node.public).await;
    let mut asked = envelope("vault_1", "req_1");
    asked["expires_at"] = waystation::wire::dcp::time::format(now().plus(std::time::Duration::from_secs(6))).into();
    agent.send_frame("request", asked).await;
    let sent = loop {
        match link.next().await {
            (_, Body::Deliver(sent)) => break sent,
            (ask, Body::Locate(_)) => link.reply(ask, located()),
            other => panic!("{other:?}"),
        }
    };
    let Refused { record_id, vault_id, request_id, .. } = refused(&sent);
    link.send(0, Body::Accepted(proto::Accepted { record_id, vault_id, request_id, ..Default::default() }));
    let lapsed = format!(r#"waystation_federation_lapsed_total{{peer="{}"}}"#, cluster.url);
    metric_is(node.public, &lapsed, |lapsed| lapsed == 1.0).await;
}

#[tokio::test]
async fn a_registration_refused_because_of_a_cluster_is_counted_for_that_cluster() {
    let mut cluster = FakeCluster::listen().await;
    let (node, [mut link]) = FakeCluster::linked_node([&mut cluster]).await;
    let mut vault = TestVault::connect(node.public).await;
    vault.send_frame("register", registration(VAULT, SEED)).await;
    let ask = loop {
        if let (ask, Body::OwnersQuery(_)) = link.next_mail().await {
            break ask;
        }
    };
    let keys = vec![key(SEED + 1).public_key().0.to_vec().into()];
    link.reply(ask, reply::Body::Owners(proto::OwnersFound { keys }));
    vault.expect_error("RELAY_UNAUTHORIZED", "vault_id is already registered to a different key").await;
    let refused = format!(r#"waystation_federation_names_refused_total{{peer="{}"}}"#, cluster.url);
    metric_is(node.public, &refused, |value| value == 1.0).await;
}

#[tokio::test]
async fn a_region_that_is_too_old_is_refused_and_told_what_to_do() {
    let node = patient_node("", &[]).await;
    let hello = Some(Hello { version: "0.5.0".to_owned(), ..hello_of("remote") });
    let refusal = FakeClient::connect(&node).await.link_with(Batch { hello, frames: Vec::new() }).await.err().unwrap();
    let text = refusal.message();
    assert!(text.contains("it runs 0.5.0") && text.contains("upgrade to 0.6.0 first"), "{text}");
}

fn refused(sent: &Deliver) -> Refused {
    Refused {
        record_id: sent.record_id,
        vault_id: sent.vault_id.clone(),
        request_id: sent.request_id.clone(),
        ..Refused::default()
    }
}

#[tokio::test]
async fn a_report_on_a_request_that_the_cluster_was_not_sent_is_dropped() {
    let mut cluster = FakeCluster::listen().await;
    let (node, [link]) = FakeCluster::linked_node([&mut cluster]).await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    let mut agent = TestAgent::connect(node.public).await;
    let asked = envelope(VAULT, "req_1");
    agent.submit(&asked).await;
    vault.expect_request("req_1").await;
    let sent = Deliver { record_id: Some(bits(RecordId::of(&asked.to_string()))), ..delivery(0, &asked) };
    let Refused { record_id, vault_id, request_id, .. } = refused(&sent);
    let frame = r#"{"type":"response","payload":{"request_id":"req_1"},"timestamp":"x"}"#.into();
    let answer = proto::Answer { record_id, vault_id: vault_id.clone(), request_id: request_id.clone(), frame };
    link.send(0, Body::Answer(answer.clone()));
    link.send(0, Body::Answer(proto::Answer { request_id: "another".to_owned(), ..answer.clone() }));
    link.send(0, Body::Refused(Refused { reason: Reason::RateLimited.into(), ..refused(&sent) }));
    link.send(0, Body::Accepted(proto::Accepted { record_id, vault_id, request_id, ..Default::default() }));
    link.send(0, Body::Answer(proto::Answer { record_id: None, ..answer.clone() }));
    link.send(0, Body::Answer(proto::Answer { frame: "no frame".into(), ..answer }));
    metric_is(node.public, NOT_ASKED, |count| count == 4.0).await;
    metric_is(node.public, MALFORMED, |count| count == 2.0).await;
    link.send(0, deliver(sent));
    link.send(0, locate(VAULT));
    metric_is(node.public, UNFIT, |count| count == 2.0).await;
    agent.expect_nothing().await;
    vault.respond("req_1", "EjRW").await;
    assert_eq!(agent.expect_response("req_1").await, "EjRW");
}

#[tokio::test]
async fn malformed_and_forbidden_frames_of_a_caller_are_refused_and_reach_no_vault() {
    let node = patient_node("", &[]).await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    let mut caller = FakeLink::open(&node).await;
    let asked = envelope(VAULT, "req_1");
    let far_ahead = json!({"version": "1", "vault_id": VAULT, "request_id": "req_1", "action_type": "read",
        "encrypted_payload": "AA==", "expires_at": "2100-01-01T00:00:00.000Z"});
    let odd = [
        Deliver { crossings: 0, ..delivery(1, &asked) },
        Deliver { crossings: 2, ..delivery(1, &asked) },
        Deliver { hops: 2, ..delivery(1, &asked) },
        Deliver { guard: true, ..delivery(1, &asked) },
        Deliver { answer: "an answer".into(), ..delivery(1, &asked) },
        Deliver { vault_id: "vault_other".to_owned(), ..delivery(1, &asked) },
        Deliver { request_id: "req_other".to_owned(), ..delivery(1, &asked) },
        Deliver { frame: r#"{"type":"ack","payload":{}}"#.into(), ..delivery(1, &asked) },
        Deliver { frame: "\u{fffd}".into(), ..delivery(1, &asked) },
        delivery(1, &far_ahead),
    ];
    let count = odd.len();
    for odd in odd {
        caller.send(0, deliver(odd));
        assert_eq!(reason_of(caller.next().await.1), Reason::NotHere);
    }
    metric_is(node.public, MALFORMED, |value| value == count as f64).await;
    caller.send(0, deliver(Deliver { expires_ms: 1, ..delivery(1, &asked) }));
    assert_eq!(reason_of(caller.next().await.1), Reason::Expired);
    let adopt = proto::Adopt { vault_id: VAULT.to_owned(), epoch: u64::MAX, standing: Standing::Live.into() };
    let claim = proto::Claim::default();
    for (ask, body) in [(0, Body::Adopt(adopt)), (7, Body::Claim(claim))] {
        caller.send(ask, body);
    }
    assert_eq!(caller.next_reply().await, (7, reply::Body::Failed("unfit_frame".to_owned())));
    metric_is(node.public, UNFIT, |value| value == 2.0).await;
    caller.expect_nothing().await;
    vault.expect_nothing().await;
    let mut agent = TestAgent::connect(node.public).await;
    exchange(&mut agent, &mut vault, "req_1").await;
}

#[tokio::test]
async fn a_request_that_expires_on_its_way_does_not_mark_the_vault_as_absent() {
    let node = patient_node("", &[]).await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    let mut caller = FakeLink::open(&node).await;
    let mut late = envelope(VAULT, "req_late");
    late["expires_at"] = json!("2026-01-02T03:09:06.000Z");
    caller.send(0, deliver(delivery(1, &late)));
    assert_eq!(reason_of(caller.next().await.1), Reason::Expired);
    vault.expect_nothing().await;
}

#[tokio::test]
async fn a_request_that_a_caller_repeats_reaches_the_vault_once() {
    let node = patient_node("", &[]).await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    let (mut caller, mut another) = (FakeLink::open(&node).await, FakeLink::open(&node).await);
    let sent = delivery(1, &envelope(VAULT, "req_1"));
    for caller in [&mut caller, &mut another] {
        for _ in 0..2 {
            caller.send(0, deliver(sent.clone()));
            assert!(matches!(caller.next().await.1, Body::Accepted(_)));
        }
    }
    vault.expect_request("req_1").await;
    vault.respond("req_1", "EjRW").await;
    for caller in [&mut caller, &mut another] {
        assert!(matches!(caller.next().await.1, Body::Answer(_)));
        caller.send(0, deliver(sent.clone()));
        assert!(matches!(caller.next().await.1, Body::Answer(_)));
        caller.expect_nothing().await;
    }
    vault.expect_nothing().await;
}

#[tokio::test]
async fn a_caller_that_floods_is_refused_without_effect_on_agents_here() {
    let node = patient_node("", &[("RELAY_VAULT_RECORDS_BYTES", "1048576")]).await;
    let mut vault = TestVault::registered(node.public, VAULT, SEED).await;
    let mut caller = FakeLink::open(&node).await;
    const FLOOD: u64 = 2_000;
    for ask in 1..=FLOOD {
        caller.send(ask, locate(&format!("vault_{ask}")));
    }
    let mut busy = 0;
    for _ in 0..FLOOD {
        match caller.next_reply().await.1 {
            reply::Body::Located(located) => assert_eq!(located.standing(), Standing::Unspecified),
            other => busy += usize::from(other == reply::Body::Failed("busy".to_owned())),
        }
    }
    metric_is(node.public, BUSY, |value| value == busy as f64).await;

    let mut taken = 0;
    for number in 0..200 {
        caller.send(0, deliver(delivery(number, &envelope(VAULT, &format!("req_{number}")))));
        match caller.next().await.1 {
            Body::Accepted(_) => taken += 1,
            body => assert_eq!(reason_of(body), Reason::Full),
        }
    }
    assert!((40..200).contains(&taken), "{taken} of its requests were taken");
    metric_is(node.public, NO_ROOM, |value| value == f64::from(200 - taken)).await;
    for number in 0..taken {
        vault.expect_request(&format!("req_{number}")).await;
    }
    // A link of another relay at that address does not raise the quota.
    let mut again = FakeLink::open_as(&node, "another").await.unwrap();
    again.send(0, deliver(delivery(201, &envelope(VAULT, "req_again"))));
    assert_eq!(reason_of(again.next().await.1), Reason::Full);
    let mut agent = TestAgent::connect(node.public).await;
    exchange(&mut agent, &mut vault, "req_own").await;
    // A response frees quota.
    vault.respond("req_0", "EjRW").await;
    assert!(matches!(caller.next().await.1, Body::Answer(_)));
    caller.send(0, deliver(delivery(202, &envelope(VAULT, "req_more"))));
    assert!(matches!(caller.next().await.1, Body::Accepted(_)));
    metric_is(node.public, "waystation_federation_requests_open", |open| open == f64::from(taken)).await;
    drop(caller);
    metric_is(node.public, "waystation_federation_requests_open", |open| open == 0.0).await;
}
