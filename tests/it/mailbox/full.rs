//! When a mailbox has no room for a blob, the log names the one setting that would make room.

use waystation::observe::refusals::SettingId;

use crate::support::mailbox::device_message;
use crate::support::{TestMailbox, TestNode, http, id};

const BLOBS: &str = "RELAY_MAX_BLOBS_PER_USER";
const BYTES: &str = "RELAY_MAX_STORAGE_PER_USER";
const SHARE: &str = "RELAY_MAX_SENDER_SHARE";
const DEVICE: &str = "RELAY_MAX_MESSAGES_PER_DEVICE";

fn blamed(node: &TestNode) -> Vec<&'static str> {
    let has_refused = |name: &&str| node.node().metrics.refusal_log.take_reached(SettingId::of(name));
    [BLOBS, BYTES, SHARE, DEVICE].into_iter().filter(has_refused).collect()
}

/// Lets so many senders take turns until one is refused. Each blob counts as 2,000 bytes.
async fn fill(node: &TestNode, senders: u8) {
    for number in (1..=senders).cycle() {
        let post = http(node.public, "POST", &format!("/v1/mailboxes/{}", id('b'))).from([127, 0, 0, number].into());
        if post.body(vec![0; 2000 - 512]).send().await.status != 201 {
            return;
        }
    }
}

#[tokio::test]
async fn each_rule_names_its_own_setting() {
    for limit in [(BLOBS, "40"), (BYTES, "80000")] {
        // One sender reaches its share, four reach the last tenth, and with a blob each they fill the mailbox.
        for (senders, setting) in [(1, SHARE), (4, limit.0), (41, limit.0)] {
            let node = TestNode::start(&[limit]).await;
            fill(&node, senders).await;
            assert_eq!(blamed(&node), [setting], "{senders} senders");
        }
    }
}

#[tokio::test]
async fn the_queue_of_a_device_names_the_lower_of_its_two_limits() {
    for setting in [BLOBS, DEVICE] {
        let node = TestNode::start(&[(setting, "1")]).await;
        let mut client = TestMailbox::plain(node.public, &id('a')).await;
        for (version, status) in [(1, "Stored"), (2, "Failed")] {
            client.send_message("m", &device_message(&id('a'), &id('1'), &id('2'), version)).await;
            client.expect_status("m", status).await;
        }
        assert_eq!(blamed(&node), [setting]);
    }
}
