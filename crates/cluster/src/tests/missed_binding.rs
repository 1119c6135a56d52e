//! Claims at a node that has missed that an older binding of the name has won.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;

use super::{Node, memory, settles, show_each_other, until};
use crate::claims::bindings::{Binding, Bindings};
use crate::claims::{ClaimError, Proof};
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::principal::Principal;

#[tokio::test]
async fn a_node_that_missed_the_older_binding_of_a_name_accepts_its_key_and_no_other() {
    let stores = [(); 3].map(|()| Arc::new(memory()));
    let a = &Node::start("a", stores[0].clone(), &[]).await;
    let b = &Node::start("b", stores[1].clone(), &[]).await;
    let c = &Node::start("c", stores[2].clone(), &[]).await;
    show_each_other(&[a, b, c]);
    until("all links are up", || [a, b, c].iter().all(|node| node.cluster.metrics.cluster.links_up.get() == 2)).await;
    // Let the nodes finish comparing first, so that the bindings written directly to the stores below do not spread.
    join_all([a, b, c].map(settles)).await;
    let view = a.view(&[b, c]);
    let is_of_others = |vault: &Principal| view.owners(vault.hash()).all(|owner| owner.run != a.member.run);
    let vault = (0..100).map(|n| Principal::vault(&format!("vault_{n}"))).find(is_of_others).unwrap();
    let [older, newer, stranger] = ["older", "newer", "stranger"].map(Bytes::from);
    let (claims, rebound) = (&a.cluster.claims, Arc::new(Mutex::new(Vec::new())));
    let seen = rebound.clone();
    claims.on_rebound(Arc::new(move |_, key| seen.lock().push(key.clone())));
    // Both owner nodes get the older binding. An owner node without it could learn the newer one from node `a`.
    for (store, key, bound_at) in [(1, &older, 1), (2, &older, 1), (0, &newer, 2)] {
        let binding = Binding { key: key.clone(), bound_at: Epoch(bound_at) };
        Bindings::new(stores[store].clone()).merge(&vault, binding).await.unwrap();
    }

    let refused = Some(ClaimError::KeyMismatch);
    for (key, error) in [(&stranger, refused), (&older, None), (&newer, refused)] {
        let proof = Proof { key: key.clone(), nonce: key.clone(), nonce_until: Millis(u64::MAX) };
        assert_eq!(claims.claim(&vault, &proof, true).await.err(), error, "{key:?}");
    }
    assert_eq!(*rebound.lock(), [older], "the sessions of the other key end");
}
