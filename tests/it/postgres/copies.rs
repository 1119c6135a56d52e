//! Split brain: when two servers have a copy of the store and both accept writes, all nodes keep using the same copy.

use super::machine::{Machine, answer, blobs, has, kill, store};
use super::manual::reassign;
use crate::support::postgres::{Server, url_of};
use crate::support::process::OWN_SEED;

const LEFT: &str = "a copy of the store that the cluster has left";
const ELSEWHERE: &str = "another copy of the store than the one to which the node";

/// Fails over to `new` once it has replicated the single blob of `old`. After the node has switched, restarts `old`, so
/// that both servers are primaries.
pub async fn fail_over_without_fencing(old: &Server, new: &Server, machine: &Machine) {
    new.wait_for("SELECT to_regclass('waystation.blobs') IS NOT NULL", "t");
    new.wait_for("SELECT count(*) FROM waystation.blobs", "1");
    old.kill();
    new.promote();
    machine.has_chosen(new).await;
    old.restart();
}

/// Returns a promoted standby that has all the current data of `primary`.
fn promoted_standby(primary: &Server) -> Server {
    let standby = primary.standby();
    standby.promote();
    standby
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn no_node_goes_back_to_a_former_primary() {
    let (old, machine) = (Server::start(&[]), Machine::new());
    let new = old.standby();
    let both = url_of(&[&old, &new]);
    let node = machine.start(&both, &[OWN_SEED]).await;
    store(&node, "before").await;
    machine.has_chosen(&old).await;
    fail_over_without_fencing(&old, &new, &machine).await;
    machine.lists("database_split", &format!(":{}", old.port())).await;

    // A running node that can reach only the former primary refuses writes until the new primary is back.
    new.stop();
    machine.lists("database_away", LEFT).await;
    assert_eq!(answer(node.public, "refused").await, "Failed");
    new.restart();
    store(&node, "running").await;

    // A new node learns of the failover from the running node.
    let newcomer = Machine::new();
    let misled = newcomer.join(&old.url(), &node).await;
    assert_eq!(answer(misled.public, "refused").await, "Failed");
    newcomer.lists("database_away", LEFT).await;
    kill(misled).await;
    kill(node).await;

    // A node that starts alone learns of the failover from its data directory, or else from the database.
    machine.says(&old.url(), &[], LEFT).await;
    store(&machine.start(&both, &[]).await, "restarted").await;
    let diskless = Machine::new();
    let node = diskless.start(&both, &[]).await;
    store(&node, "diskless").await;
    has(&node, &["before", "running", "restarted", "diskless"]).await;
    assert_eq!(blobs(&old), "1");
    kill(node).await;

    reassign(&old.url(), "waystation");
    has(&machine.start(&both, &[]).await, &["before"]).await;
}

/// Makes a writable copy of a server that is in use, and checks that nodes that join the cluster do not write to the
/// copy.
async fn a_second_primary_is_not_used(copy: fn(&Server) -> Server) {
    let (original, first, second) = (Server::start(&[]), Machine::new(), Machine::new());
    let node = first.start(&original.url(), &[OWN_SEED]).await;
    first.has_chosen(&original).await;
    let copy = copy(&original);
    let misled = second.join(&copy.url(), &node).await;
    assert_eq!(answer(misled.public, "refused").await, "Failed");
    second.lists("database_away", ELSEWHERE).await;
    kill(misled).await;
    store(&Machine::new().join(&url_of(&[&copy, &original]), &node).await, "stored").await;
    has(&node, &["stored"]).await;
    assert_eq!(blobs(&copy), "0");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_standby_that_is_promoted_beside_its_primary_is_not_used() {
    a_second_primary_is_not_used(promoted_standby).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_snapshot_with_the_same_timeline_is_not_used() {
    a_second_primary_is_not_used(Server::snapshot).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_running_node_does_not_fall_back_to_an_older_snapshot() {
    let (original, machine, file) = (Server::start(&[]), Machine::new(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, original.url()).unwrap();
    let node = machine.start("", &[("RELAY_POSTGRES_URL_FILE", file.path().to_str().unwrap())]).await;
    machine.has_chosen(&original).await;
    let snapshot = original.snapshot();
    store(&node, "latest").await;
    std::fs::write(&file, url_of(&[&snapshot, &original])).unwrap();
    machine.lists("database_split", &format!(":{}", snapshot.port())).await;
    original.stop();
    machine.lists("database_away", "lacks the latest blobs").await;
    original.restart();
    store(&node, "again").await;
    has(&node, &["latest", "again"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn two_primaries_that_nobody_has_chosen_are_both_refused() {
    let (old, machine) = (Server::start(&[]), Machine::new());
    let node = machine.start(&old.url(), &[]).await;
    machine.has_chosen(&old).await;
    kill(node).await;
    let new = promoted_standby(&old);
    old.restart();
    let both = url_of(&[&old, &new]);
    machine.says(&both, &[], "both accept writes").await;
    old.stop();
    store(&machine.start(&both, &[]).await, "stored").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn running_nodes_follow_pg_upgrade_and_then_refuse_the_old_server() {
    let (old, first, second) = (Server::start(&[]), Machine::new(), Machine::new());
    let new = Server::without_data();
    let url = url_of(&[&old, &new]);
    let one = first.start(&url, &[OWN_SEED]).await;
    let two = second.join(&url, &one).await;
    store(&one, "before").await;
    old.upgrade_to(&new);
    store(&two, "after").await;
    has(&one, &["before", "after"]).await;
    first.has_chosen(&new).await;
    kill(one).await;
    old.restart();
    first.says(&old.url(), &[], LEFT).await;
}
