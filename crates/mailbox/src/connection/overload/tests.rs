use std::net::Ipv4Addr;
use std::sync::Arc;

use futures::StreamExt;
use serde_json::{Value, json};

use super::*;
use crate::connection::tests::{connections, memory, session};
use crate::context::tests::context;
use crate::parts::Parts;
use crate::session::Channel;
use waystation_crypto::noise::Initiator;
use waystation_observe::metrics::Metrics;
use waystation_runtime::budget::Budget;
use waystation_runtime::protocol::{Protocol, Step};
use waystation_runtime::throttle::Throttle;

const BUDGET: usize = 16 << 20;

fn connection(answers: bool) -> MailboxProtocol {
    let (blobs, records) = memory();
    let mut context = context(records.clone());
    context.throttle = Throttle::new(&Budget::new(BUDGET, &Metrics::new()), Metrics::new());
    let mut session = Arc::into_inner(session("phone")).unwrap();
    session.channel.extensions.answers = answers;
    let shared = connections(&Parts::new(context, &blobs, &records));
    let protocol = MailboxProtocol::new(shared, Ipv4Addr::LOCALHOST.into(), None, session.channel.outbox.clone());
    protocol.session.get_or_init(|| Arc::new(session));
    protocol
}

fn frame(payload: &Value) -> bytes::Bytes {
    let text = json!({"version": 1, "message_id": "m", "timestamp": 1, "payload": payload}).to_string();
    [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat().into()
}

fn blob(chain: &str) -> bytes::Bytes {
    frame(&json!({"type": "EncryptedUpdate", "recipient_id": "b".repeat(64), "ciphertext": [1], "chain": chain}))
}

fn multicast() -> bytes::Bytes {
    let recipients = json!([{"recipient_id": "b".repeat(64), "message_id": "copy", "chain": "start"}]);
    frame(&json!({"type": "MulticastUpdate", "prefix_bytes": 0, "recipients": recipients, "ciphertext": [1]}))
}

fn ping() -> bytes::Bytes {
    frame(&json!({"type": "Ping"}))
}

async fn answer(protocol: &mut MailboxProtocol) -> Value {
    let outcome = protocol.pipeline.next().await.unwrap();
    assert!(!outcome.is_charged);
    serde_json::from_slice::<Value>(&outcome.answer.unwrap()[4..]).unwrap()["payload"].take()
}

#[tokio::test]
async fn a_refusal_names_a_time_breaks_the_chain_and_spares_pings() {
    for refused in [blob("start"), multicast()] {
        let mut protocol = connection(true);
        for frame in [refused, ping()] {
            protocol.on_excess(Incoming::Binary(&frame), Duration::from_secs(3));
        }
        protocol.on_message(Incoming::Binary(&blob("continue")));
        let refusal = answer(&mut protocol).await;
        assert_eq!((&refusal["reason"], &refusal["retry_after_ms"]), (&json!("rate_limited"), &json!(3000)));
        assert_eq!(answer(&mut protocol).await["type"], "Pong");
        assert_eq!(answer(&mut protocol).await["reason"], "out_of_order");
    }
}

#[tokio::test]
async fn a_sealed_frame_is_handled_after_it_was_opened_for_its_priority() {
    for (answers, priority) in [(true, Priority::Refusable), (false, Priority::Deferrable)] {
        let mut protocol = connection(answers);
        let (client, start) = Initiator::start(protocol.shared.noise.key().public()).unwrap();
        let (response, transport) = protocol.shared.noise.respond(&start).unwrap();
        let mut client = client.finish(&response).unwrap();
        protocol.channel = Channel::sealed(protocol.channel.outbox.clone(), transport);
        let ack = frame(&json!({"type": "Acknowledgment", "message_id": "none", "status": "Delivered"}));
        for (frame, priority) in [(ack, Priority::Completes), (blob("start"), priority)] {
            let sealed = client.seal(&frame).unwrap().into();
            assert_eq!(protocol.priority(Incoming::Binary(&sealed)), priority);
            protocol.on_message(Incoming::Binary(&sealed));
        }
        assert_eq!(answer(&mut protocol).await["status"], "Stored");
    }
}

#[tokio::test]
async fn short_messages_fill_the_node_and_then_run_one_at_a_time() {
    let mut protocol = connection(true);
    let throttle = protocol.shared.context.throttle.clone();
    // What is left would hold the frames of 64 requests, but not their state.
    let _others = throttle.begin(BUDGET / 4 - (32 << 10));
    let mut read = 1;
    while matches!(protocol.on_message(Incoming::Binary(&blob("start"))), Step::Continue) {
        read += 1;
    }
    assert!((2..32).contains(&read), "{read}");
    for _ in 0..read {
        assert!(!protocol.pipeline.has_room());
        assert_eq!(answer(&mut protocol).await["status"], "Stored");
    }
    assert!(protocol.pipeline.has_room() && !throttle.is_full());

    let _more = throttle.begin(BUDGET);
    protocol.on_message(Incoming::Binary(&multicast()));
    assert_eq!(answer(&mut protocol).await["reason"], "rate_limited");
    protocol.on_message(Incoming::Binary(&blob("start")));
    assert_eq!(answer(&mut protocol).await["status"], "Stored");
}
