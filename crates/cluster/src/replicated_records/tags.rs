//! Lists this node in the index for the tags of its records.

use std::time::Duration;

use super::{PAGE, ReplicatedRecords, SharedKind, TAG_PREFIX, tag_prefix};
use crate::index::Topic;
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;
use waystation_platform::backoff::Backoff;
use waystation_store::StoreError;

/// Interval at which tags whose records have expired leave the index.
const INTERVAL: Duration = Duration::from_secs(600);

/// First pause after the store has failed.
const RETRY: Duration = Duration::from_secs(1);

impl ReplicatedRecords {
    /// The other nodes that may have records of that kind and tag in a store of their own.
    pub async fn nodes_with_tag(&self, kind: SharedKind, tag: &str) -> Vec<NodeRun> {
        self.nodes_listed(kind.name(), tag).await
    }

    pub(super) async fn nodes_listed(&self, kind: &str, tag: &str) -> Vec<NodeRun> {
        if self.context.view.borrow().other_stores().next().is_none() {
            return Vec::new();
        }
        self.context.index.nodes_with(Topic::Tags, hash(&tag_prefix(kind, tag))).await
    }

    /// Reads the tags of the store into the index, now and at each [`INTERVAL`].
    pub(crate) async fn list_tags(&self) {
        if self.is_store_shared() {
            return self.context.index.set_loaded(Topic::Tags);
        }
        let mut backoff = Backoff::new(RETRY, INTERVAL);
        loop {
            let pause = match self.read_tags().await {
                Ok(()) => INTERVAL,
                Err(error) => {
                    tracing::error!(%error, "cannot read the tags of replicated records from the store; will retry");
                    backoff.next(rand::random())
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn read_tags(&self) -> Result<(), StoreError> {
        let index = &self.context.index;
        let begun = index.stamp();
        let mut after = None;
        while let Some(page) = self.records.next_page(TAG_PREFIX.as_bytes(), &mut after, PAGE).await? {
            page.iter().filter_map(|(key, _)| prefix_of(key)).for_each(|tag| index.insert(Topic::Tags, hash(tag)));
        }
        index.remove_all(Topic::Tags, begun).await;
        index.set_loaded(Topic::Tags);
        Ok(())
    }

    pub(super) fn is_store_shared(&self) -> bool {
        self.context.view.borrow().is_store_shared()
    }
}

/// The key in the index, for the result of [`tag_prefix`].
pub(super) fn hash(prefix: &[u8]) -> KeyHash {
    KeyHash::of(&[prefix])
}

/// The part of a key that [`tag_prefix`] has made.
fn prefix_of(key: &[u8]) -> Option<&[u8]> {
    let mut parts = key.splitn(4, |byte| *byte == b'/').skip(2);
    let length = parts.next()?;
    let rest = parts.next()?;
    let length: usize = std::str::from_utf8(length).ok()?.parse().ok()?;
    key.get(..(key.len() - rest.len()).checked_add(length)?.checked_add(1)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_key_gives_the_prefix_of_its_tag_whatever_slashes_tag_and_id_have() {
        for (tag, id) in [("a", "b"), ("invited/vault", "x/y"), ("/", "/"), ("3/é/", "")] {
            let prefix = tag_prefix("kind", tag);
            assert_eq!(prefix_of(&[&prefix, id.as_bytes()].concat()), Some(&*prefix), "{tag}");
        }
    }
}
