//! Names that are bound while the disk is slow.

use async_trait::async_trait;

use super::*;
use crate::claims::ClaimError;
use waystation_store::testing::Hooks;

/// Lets a write return only once the disk is fast again.
struct SlowDisk(watch::Receiver<bool>);

#[async_trait]
impl Hooks for SlowDisk {
    async fn after_apply(&self) {
        let _ = self.0.clone().wait_for(|is_fast| *is_fast).await;
    }
}

#[tokio::test]
async fn a_binding_reaches_the_other_owner_though_its_client_was_sent_elsewhere() {
    let ((disk, is_fast), theirs) = (watch::channel(false), Arc::new(memory()));
    let b = Node::start("b", theirs.clone(), &[]).await;
    let a = Node::start("a", Arc::new((memory(), SlowDisk(is_fast))), &[&b]).await;
    b.views.send_replace(b.view(&[&a]));
    let has_link = |node: &&Node| node.cluster.metrics.cluster.links_up.get() == 1;
    until("a link in each direction", || [&a, &b].iter().all(has_link)).await;
    let view = a.view(&[&b]);
    let is_first_owner =
        |vault: &Principal| view.owners(vault.hash()).next().is_some_and(|owner| owner.run == a.member.run);
    let vault = (0..100).map(|n| Principal::vault(&format!("vault_{n}"))).find(is_first_owner).unwrap();
    let proof = Proof { key: Bytes::from_static(b"k"), nonce: Bytes::from_static(b"n"), nonce_until: Millis(u64::MAX) };
    assert_eq!(a.cluster.claims.claim(&vault, &proof, true).await, Err(ClaimError::Unavailable));
    disk.send_replace(true);
    has_binding(&Bindings::new(theirs), &vault, &proof.key).await;
}
