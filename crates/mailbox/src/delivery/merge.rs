//! Merges the pages that the holders of one mailbox returned into one order.

use std::collections::VecDeque;

use crate::session::Holder;
use waystation_store::{Page, PageLimit, StoredBlob};

/// Merge of the pages that the holders of one mailbox returned.
pub struct Merge {
    holders: Vec<Pages>,
    has_followed_move: bool,
}

/// Pages of one holder.
struct Pages {
    holder: Holder,
    blobs: VecDeque<StoredBlob>,
    more: bool,
}

impl Pages {
    fn new(holder: Holder) -> Self {
        Self { holder, blobs: VecDeque::new(), more: true }
    }
}

impl Merge {
    pub fn new(holders: &[Holder]) -> Self {
        Self { holders: holders.iter().copied().map(Pages::new).collect(), has_followed_move: false }
    }

    pub fn holders(&self) -> impl Iterator<Item = Holder> {
        self.holders.iter().map(|pages| pages.holder)
    }

    pub fn contains(&self, holder: Holder) -> bool {
        self.holders().any(|other| other == holder)
    }

    /// Discards the buffered blobs of a holder, so that it is read again from the session's cursor. Adds the holder if
    /// it is new.
    pub fn read_again(&mut self, holder: Holder) {
        self.leave_out(holder);
        self.holders.push(Pages::new(holder));
    }

    /// Like [`Merge::read_again`], for a holder to which blobs have moved.
    pub fn follow_move(&mut self, target: Holder) {
        self.has_followed_move = true;
        self.read_again(target);
    }

    pub fn has_followed_move(&self) -> bool {
        self.has_followed_move
    }

    /// Whether other holders have buffered blobs that would not wait for a further page of this one.
    pub fn could_pass(&self, holder: Holder) -> bool {
        let is_awaited = self.unfinished().any(|(other, _)| other == holder);
        !is_awaited && self.holders.iter().any(|pages| pages.holder != holder && !pages.blobs.is_empty())
    }

    /// Records that a holder has blobs beyond its last page. Adds the holder if it is new.
    pub fn expect_more(&mut self, holder: Holder) {
        match self.holders.iter_mut().find(|pages| pages.holder == holder) {
            Some(pages) => pages.more = true,
            None => self.holders.push(Pages::new(holder)),
        }
    }

    /// Returns the holders whose next page is needed.
    pub fn missing(&self) -> impl Iterator<Item = Holder> {
        self.holders.iter().filter(|pages| pages.more && pages.blobs.is_empty()).map(|pages| pages.holder)
    }

    /// Returns the holders that have further pages, each with the remaining blobs of its current page.
    pub fn unfinished(&self) -> impl Iterator<Item = (Holder, &VecDeque<StoredBlob>)> {
        self.holders.iter().filter(|pages| pages.more).map(|pages| (pages.holder, &pages.blobs))
    }

    /// Whether a holder has blobs left, either buffered or in further pages.
    pub fn expects(&self, holder: Holder) -> bool {
        self.holders.iter().any(|pages| pages.holder == holder && (pages.more || !pages.blobs.is_empty()))
    }

    pub fn add(&mut self, holder: Holder, page: Page) {
        if let Some(pages) = self.holders.iter_mut().find(|pages| pages.holder == holder) {
            // A holder that announces more but returns an empty page has no more blobs.
            pages.more = page.more && !page.blobs.is_empty();
            pages.blobs.extend(page.blobs);
        }
    }

    /// Removes a holder that has failed.
    pub fn leave_out(&mut self, holder: Holder) {
        self.holders.retain(|pages| pages.holder != holder);
    }

    /// Returns the next blobs, each with its holder: at most `limit`, and none that a missing page might have to
    /// precede. Empty if no blobs are left or a page is missing.
    pub fn batch(&mut self, limit: PageLimit) -> Vec<(Holder, StoredBlob)> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < limit.blobs && bytes < limit.bytes && self.missing().next().is_none() {
            let heads = self.holders.iter_mut().filter_map(|pages| Some((pages.blobs.front()?.position, pages)));
            let Some((_, first)) = heads.min_by_key(|(position, _)| *position) else { break };
            if let Some(blob) = first.blobs.pop_front() {
                bytes += blob.header.len() + blob.body.len();
                batch.push((first.holder, blob));
            }
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use waystation_domain::mailbox::{BlobId, BlobPosition, MessageKey, Stamp};

    fn blob(stamp: u64, holder: usize) -> StoredBlob {
        let message = MessageKey::of("s", "r", &format!("{stamp} {holder}"));
        let id = BlobId::new(Stamp::new(stamp).unwrap(), message);
        StoredBlob { position: BlobPosition { rank: 0, id }, header: "h".into(), body: "b".into() }
    }

    proptest! {
        #[test]
        fn all_blobs_are_merged_once_and_in_order(
            mut holders in proptest::collection::vec(proptest::collection::btree_set(0..50_u64, 0..20), 1..4),
            page in 1..6_usize, blobs in 1..6_usize,
        ) {
            let limit = PageLimit { blobs, bytes: usize::MAX };
            let all: usize = holders.iter().map(std::collections::BTreeSet::len).sum();
            let named: Vec<_> = (0..holders.len()).map(Holder::other).collect();
            let (mut merge, mut out) = (Merge::new(&named), Vec::new());
            loop {
                let missing: Vec<_> = merge.missing().collect();
                prop_assert!(missing.is_empty() || merge.batch(limit).is_empty());
                for holder in missing {
                    let at = named.binary_search(&holder).unwrap();
                    let left = &mut holders[at];
                    let taken: Vec<_> = (0..page).filter_map(|_| left.pop_first()).map(|s| blob(s, at)).collect();
                    merge.add(holder, Page { blobs: taken, more: !left.is_empty() });
                }
                let batch = merge.batch(limit);
                prop_assert!(batch.len() <= blobs);
                if batch.is_empty() && merge.missing().next().is_none() {
                    break;
                }
                out.extend(batch);
            }
            prop_assert_eq!(out.len(), all);
            prop_assert!(out.is_sorted_by_key(|(_, blob)| blob.position));
        }
    }

    #[test]
    fn a_holder_that_is_left_out_delays_no_other_and_its_blobs_are_still_merged() {
        let [one, two] = [0, 1].map(Holder::other);
        let mut merge = Merge::new(&[one, two]);
        merge.add(one, Page { blobs: vec![blob(1, 0), blob(3, 0)], more: true });
        merge.add(two, Page { blobs: vec![blob(2, 1)], more: true });
        let all = PageLimit { blobs: 10, bytes: 1000 };
        assert_eq!(merge.batch(all).iter().map(|(holder, _)| *holder).collect::<Vec<_>>(), [one, two]);
        assert_eq!(merge.missing().collect::<Vec<_>>(), [two]);
        assert!(merge.batch(all).is_empty());
        merge.leave_out(two);
        assert_eq!(merge.batch(all).len(), 1);
        merge.add(one, Page { blobs: Vec::new(), more: true });
        assert_eq!(merge.missing().count(), 0);
    }
}
