//! Posting lists of the name index. Each holds the positions of all profiles with a common n-gram. Most n-grams are in
//! one name or in few, so short lists take little memory.
//!
//! A tree for every list would take 190 bytes for an n-gram of one name, more than its profile is charged. One tree of
//! all n-grams and positions would make the index of ordinary names almost twice as large.

use std::collections::BTreeSet;

use crate::replicated::table::Position;

/// Maximum length of a list that is kept in a vector. Longer ones are kept in a tree.
const MAX_VEC_LENGTH: usize = 16;

/// A sorted posting list.
#[derive(Debug, PartialEq, Eq)]
pub enum Postings {
    One(Position),
    /// A few positions, or none.
    Few(Vec<Position>),
    #[expect(clippy::box_collection, reason = "without the box, the many that have one or a few would be larger")]
    Many(Box<BTreeSet<Position>>),
}

impl Postings {
    pub fn insert(&mut self, position: Position) {
        match self {
            Self::One(one) => {
                let mut few = vec![*one];
                insert_sorted(&mut few, position);
                *self = Self::Few(few);
            }
            Self::Few(few) if few.len() < MAX_VEC_LENGTH => insert_sorted(few, position),
            Self::Few(few) => *self = Self::Many(Box::new(few.drain(..).chain([position]).collect())),
            Self::Many(many) => drop(many.insert(position)),
        }
    }

    /// Removes a position. Returns true if the list is empty then.
    pub fn remove(&mut self, position: Position) -> bool {
        match self {
            Self::One(one) => *one == position,
            Self::Few(few) => {
                if let Ok(at) = few.binary_search(&position) {
                    few.remove(at);
                }
                match few[..] {
                    [] => true,
                    [one] => {
                        *self = Self::One(one);
                        false
                    }
                    _ => false,
                }
            }
            Self::Many(many) => {
                many.remove(&position);
                // The tree is kept until the list has shrunk to half the limit, so that a profile that comes and goes
                // does not convert the list each time.
                if many.len() <= MAX_VEC_LENGTH / 2 {
                    *self = Self::Few(many.iter().copied().collect());
                }
                false
            }
        }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Few(few) => few.len(),
            Self::Many(many) => many.len(),
        }
    }

    /// The positions before `position`, last first, at most `max` of them.
    #[must_use]
    pub fn before(&self, position: Option<Position>, max: usize) -> Vec<Position> {
        let is_before = |one: &&Position| position.is_none_or(|position| **one < position);
        match self {
            Self::One(one) => Some(one).filter(is_before).into_iter().copied().take(max).collect(),
            Self::Few(few) => few.iter().rev().filter(is_before).copied().take(max).collect(),
            Self::Many(many) => match position {
                Some(position) => many.range(..position).rev().copied().take(max).collect(),
                None => many.iter().rev().copied().take(max).collect(),
            },
        }
    }
}

fn insert_sorted(few: &mut Vec<Position>, position: Position) {
    if let Err(at) = few.binary_search(&position) {
        // Grows by one, because most n-grams that are in two names are not in four.
        few.reserve_exact(1);
        few.insert(at, position);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use waystation_domain::clock::Epoch;

    #[test]
    fn a_posting_list_takes_no_more_memory_than_profiles_are_charged() {
        assert_eq!(size_of::<Postings>(), 24);
    }

    proptest! {
        #[test]
        fn a_posting_list_has_the_positions_of_a_set(
            steps in proptest::collection::vec((any::<bool>(), 0u64..40), 1..200),
        ) {
            let position = |number: u64| (Epoch(number / 2), number);
            let (mut model, mut list) = (BTreeSet::new(), None::<Postings>);
            for (inserted, number) in steps {
                let position = position(number);
                // As in the index, only positions in the list are removed.
                if inserted && model.insert(position) {
                    match &mut list {
                        Some(list) => list.insert(position),
                        None => list = Some(Postings::One(position)),
                    }
                } else if !inserted && model.remove(&position) && list.as_mut().is_some_and(|list| list.remove(position)) {
                    list = None;
                }
                prop_assert_eq!(list.as_ref().map_or(0, Postings::len), model.len());
                let all = list.as_ref().map_or(Vec::new(), |list| list.before(None, 99));
                prop_assert!(all.iter().eq(model.iter().rev()));
                let some = list.as_ref().map_or(Vec::new(), |list| list.before(Some(position), 3));
                prop_assert!(some.iter().eq(model.range(..position).rev().take(3)));
            }
        }
    }
}
