//! Claims at a node that has missed that an older binding of the name has won.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{memory, three, until};
use crate::cluster::claims::bindings::{Binding, Bindings};
use crate::cluster::claims::{ClaimError, Proof};
use crate::cluster::index::Topic;
use crate::domain::clock::{Epoch, Millis};
use crate::domain::principal::Principal;

#[tokio::test]
async fn a_node_that_missed_the_older_binding_of_a_name_accepts_its_key_and_no_other() {
    let (ours, theirs) = (Arc::new(memory()), Arc::new(memory()));
    let [a, b, c] = &three(ours.clone(), theirs.clone()).await;
    c.views.send_replace(c.view(&[a, b]));
    until("links from the third node", || c.cluster.metrics.cluster.links_up.get() == 2).await;
    // The bindings below are written behind the nodes' backs, when these have compared their stores.
    until("all have caught up", || {
        [a, b, c].iter().all(|node| node.cluster.index.is_settled(Topic::Bindings, &node.member.run))
    })
    .await;
    let view = a.view(&[b, c]);
    let is_of_others = |vault: &Principal| view.owners(vault.hash()).all(|owner| owner.run != a.member.run);
    let vault = (0..100).map(|n| Principal::vault(&format!("vault_{n}"))).find(is_of_others).unwrap();
    let [older, newer, stranger] = ["older", "newer", "stranger"].map(Bytes::from);
    Bindings::new(theirs).merge(&vault, Binding { key: older.clone(), bound_at: Epoch(1) }).await.unwrap();
    Bindings::new(ours).merge(&vault, Binding { key: newer.clone(), bound_at: Epoch(2) }).await.unwrap();
    let (claims, rebound) = (&a.cluster.claims, Arc::new(Mutex::new(Vec::new())));
    let seen = rebound.clone();
    claims.on_rebound(Arc::new(move |_, key| seen.lock().push(key.clone())));

    let refused = Some(ClaimError::KeyMismatch);
    for (key, error) in [(&stranger, refused), (&older, None), (&newer, refused)] {
        let proof = Proof { key: key.clone(), nonce: key.clone(), nonce_until: Millis(u64::MAX) };
        assert_eq!(claims.claim(&vault, &proof, true).await.err(), error, "{key:?}");
    }
    assert_eq!(*rebound.lock(), [older], "the sessions of the other key end");
}
