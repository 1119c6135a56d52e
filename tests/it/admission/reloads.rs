//! `admin reload` succeeds only if no replaced secret still admits anybody.

use std::fs;

use serde_json::json;

use super::{SECRET, signed_with, verdict};
use crate::support::TestNode;
use crate::support::admin::{printed, run};

const NEW: &str = "the next secret of the application, as long";

/// Runs a reload that must fail, and returns its error.
async fn refused(node: &TestNode) -> String {
    let reloaded = run(node.node().admin, &["reload"]).await;
    assert_eq!(reloaded.status.code(), Some(1), "{reloaded:?}");
    String::from_utf8(reloaded.stderr).unwrap()
}

#[tokio::test]
async fn a_secret_in_the_settings_file_needs_a_restart_until_it_is_put_back() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let write = |secret| fs::write(&file, format!("auth_secret = {secret:?}")).unwrap();
    write(SECRET.1);
    let node = TestNode::start(&[("RELAY_CONFIG", file.path().to_str().unwrap())]).await;
    write(NEW);
    for _ in 0..2 {
        assert!(refused(&node).await.ends_with("after a restart: RELAY_AUTH_SECRET\n"));
    }
    write(SECRET.1);
    printed(node.node().admin, &["reload"]).await;
}

#[tokio::test]
async fn one_that_a_variable_overrides_is_reported() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let node = TestNode::start(&[("RELAY_CONFIG", file.path().to_str().unwrap()), SECRET]).await;
    fs::write(&file, format!("auth_secret = {NEW:?}")).unwrap();
    assert!(refused(&node).await.ends_with("overrides the file: RELAY_AUTH_SECRET\n"));
}

#[tokio::test]
async fn a_watched_file_is_in_effect_when_the_command_returns_and_any_other_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let files = ["auth", "secondary", "cluster"].map(|name| folder.path().join(name));
    files.iter().for_each(|file| fs::write(file, SECRET.1).unwrap());
    let [auth, secondary, cluster] = files.each_ref().map(|file| file.to_str().unwrap());
    let node = TestNode::start(&[
        ("RELAY_AUTH_SECRET_FILE", auth),
        ("RELAY_AUTH_SECONDARY_SECRET_FILE", secondary),
        ("RELAY_CLUSTER_SECRET_FILE", cluster),
    ])
    .await;
    fs::write(auth, NEW).unwrap();
    fs::write(secondary, "").unwrap();
    printed(node.node().admin, &["reload"]).await;
    assert_ne!(verdict(node.public, &signed_with(SECRET.1, json!({}))).await, "Stored");
    assert_eq!(verdict(node.public, &signed_with(NEW, json!({}))).await, "Stored");

    fs::write(cluster, NEW).unwrap();
    assert!(refused(&node).await.ends_with("after a restart: RELAY_CLUSTER_SECRET_FILE\n"));
}
