//! A blob is one trace, on whichever nodes and in whichever regions it is stored, moved and delivered.

use std::collections::BTreeSet;

use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use waystation::admin::proto::DrainRequest;
use waystation::admin_client::AdminClient;

use super::traces::{Batches, collector};
use crate::support::admin::{LONG_DRAIN, channel};
use crate::support::cluster::live_nodes_are;
use crate::support::federation::{federation_link_is, federation_settings};
use crate::support::offload::{BODY, HUGE_STORAGE, STORAGE, ZERO_THRESHOLD};
use crate::support::process::OWN_SEED;
use crate::support::{ELSEWHERE, LONG_TIMEOUT, Process, TestMailbox, free_address, id, within};

const MESSAGE_ID: &str = "message-of-the-sender";

const BLOB: &[u8] = &[7; BODY];

/// The node, the name and the outcome of a span. The outcome is empty if the span has none.
pub(super) type Step<'a> = (&'a str, &'a str, &'a str);

/// A collector, and the spans that it has received, each with the id of its node.
pub(super) struct Collector {
    endpoint: String,
    batches: Batches,
    spans: Vec<(String, Span)>,
}

impl Collector {
    pub(super) async fn start() -> Self {
        let (endpoint, batches) = collector().await;
        Self { endpoint, batches, spans: Vec::new() }
    }

    /// Starts a node that sends all its spans here at once.
    pub(super) async fn node(&self, name: &str, settings: &[(&str, &str)]) -> Process {
        let traced = [
            OWN_SEED,
            ("RELAY_NODE_ID", name),
            ("RELAY_OTLP_ENDPOINT", &self.endpoint),
            ("RELAY_TRACE_SAMPLE_RATIO", "1"),
            ("OTEL_BSP_SCHEDULE_DELAY", "10"),
        ];
        Process::start(&[&traced, settings].concat()).await
    }

    /// Starts a node in each of two regions, named after them. The first calls the second.
    pub(super) async fn regions(&self, names: [&str; 2], settings: [&[(&str, &str)]; 2]) -> [Process; 2] {
        let address = free_address().to_string();
        let url = format!("http://{address}");
        let called = self.node(names[1], &[&federation_settings(names[1], &address, ""), settings[1]].concat()).await;
        let calling = federation_settings(names[0], "127.0.0.1:0", &url);
        let calling = self.node(names[0], &[&calling, settings[0]].concat()).await;
        federation_link_is(calling.public, &url, true).await;
        [calling, called]
    }

    /// Starts a second node in the cluster of `first`.
    async fn join(&self, name: &str, first: &Process) -> Process {
        let second = self.node(name, &[("RELAY_CLUSTER_SEEDS", &first.gossip.to_string())]).await;
        live_nodes_are([first.public, second.public], 2).await;
        second
    }

    pub(super) fn find(&self, step: Step<'_>) -> Option<&Span> {
        let is_step =
            |node: &str, span: &Span| (node, span.name.as_str(), attribute(&span.attributes, "outcome")) == step;
        self.spans.iter().find(|(node, span)| is_step(node, span)).map(|(_, span)| span)
    }

    /// Waits for the spans of these steps, which may arrive in any order.
    pub(super) async fn wait_for(&mut self, steps: &[Step<'_>]) {
        while let Some(missing) = steps.iter().find(|step| self.find(**step).is_none()) {
            let what = format!("{missing:?} joins {:#?}", self.spans);
            for batch in within(LONG_TIMEOUT, &what, self.batches.recv()).await.unwrap().resource_spans {
                let node = attribute(&batch.resource.as_ref().unwrap().attributes, "service.instance.id").to_owned();
                let spans = batch.scope_spans.into_iter().flat_map(|scope| scope.spans);
                self.spans.extend(spans.map(|span| (node.clone(), span)));
            }
        }
    }

    /// Checks that all spans form one trace below `mailbox.store`, and say nothing about the clients.
    fn assert_one_anonymous_trace(&self, blob_id: &str) {
        let spans = self.spans.iter().map(|(_, span)| span);
        let (roots, children): (Vec<_>, Vec<_>) = spans.partition(|span| span.parent_span_id.is_empty());
        let [root] = roots[..] else { panic!("a trace has one root: {roots:#?}") };
        assert_eq!(root.name, "mailbox.store");
        for child in children {
            assert_eq!((&child.trace_id, &child.parent_span_id), (&root.trace_id, &root.span_id), "{child:?}");
        }
        assert_ne!(hex::encode(&root.trace_id), blob_id.replace('-', ""));
        for (_, span) in &self.spans {
            let is_known = |key: &str| ["outcome", "store", "cluster", "node"].contains(&key);
            assert!(span.attributes.iter().all(|attribute| is_known(&attribute.key)), "{span:?}");
            for private in [id('a').as_str(), &id('b'), MESSAGE_ID, blob_id, &ELSEWHERE.to_string()] {
                assert!(!format!("{span:?}").contains(private), "{private}: {span:?}");
            }
        }
    }
}

/// Returns a string attribute; it is empty if there is none.
pub(super) fn attribute<'a>(attributes: &'a [KeyValue], key: &str) -> &'a str {
    let value = attributes.iter().find(|attribute| attribute.key == key).and_then(|found| found.value.as_ref());
    match value.and_then(|value| value.value.as_ref()) {
        Some(Value::StringValue(text)) => text,
        _ => "",
    }
}

async fn sender(node: &Process) -> TestMailbox {
    TestMailbox::plain_from(node.public, &id('a'), ELSEWHERE).await
}

async fn recipient(node: &Process) -> TestMailbox {
    TestMailbox::plain_from(node.public, &id('b'), ELSEWHERE).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_for_a_recipient_in_another_region_is_one_trace() {
    let mut collector = Collector::start().await;
    let [eu, us] = collector.regions(["eu", "us"], [&[], &[]]).await;
    let mut recipient = recipient(&eu).await;
    sender(&us).await.store(MESSAGE_ID, &id('b'), BLOB).await;
    let blob_id = recipient.expect_blob(BLOB).await;
    collector.wait_for(&[("us", "mailbox.store", "stored"), ("eu", "mailbox.deliver", "written")]).await;
    collector.assert_one_anonymous_trace(&blob_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_that_another_region_has_to_pull_is_one_trace() {
    let too_large_to_inline = vec![7; 70_000];
    let mut collector = Collector::start().await;
    let [eu, us] = collector.regions(["eu", "us"], [&[], &[]]).await;
    let mut recipient = recipient(&eu).await;
    sender(&us).await.store(MESSAGE_ID, &id('b'), &too_large_to_inline).await;
    let blob_id = recipient.expect_blob(&too_large_to_inline).await;
    let steps = [
        ("us", "mailbox.store", "stored"),
        ("us", "mailbox.read", ""),
        ("eu", "mailbox.pull", ""),
        ("eu", "mailbox.deliver", "written"),
    ];
    collector.wait_for(&steps).await;
    collector.assert_one_anonymous_trace(&blob_id);
    assert_eq!(attribute(&collector.find(steps[2]).unwrap().attributes, "store"), "us");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_whose_recipient_connects_later_at_another_node_is_one_trace() {
    let mut collector = Collector::start().await;
    let first = collector.node("first", &[]).await;
    sender(&first).await.store(MESSAGE_ID, &id('b'), BLOB).await;
    collector.wait_for(&[("first", "mailbox.store", "stored")]).await;
    let second = collector.join("second", &first).await;
    let mut recipient = recipient(&second).await;
    let blob_id = recipient.expect_blob(BLOB).await;
    let steps =
        [("first", "mailbox.read", ""), ("second", "mailbox.pull", ""), ("second", "mailbox.deliver", "written")];
    collector.wait_for(&steps).await;
    collector.assert_one_anonymous_trace(&blob_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offloaded_blob_is_one_trace() {
    let mut collector = Collector::start().await;
    let [us, eu] = collector.regions(["us", "eu"], [&[STORAGE, ZERO_THRESHOLD], &[HUGE_STORAGE]]).await;
    sender(&us).await.store(MESSAGE_ID, &id('b'), BLOB).await;
    let steps =
        [("us", "mailbox.store", "stored"), ("us", "mailbox.move", "stored"), ("eu", "mailbox.import", "stored")];
    collector.wait_for(&steps).await;
    let mut recipient = recipient(&eu).await;
    let blob_id = recipient.expect_blob(BLOB).await;
    collector.wait_for(&[("eu", "mailbox.deliver", "written")]).await;
    collector.assert_one_anonymous_trace(&blob_id);
    assert!(attribute(&collector.find(steps[1]).unwrap().attributes, "cluster").starts_with("http://127.0.0.1:"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_blob_of_an_evacuated_node_is_one_trace() {
    let mut collector = Collector::start().await;
    let admin = free_address();
    let old = collector.node("old", &[("RELAY_ADMIN_ADDR", &admin.to_string())]).await;
    let new = collector.join("new", &old).await;
    sender(&old).await.store(MESSAGE_ID, &id('b'), BLOB).await;
    let evacuate = DrainRequest { evacuate: true, stay: true, ..LONG_DRAIN };
    AdminClient::new(channel(admin).await).drain(evacuate).await.unwrap();
    let steps =
        [("old", "mailbox.store", "stored"), ("old", "mailbox.move", "stored"), ("new", "mailbox.import", "stored")];
    collector.wait_for(&steps).await;
    let mut recipient = recipient(&new).await;
    let blob_id = recipient.expect_blob(BLOB).await;
    collector.wait_for(&[("new", "mailbox.deliver", "written")]).await;
    collector.assert_one_anonymous_trace(&blob_id);
    assert_eq!(attribute(&collector.find(steps[1]).unwrap().attributes, "node"), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_and_a_refused_blob_are_traces_of_their_own() {
    let mut collector = Collector::start().await;
    let node = collector.node("node", &[("RELAY_MAX_BLOBS_PER_USER", "1")]).await;
    let mut sender = sender(&node).await;
    sender.store(MESSAGE_ID, &id('b'), BLOB).await;
    sender.store(MESSAGE_ID, &id('b'), BLOB).await;
    sender.update("another", &id('b'), BLOB).await;
    sender.expect_status("another", "Failed").await;
    let steps = ["stored", "repeat", "mailbox_full"].map(|outcome| ("node", "mailbox.store", outcome));
    collector.wait_for(&steps).await;
    let spans = steps.map(|step| collector.find(step).unwrap());
    assert_eq!(spans.iter().map(|span| &span.trace_id).collect::<BTreeSet<_>>().len(), 3);
    let is_error = |span: &Span| span.status.as_ref().is_some_and(|status| status.code() == StatusCode::Error);
    assert_eq!(spans.map(is_error), [false, false, true]);
}
