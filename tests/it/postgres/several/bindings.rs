//! In a cluster on several databases, every key binding is copied to every database.

use futures::future::join_all;
use tokio::task::block_in_place;
use waystation::observe::problems::Kind;

use super::{Layout, server};
use crate::postgres::database::Database;
use crate::support::application::{Application, handshake};
use crate::support::cluster::all_settle;
use crate::support::mailbox::proven_id;
use crate::support::problems::{ends, listed};
use crate::support::{TestMailbox, until_async};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_binding_reaches_all_of_three_databases_whichever_node_makes_it() {
    let mut layout = Layout::default();
    let databases = join_all((0..3).map(|_| Database::new())).await;
    layout.nodes = databases[0].cluster(2, &[]).await;
    for database in databases[1..].iter().flat_map(|database| [database; 2]) {
        database.add_node(&mut layout.nodes, &[]).await;
    }
    all_settle(&layout.nodes).await;
    join_all((0..32).zip(layout.nodes.iter().cycle()).map(|(seed, node)| TestMailbox::proven(node.public, seed))).await;
    for seed in 0..32 {
        layout.all_know(seed).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_database_that_is_added_while_the_other_is_down_calls_no_name_free() {
    let (old, new) = (server(), server());
    let mut layout = Layout::of(&[old.url()]).await;
    layout.reader("a1", 1).await;
    block_in_place(|| old.kill());
    layout.start("b1", &new.url()).await;
    listed(layout.node("b1"), Kind::BindingsUnknown).await;
    layout.store("b1", 1, "private").await;
    let stranger = async || Application::open(layout.node("b1").public, handshake(&proven_id(1))).await.backlog().await;
    assert_eq!(stranger().await, (vec![], "unavailable".to_owned()));

    block_in_place(|| old.restart());
    ends(layout.node("b1"), Kind::BindingsUnknown).await;
    until_async("the stranger is refused", async || stranger().await == (vec![], "not_owner".to_owned())).await;
    layout.backlog_is("b1", 1, &["private"], "complete").await;
}
