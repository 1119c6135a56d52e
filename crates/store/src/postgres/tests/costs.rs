//! The pages that calls read, and the metrics of vacuum.

use super::{AT, Admin, Node, TIMEOUT, mailbox, message, until};
use crate::Mailboxes;
use waystation_testing::postgres::Server;

/// Calls of the functions that read or delete. `W` stands for the arguments that every write begins with,
/// and `NEW` for a new message.
const CALLS: [&str; 18] = [
    "put_v1(W, '{m,m}', '{NEW,NEW}', '{0,0}', '{s,s}', '{1,1}', '{h,h}', '{r,r}', '{b,b}', '{}', NULL, NULL, NULL, \
     '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{9,9}', '{0,0}', '{t,t}')",
    "mark_delivered_v1(W, '{m}', '{29001}', '{9}', '{0}')",
    "ack_v1(W, '{m,m}', '{29002,-1}', '{9,9}', '{0,0}', '{99,99}')",
    "forward_v1(W, '{m}', '{29003}', '{118796288}', '{1}', 'd', 9, 0)",
    "end_forwarding_v1(W, '{m}', '{29003}', 9, 99)",
    "import_tombstones_v1(W, '{m}', '{29004}', '{99}', '{NULL}', '{NULL}', '{t}', 9, 0)",
    "purge_blobs_v1(W, 'm', 20000, 2, 99999, 9, 0, 99)",
    "purge_forwarded_v1(W, 'm', -1, 2, 99999, 9)",
    "sweep_by_age_v1(W, 0, 2, 9, 8)",
    "sweep_by_expiry_v1(W, 0, 2, 9, 0)",
    "sweep_tombstones_v1(W, 0, 2, 9, 9999999)",
    "sweep_records_v1(W, 0, 2, 9)",
    "apply_v1(W, '{9}', '{1}', '{1}', '{9}', '{1}', '{v}', '{99}', '{t}', '{NULL}')",
    "pages_v1('{m}', '{0}', '{99999999}', '{0}', '{2}', '{999}', '{9}', '{0}')",
    "oldest_v1(99999999, 0, '', 0::smallint, 2, 999, 9, 0)",
    "message_states_v1('{m}', '{29999}', '{9}', '{0}')",
    "forwarding_entries_v1('', -1, 'z', 2, 9)",
    "scan_records_v1('8', '9', 2, 999, 9)",
];

/// Each table and index gets over a hundred pages. All blobs and tombstones are in one mailbox.
const FILL: &str = "
    INSERT INTO blobs SELECT n, 0, n << 12, NULL, 1, 0, false, 'm', 's', '', '', '' FROM generate_series(1, 30000) n;
    INSERT INTO tombstones SELECT n, n, NULL, false, 'm', NULL FROM generate_series(30001, 60000) n;
    INSERT INTO mailboxes SELECT 1, 1, 0, n::text::bytea FROM generate_series(1, 30000) n;
    INSERT INTO senders SELECT 1, 1, 'm', n::text::bytea FROM generate_series(1, 30000) n;
    INSERT INTO records SELECT n + 9, n::text::bytea, '' FROM generate_series(1, 30000) n ON CONFLICT DO NOTHING;
    UPDATE mailboxes SET blobs = 99999; UPDATE senders SET blobs = 99999;";

/// A queue is often empty when it is analyzed, and a session keeps its plans.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn plans_that_were_made_for_empty_tables_read_few_pages_of_full_ones() {
    let server = Server::start(&[("autovacuum", "off"), ("fsync", "off")]);
    let (node, admin) = (Node::start(&server).await, Admin::of(&server).await);
    admin.sql(&format!("SET search_path = {}", node.schema)).await;
    admin.sql("VACUUM ANALYZE blobs, tombstones, mailboxes, senders, records").await;
    let mut batch = 1;
    let mut pages = async |call: &str| {
        batch += 1;
        let call =
            call.replace("NEW", &format!("9{batch}0000")).replace('W', &format!("'{}', 7, {batch}", node.store.id()));
        let plan = admin.sql(&format!("EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) SELECT * FROM {call}")).await;
        let plan = &serde_json::from_str::<serde_json::Value>(&plan).unwrap()[0]["Plan"];
        plan["Shared Hit Blocks"].as_u64().unwrap() + plan["Shared Read Blocks"].as_u64().unwrap()
    };
    // With these blobs, the calls reach all their statements.
    let few = "SELECT n, 0, n << 12, NULL, 1, 0, false, 'm', 's', '', '', '' FROM generate_series(29001, 29004) n";
    admin.sql(&format!("INSERT INTO blobs {few}")).await;
    for call in CALLS {
        pages(call).await;
    }
    admin.sql("DELETE FROM blobs; DELETE FROM tombstones").await;
    admin.sql("INSERT INTO mailboxes VALUES (1, 1, 0, 'm') ON CONFLICT DO NOTHING").await;
    admin.sql(FILL).await;
    for call in CALLS {
        let pages = pages(call).await;
        assert!(pages < 150, "{call} reads {pages} pages");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_plain_role_sees_dead_rows_and_the_snapshot_of_another_that_keeps_them() {
    let server = Server::start(&[("autovacuum", "off")]);
    let (node, admin) = (Node::start(&server).await, Admin::of(&server).await);
    admin.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await;
    let writer = Node::open(&server.url(), &node.schema).await;
    writer.assert_stores(1).await;
    writer.store.ack(mailbox(), vec![message(1)], AT, TIMEOUT).await.unwrap();
    // A session reports its statistics at the latest when it ends.
    drop(writer);
    until(async || node.metrics.oldest_snapshot_seconds.get() > 0 && node.metrics.dead_rows.get() > 0).await;
    admin.sql("COMMIT").await;
    until(async || node.metrics.oldest_snapshot_seconds.get() == 0).await;
}
