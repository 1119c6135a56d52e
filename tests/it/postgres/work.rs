//! A database that passes a node's health check but fails its real statements, or that only some nodes can use.

use std::time::Instant;

use futures::future::join_all;
use serde_json::json;
use tempfile::TempDir;
use tokio::task::block_in_place;
use waystation::observe::problems::Kind;
use waystation::observe::work::Work;

use crate::support::cluster::all_meet;
use crate::support::postgres::{PASSWORD, Server};
use crate::support::problems::{becomes_ready, ends, is_ready, keeps_failing, listed, problems};
use crate::support::{TestMailbox, TestNode, TestVault, get, id, registration, until_async};

/// The message of an injected error, for which the relay has no special handling.
const VETO: &str = "the auditors forbid it";

/// A server with the roles `relay` and `second`, and the data directories of its nodes.
struct Database {
    server: Server,
    directory: TempDir,
}

impl Database {
    fn start() -> Self {
        let this = Self { server: block_in_place(|| Server::start(&[])), directory: tempfile::tempdir().unwrap() };
        this.sql(&format!("CREATE ROLE second LOGIN PASSWORD '{PASSWORD}' IN ROLE relay"));
        this
    }

    fn sql(&self, sql: &str) {
        block_in_place(|| self.server.sql(sql));
    }

    /// Starts a node that logs in as `role`, with these further parameters of its URL.
    async fn node(&self, seed: Option<&TestNode>, role: &str, parameters: &str) -> TestNode {
        let url = self.server.url().replace("//relay:", &format!("//{role}:")) + parameters;
        let directory = self.directory.path().join(role);
        let settings = [
            ("RELAY_STORAGE_BACKEND", "postgres"),
            ("RELAY_POSTGRES_URL", &url),
            ("RELAY_DATA_DIR", directory.to_str().unwrap()),
        ];
        match seed {
            Some(seed) => seed.join(&settings).await,
            None => TestNode::start(&settings).await,
        }
    }

    /// Starts a cluster with a node for each role.
    async fn cluster(&self) -> [TestNode; 2] {
        let first = self.node(None, "relay", "").await;
        let second = self.node(Some(&first), "second", "").await;
        let nodes = [first, second];
        all_meet(&nodes).await;
        nodes
    }

    /// Makes every statement of these roles that uses `table` fail. The policy's function is immutable, so the planner
    /// calls it even if the table is empty. The node's health check still passes, because it runs outside the schema's
    /// functions, which set the search path that the policy looks for.
    fn forbid(&self, table: &str, roles: &str) {
        self.sql(&format!(
            "CREATE OR REPLACE FUNCTION waystation.audit() RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN \
               IF session_user::text = ANY('{{{roles}}}') AND current_setting('search_path') LIKE 'waystation%' \
               THEN RAISE '{VETO}'; END IF; RETURN true; END $$; \
             DROP POLICY IF EXISTS audit ON waystation.{table}; \
             CREATE POLICY audit ON waystation.{table} USING (waystation.audit()); \
             ALTER TABLE waystation.{table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"
        ));
    }
}

/// Sends a new blob, and returns whether it was stored.
async fn is_stored(sender: &mut TestMailbox) -> bool {
    let number = rand::random::<u64>();
    sender.update(&number.to_string(), &format!("{number:064x}"), b"blob").await;
    sender.expect_type("Acknowledgment").await["payload"]["status"] == "Stored"
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_node_whose_writes_fail_says_why_and_is_not_ready_unless_all_fail() {
    let database = Database::start();
    let [first, second] = &database.cluster().await;
    let mut at_first = TestMailbox::quiet(first.public, &id('a')).await;
    let mut at_second = TestMailbox::quiet(second.public, &id('c')).await;
    database.forbid("blobs", "second");
    let detail = keeps_failing(second, Work::Blobs, async || assert!(!is_stored(&mut at_second).await)).await;
    assert!(detail.contains(VETO), "{detail}");
    assert_eq!(listed(first, Kind::ServiceFailing).await.detail, detail);
    until_async("it steps back", async || !is_stored(&mut at_second).await && !is_ready(second).await).await;
    assert!(is_ready(first).await && is_stored(&mut at_first).await);

    database.forbid("blobs", "relay,second");
    let mut stored = async || [is_stored(&mut at_first).await, is_stored(&mut at_second).await];
    until_async("both fail and are ready", async || stored().await == [false; 2] && is_ready(second).await).await;
    assert!(is_ready(first).await);

    database.forbid("blobs", "");
    assert_eq!(stored().await, [true; 2]);
    ends(first, Kind::ServiceFailing).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn each_kind_of_work_that_needs_the_store_reports_its_last_error() {
    let database = Database::start();
    let node = &database.node(None, "relay", "").await;
    let mut owner = TestMailbox::proven(node.public, 1).await;
    let mut recipient = TestMailbox::quiet(node.public, &id('b')).await;
    let mut sender = TestMailbox::quiet(node.public, &id('a')).await;
    sender.store("arrives", &id('b'), b"arrives").await;
    sender.store("waits", &id('c'), b"waits").await;
    let arrived = recipient.expect_blob(b"arrives").await;

    database.forbid("blobs", "relay");
    recipient.acknowledge(&arrived, "Delivered").await;
    let _waits = TestMailbox::plain(node.public, &id('c')).await;
    let retried = [Work::Acknowledgments, Work::Deliveries].map(|work| keeps_failing(node, work, async || ()));
    let mut details = join_all(retried).await;

    database.forbid("records", "relay");
    let _unproven = TestMailbox::plain(node.public, &id('d')).await;
    // A registration fails only after ten seconds of retries, so start one every second without waiting for the result.
    let (mut vaults, begun) = (Vec::new(), Instant::now());
    let register = async || {
        if vaults.len() as u64 <= begun.elapsed().as_secs() {
            let mut vault = TestVault::connect(node.public).await;
            vault.send_frame("register", registration(&format!("vault_{}", vaults.len()), 1)).await;
            vaults.push(vault);
        }
    };
    let recover = async || {
        owner.send_message("r", &json!({"type": "RecoveryProofStore", "key_hash": id('7'), "proof_data": [1]})).await;
        owner.expect_status("r", "Failed").await;
    };
    let pair = async || assert_eq!(get(node.public, "/v1/mobile/pairings/invite/status").await.status, 503);
    let (proofs, records, pairing, owners) = tokio::join!(
        keeps_failing(node, Work::Proofs, register),
        keeps_failing(node, Work::Records, recover),
        keeps_failing(node, Work::Pairing, pair),
        keeps_failing(node, Work::Owners, async || ()),
    );
    details.extend([proofs, records, pairing, owners]);
    assert!(details.iter().all(|detail| detail.contains(VETO)), "{details:#?}");
    assert!(is_ready(node).await, "no other node can serve");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_node_that_is_shut_out_is_not_ready_until_all_are() {
    let database = Database::start();
    let [first, second] = &database.cluster().await;
    let shut_out = |role: &str| {
        let end = format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{role}'");
        database.sql(&format!("ALTER ROLE {role} NOLOGIN"));
        database.sql(&end);
    };
    shut_out("second");
    becomes_ready(second, false).await;
    assert!(is_ready(first).await);
    shut_out("relay");
    becomes_ready(second, true).await;
    assert!(is_ready(first).await);
    database.sql("ALTER ROLE second LOGIN");
    becomes_ready(first, false).await;
    assert!(is_ready(second).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_node_does_all_its_work_on_the_one_connection_that_is_left_beside_its_check() {
    let database = Database::start();
    database.sql("ALTER ROLE relay CONNECTION LIMIT 2");
    let node = database.node(None, "relay", "").await;
    let client = async |number: u8| {
        let mut client = TestMailbox::proven(node.public, number).await;
        for _ in 0..10 {
            assert!(is_stored(&mut client).await);
        }
    };
    join_all((1..=8).map(client)).await;
    assert!(database.server.log().contains("too many connections"));
    assert_eq!(problems(&node).await, []);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_connection_may_take_longer_than_a_call_waits() {
    let database = Database::start();
    let node = database.node(None, "relay", "?connect_timeout=30&options=-c%20post_auth_delay%3D6").await;
    let mut sender = TestMailbox::quiet(node.public, &id('a')).await;
    assert!(is_stored(&mut sender).await);
    database.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'relay'");
    until_async("a blob is stored again", async || is_stored(&mut sender).await).await;
}
