//! Searches profiles by a text, which is a part of the display name, with ASCII letters in any case, or the whole peer
//! id.
//!
//! The index lists names by n-gram: each run of one to three characters in them. A search examines the names with the
//! text's rarest n-gram, newest first, and at most [`MAX_EXAMINED`] of them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use libp2p::PeerId;

use crate::replicated::table::{Entry, Index, Position, Table};
use waystation_wire::p2p::directory::MAX_NAME_CHARS;

use super::limits::{MAX_EXAMINED, MAX_RESULTS, SEARCH_STEP};
use super::name::{MAX_NGRAM_CHARS, Ngram, fold_case, ngram};
use super::postings::Postings;
use super::profile::Profile;

/// All profiles, with their name index.
pub type ProfileTable = Table<Profile, NameIndex>;

#[derive(Debug, Default)]
pub struct NameIndex {
    postings: HashMap<Ngram, Postings>,
    /// Peers whose newest profile was accepted by this node, and is not durable yet.
    not_durable: HashSet<PeerId>,
}

impl NameIndex {
    /// Records whether the peer's current profile, which this node has accepted, is durable.
    pub fn set_durable(&mut self, peer: PeerId, is_durable: bool) {
        if is_durable {
            self.not_durable.remove(&peer);
        } else {
            self.not_durable.insert(peer);
        }
    }

    /// Whether this node has nothing left to do to make the peer's current profile durable.
    #[must_use]
    pub fn is_durable(&self, peer: &PeerId) -> bool {
        !self.not_durable.contains(peer)
    }

    /// The n-gram of `text` that the fewest names contain. `None` if one of its n-grams is in no name. `text` must not
    /// be empty.
    fn rarest(&self, text: &str) -> Option<Ngram> {
        let folded = fold_case(text);
        let ngrams = folded.windows(folded.len().min(MAX_NGRAM_CHARS)).map(ngram);
        let counted: Option<Vec<_>> = ngrams.map(|ngram| Some((self.postings.get(&ngram)?.len(), ngram))).collect();
        counted?.into_iter().min().map(|(_, ngram)| ngram)
    }
}

impl Index<Profile> for NameIndex {
    fn insert(&mut self, position: Position, profile: &Arc<Profile>) {
        for ngram in profile.name.ngrams() {
            let postings = self.postings.entry(*ngram);
            postings.and_modify(|postings| postings.insert(position)).or_insert(Postings::One(position));
        }
    }

    fn remove(&mut self, position: Position, profile: &Profile) {
        self.not_durable.remove(&profile.peer);
        for ngram in profile.name.ngrams() {
            if self.postings.get_mut(ngram).is_some_and(|postings| postings.remove(position)) {
                self.postings.remove(ngram);
            }
        }
    }
}

/// A search that runs in steps, so that others can lock the table between them.
#[derive(Debug)]
pub struct Search<'a> {
    text: &'a str,
    /// The n-gram whose posting list is examined.
    ngram: Option<Ngram>,
    /// Positions in the posting list from here on have been examined.
    examined_from: Option<Position>,
    /// How many profiles may still be examined.
    left: usize,
    results: Vec<Arc<Profile>>,
}

impl<'a> Search<'a> {
    /// Starts a search for `query` without the white space around it. A profile with this peer id comes first, then
    /// those with the text in their names, newest first, at most [`MAX_RESULTS`] in all. An empty query finds nothing.
    #[must_use]
    pub fn new(table: &ProfileTable, query: &'a str) -> Self {
        let text = query.trim();
        let peer = text.parse::<PeerId>().ok().filter(|peer| peer.to_base58() == text);
        let by_id = peer.and_then(|peer| table.get(&peer)).filter(|profile| !profile.is_tombstone());
        let is_name = !text.is_empty() && text.chars().nth(MAX_NAME_CHARS).is_none();
        let ngram = if is_name { table.index.rarest(text) } else { None };
        Self { text, ngram, examined_from: None, left: MAX_EXAMINED, results: by_id.cloned().into_iter().collect() }
    }

    /// Examines some more profiles. Returns false if these were the last.
    pub fn step(&mut self, table: &ProfileTable) -> bool {
        let Some(postings) = self.ngram.and_then(|ngram| table.index.postings.get(&ngram)) else { return false };
        let positions = postings.before(self.examined_from, self.left.min(SEARCH_STEP));
        for profile in positions.iter().filter_map(|position| table.at(position)) {
            if self.results.len() >= MAX_RESULTS {
                return false;
            }
            // The profile with this peer id is already in the list.
            if contains(&profile.name, self.text) && self.results.iter().all(|found| found.peer != profile.peer) {
                self.results.push(profile.clone());
            }
        }
        self.left -= positions.len();
        self.examined_from = positions.last().copied();
        self.left > 0 && self.examined_from.is_some()
    }

    #[must_use]
    pub fn results(self) -> Vec<Arc<Profile>> {
        self.results
    }
}

/// Whether `name` contains `text`. Comparing bytes is enough, because no UTF-8 character begins within another.
fn contains(name: &str, text: &str) -> bool {
    name.as_bytes().windows(text.len()).any(|part| part.eq_ignore_ascii_case(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use waystation_domain::clock::{Epoch, Millis};

    fn named(name: &str, stamp: u64) -> Profile {
        Profile {
            peer: PeerId::random(),
            name: name.into(),
            relay: "".into(),
            expires: Millis(u64::MAX),
            stamp: Epoch(stamp),
            account: None,
        }
    }

    fn table(names: &[&str]) -> ProfileTable {
        let mut table = ProfileTable::default();
        for (stamp, name) in (1..).zip(names) {
            table.insert(named(name, stamp));
        }
        table
    }

    impl ProfileTable {
        /// Runs a search to its end, and checks that it takes no more steps than allowed.
        fn search(&self, query: &str) -> Vec<Arc<Profile>> {
            let mut search = Search::new(self, query);
            for _ in 0..MAX_EXAMINED.div_ceil(SEARCH_STEP) {
                if !search.step(self) {
                    return search.results();
                }
            }
            panic!("{query:?} takes more steps than allowed");
        }
    }

    fn names(found: &[Arc<Profile>]) -> Vec<&str> {
        found.iter().map(|profile| &*profile.name).collect()
    }

    #[test]
    fn names_are_found_by_any_part_newest_first() {
        let table = table(&["Ann", "Hannah", "Bo", "J\u{f6}rg", "50%_off"]);
        for (query, expected) in [
            ("an", &["Hannah", "Ann"][..]),
            (" ANN ", &["Hannah", "Ann"]),
            ("hannah", &["Hannah"]),
            ("b", &["Bo"]),
            ("\u{f6}r", &["J\u{f6}rg"]),
            ("\u{d6}r", &[]),
            ("%", &["50%_off"]),
            ("%_", &["50%_off"]),
            ("a_n", &[]),
            ("annx", &[]),
            ("", &[]),
            (" ", &[]),
        ] {
            assert_eq!(names(&table.search(query)), expected, "{query:?}");
        }
    }

    #[test]
    fn a_peer_id_comes_before_names_that_contain_it() {
        let mut table = table(&["Ann"]);
        let ann = table.search("ann").remove(0);
        let id = ann.peer.to_base58();
        for stamp in 10..40 {
            table.insert(named(&id, stamp));
        }
        let found = table.search(&id);
        assert_eq!((found.len(), &found[0]), (MAX_RESULTS, &ann));
        assert_eq!(names(&table.search(&id[..id.len() - 1])), [id.as_str(); MAX_RESULTS]);
        table.insert(Profile { name: "".into(), stamp: Epoch(50), ..(*ann).clone() });
        assert!(!table.search(&id).contains(&ann), "removed");
    }

    #[test]
    fn a_search_examines_a_limited_number_of_names() {
        let mut table = table(&["abcdab"]);
        // Each name has every n-gram of the text, but not the text.
        for stamp in 2..=MAX_EXAMINED as u64 {
            table.insert(named("cdabcd", stamp));
        }
        assert_eq!(names(&table.search("abcda")), ["abcdab"], "it is the last one examined");
        table.insert(named("cdabcd", 1 << 20));
        assert!(table.search("abcda").is_empty());
    }

    #[test]
    fn a_search_continues_where_it_was_when_profiles_are_added() {
        let mut table = table(&["abcdax", "abcday"]);
        // Each name has every n-gram of the text, but not the text.
        for stamp in 10..10 + SEARCH_STEP as u64 {
            table.insert(named("cdabcd", stamp));
        }
        let mut search = Search::new(&table, "abcda");
        assert!(search.step(&table) && search.results.is_empty(), "not all at once");
        table.insert(named("abcdaz", 5_000));
        while search.step(&table) {}
        assert_eq!(names(&search.results()), ["abcday", "abcdax"]);
    }

    proptest! {
        #[test]
        fn the_index_finds_the_same_names_as_a_full_scan(
            puts in proptest::collection::vec(("[abAB\u{e4}]{0,6}", 0usize..30), 0..80),
            query in "[abAB\u{e4}]{0,4}",
        ) {
            let peers: Vec<_> = (0..30).map(|_| PeerId::random()).collect();
            let (mut table, mut model) = (ProfileTable::default(), std::collections::BTreeMap::new());
            for (stamp, (name, peer)) in (1..).zip(&puts) {
                let profile = Profile { peer: peers[*peer], ..named(name, stamp) };
                table.insert(profile.clone());
                model.retain(|_, known: &mut Profile| known.peer != profile.peer);
                model.insert(stamp, profile);
            }
            let folded = query.to_ascii_lowercase();
            let fits = |profile: &&Profile| !query.is_empty() && profile.name.to_ascii_lowercase().contains(&folded);
            let expected: Vec<_> = model.values().rev().filter(fits).take(MAX_RESULTS).cloned().collect();
            let found: Vec<_> = table.search(&query).iter().map(|profile| (**profile).clone()).collect();
            prop_assert_eq!(found, expected);
            table.expire(Millis(u64::MAX), 999);
            prop_assert!(table.is_empty() && table.index.postings.is_empty());
        }
    }
}
