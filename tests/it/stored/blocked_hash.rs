//! A block that a release has stored by the hash of an address stays in effect, and gives the address away to no reader.
//! `tests/stored/blocked_hash.py` makes these samples.

use std::net::IpAddr;

use serde_json::Value;
use waystation::security::limiter::DigestKey;

use super::{SECRET, expected_in, folders_with, start, text, unpack};
use crate::support::admin::printed;
use crate::support::{http, id};

const DATA: &str = "blocking.tar.gz";

#[tokio::test]
async fn a_block_by_a_hash_stays_in_effect_and_no_plain_hash_is_shown() {
    for folder in folders_with(DATA) {
        let blocked: IpAddr = text(&expected_in(&folder)["blocked_address"]).parse().unwrap();
        let copy = unpack(&folder.join(DATA));
        let node = start(&copy.path().join("data"), &[SECRET]).await;
        let admin = node.node().admin;
        let path = format!("/v1/mailboxes/{}?sender_id=pest", id('b'));
        let post = async || http(node.public, "POST", &path).from(blocked).body(vec![1]).send().await.status;
        assert_eq!(post().await, 403, "{folder:?}");

        let block: Value = serde_json::from_str(&printed(admin, &["blocks", "--json"]).await).unwrap();
        let hash = text(&block["hash"]);
        assert_ne!(hash, hex::encode(DigestKey::of_address(blocked.into()).0), "{folder:?}");

        printed(admin, &["purge", "--sender", &blocked.to_string()]).await;
        assert_eq!(node.count_blobs(), 0, "{folder:?}");
        printed(admin, &["unblock", hash]).await;
        assert_eq!(post().await, 201, "{folder:?}");
    }
}
