//! A federated cluster that is busy refuses requests for the moment. They are repeated, and not taken for answered.

use std::collections::HashSet;

use bytes::Bytes;
use waystation::cluster::links::pending_requests::busy;
use waystation::cluster::proto::{Done, OwnersFound, frame::Body, reply};

use crate::support::fake_cluster::{FakeCluster, FakeLink, located};
use crate::support::metrics::{counter_is, metric_is};
use crate::support::vault::{key, registration};
use crate::support::{SEED, TestAgent, TestMailbox, TestNode, TestVault, VAULT, envelope, id};

/// A node that is linked to a fake cluster.
async fn linked() -> (TestNode, FakeCluster, FakeLink) {
    let mut cluster = FakeCluster::listen().await;
    let (node, [link]) = FakeCluster::linked_node([&mut cluster]).await;
    (node, cluster, link)
}

fn owners(keys: Vec<Bytes>) -> reply::Body {
    reply::Body::Owners(OwnersFound { keys })
}

/// The next request for the owners of names.
async fn next_query(link: &mut FakeLink) -> (u64, Vec<String>) {
    loop {
        if let (ask, Body::OwnersQuery(query)) = link.next_mail().await {
            return (ask, query.principals.into_iter().map(|principal| principal.name).collect());
        }
    }
}

#[tokio::test]
async fn a_lookup_at_a_busy_cluster_is_repeated_until_it_answers() {
    let (node, _cluster, mut link) = linked().await;
    let mut agent = TestAgent::connect(node.public).await;
    agent.send_frame("request", envelope(VAULT, "req_1")).await;
    let mut asked = 0;
    {
        let text = format!("Vault {VAULT} is not connected");
        let mut refused = std::pin::pin!(agent.expect_error("RELAY_VAULT_NOT_CONNECTED", &text));
        loop {
            tokio::select! {
                _ = &mut refused => break,
                (ask, _) = link.next() => {
                    asked += 1;
                    link.reply(ask, busy());
                }
            }
        }
    }
    assert!(asked > 1, "it was asked once");
    metric_is(node.public, r#"waystation_federation_lookups_total{reason="busy"}"#, |value| value == 1.0).await;
    // The node does not remember that the vault was not found.
    agent.send_frame("request", envelope(VAULT, "req_2")).await;
    let sent = loop {
        match link.next().await {
            (_, Body::Deliver(sent)) => break sent,
            // The last repeat of the first lookup may have timed out before this cluster has read it.
            (ask, Body::Locate(_)) => link.reply(ask, located()),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(sent.request_id, "req_2");
}

#[tokio::test]
async fn a_client_without_proof_reads_nothing_until_a_busy_cluster_reports_its_name_as_free() {
    let (node, _cluster, mut link) = linked().await;
    TestMailbox::plain(node.public, &id('a')).await.store("m", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    let (mut put_off, mut answered) = (HashSet::new(), HashSet::new());
    {
        let mut read = std::pin::pin!(recipient.expect_blob(b"x"));
        loop {
            tokio::select! {
                _ = &mut read => break,
                (ask, names) = next_query(&mut link) => {
                    if names.iter().all(|name| !name.ends_with(&id('b'))) || !put_off.insert(names.clone()) {
                        link.reply(ask, owners(vec![Bytes::new(); names.len()]));
                        answered.extend(names);
                    } else {
                        link.reply(ask, busy());
                    }
                }
            }
        }
    }
    assert_eq!(answered.iter().filter(|name| name.ends_with(&id('b'))).count(), 2, "{answered:?}");
}

#[tokio::test]
async fn a_query_for_the_owner_of_a_vault_is_repeated_at_a_busy_cluster() {
    let (node, _cluster, mut link) = linked().await;
    let mut vault = TestVault::connect(node.public).await;
    vault.send_frame("register", registration(VAULT, SEED)).await;
    let (ask, _) = next_query(&mut link).await;
    link.reply(ask, busy());
    let (ask, _) = next_query(&mut link).await;
    link.reply(ask, owners(vec![key(SEED + 1).public_key().0.to_vec().into()]));
    vault.expect_error("RELAY_UNAUTHORIZED", "vault_id is already registered to a different key").await;
}

#[tokio::test]
async fn a_cluster_that_was_silent_about_a_name_is_asked_again_although_its_link_did_not_break() {
    let (node, _cluster, mut link) = linked().await;
    // This ends the exchange on the new link, which would be repeated otherwise, and ask about all sessions.
    let (ask, Body::MailInterest(_)) = link.next_mail().await else { panic!("the node does not subscribe") };
    link.reply(ask, reply::Body::Done(Done::default()));
    let _stranger = TestMailbox::plain(node.public, &id('b')).await;
    let send_only = &node.node().metrics.mailbox.send_only;
    let answer_all_but_the_first_check = async {
        loop {
            // A session's own check asks for one name at a time, and a check of all sessions for several.
            match link.next_mail().await {
                (ask, Body::OwnersQuery(query)) if query.principals.len() > 1 => {
                    link.reply(ask, owners(vec![Bytes::from(vec![7; 32]); query.principals.len()]));
                }
                (ask @ 1.., Body::MailInterest(_)) => link.reply(ask, reply::Body::Done(Done::default())),
                _ => {}
            }
        }
    };
    tokio::select! {
        () = answer_all_but_the_first_check => {}
        () = counter_is(|| send_only.get(), 1) => {}
    }
}
