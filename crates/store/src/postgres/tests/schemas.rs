//! Migrations, versions, rights and poolers.

use futures::future::join_all;

use super::{AT, Admin, Node, TIMEOUT, mailbox, message, refusal, until};
use crate::postgres::schema::VERSION;
use crate::{Mailboxes, PageLimit, Record, Records, schema_sql};
use waystation_testing::postgres::pgbouncer::PgBouncer;
use waystation_testing::postgres::{NAME, Server, new_schema, shared};

/// Creates a role that may only log in, and returns its URL.
async fn new_role(admin: &Admin, name: &str) -> String {
    admin.sql(&format!("SET password_encryption = md5; CREATE ROLE {name} LOGIN PASSWORD 'x'")).await;
    format!("postgres://{name}:x@127.0.0.1:{}/{NAME}", shared().port())
}

/// Writes to every table, and reads.
async fn assert_works(node: &Node) {
    join_all((0..20).map(|id| node.assert_stores(id))).await;
    let page = node.store.page(mailbox(), None, PageLimit { blobs: 99, bytes: 999 }, AT).await.unwrap();
    assert_eq!(page.blobs.len(), 20);
    assert!(node.store.ack(mailbox(), vec![message(1)], AT, TIMEOUT).await.unwrap()[0].is_some());
    assert!(node.store.put_new("key".into(), Record::lasting("x"), AT.now).await.unwrap());
    Mailboxes::sweep(&*node.store, AT, 1).await.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn nodes_that_start_at_once_make_one_store() {
    let (url, schema) = (shared().url(), new_schema());
    let nodes = join_all((0..6).map(|_| Node::open(&url, &schema))).await;
    let id = nodes[0].store.id();
    assert!(
        id.strip_prefix("pg-").is_some_and(|digits| hex::decode(digits).is_ok_and(|bytes| bytes.len() == 8)),
        "{id}"
    );
    assert!(nodes.iter().all(|node| node.store.id() == id));
    // The name of this schema is a keyword.
    assert_ne!(Node::open(&url, "select").await.store.id(), id);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_newer_schema_is_used_only_while_it_says_that_it_is_compatible() {
    let (node, admin, next) = (Node::start(shared()).await, Admin::of(shared()).await, VERSION + 1);
    admin.sql(&format!("UPDATE {}.meta SET version = {next}", node.schema)).await;
    assert_works(&Node::open(&shared().url(), &node.schema).await).await;
    admin.sql(&format!("UPDATE {}.meta SET compatible_from = {next}", node.schema)).await;
    let refused = refusal(&shared().url(), &node.schema).await;
    assert!(refused.contains(&format!("has version {next}, which is too new")), "{refused}");
    until(async || node.put(99).await.is_err_and(|error| error.to_string() == refused)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_role_without_ddl_uses_a_schema_that_was_made_from_the_printed_sql() {
    let (admin, name) = (Admin::of(shared()).await, new_schema());
    let url = new_role(&admin, &name).await;
    let refused = refusal(&url, &name).await;
    assert!(refused.contains("permission denied for database") && refused.contains("postgres-schema"), "{refused}");
    admin.sql(&schema_sql(&name, Some(&name))).await;
    let node = Node::open(&url, &name).await;
    assert_works(&node).await;
    // Running it again keeps the store.
    admin.sql(&schema_sql(&name, Some(&name))).await;
    let again = Node::open(&url, &name).await;
    assert_eq!((again.store.id(), again.store.usage().await.unwrap().blobs), (node.store.id(), 19));

    admin.sql(&format!("REVOKE DELETE ON {name}.tombstones FROM {name}")).await;
    let refused = refusal(&url, &name).await;
    assert!(refused.contains(&format!("{name} lacks the right DELETE on the table {name}.tombstones")), "{refused}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_role_that_may_not_create_schemas_uses_an_empty_one() {
    let (admin, name) = (Admin::of(shared()).await, new_schema());
    let url = new_role(&admin, &name).await;
    admin.sql(&format!("CREATE SCHEMA {name}")).await;
    assert!(refusal(&url, &name).await.contains(&format!("permission denied for schema {name}")));
    admin.sql(&format!("GRANT USAGE, CREATE ON SCHEMA {name} TO {name}")).await;
    assert_works(&Node::open(&url, &name).await).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_role_with_a_stricter_isolation_is_refused() {
    let (admin, name) = (Admin::of(shared()).await, new_schema());
    let url = new_role(&admin, &name).await;
    admin.sql(&format!("CREATE SCHEMA {name} AUTHORIZATION {name}")).await;
    admin.sql(&format!("ALTER ROLE {name} SET default_transaction_isolation = 'repeatable read'")).await;
    assert!(refusal(&url, &name).await.contains("default_transaction_isolation = 'read committed'"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn the_store_works_through_a_pooler_in_transaction_mode() {
    let server = Server::start(&[]);
    let pooler = PgBouncer::start(&server, 2);
    assert_works(&Node::open(&pooler.url(), "waystation").await).await;
}
