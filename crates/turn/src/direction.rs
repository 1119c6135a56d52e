//! The directions of relayed data.

use std::ops::{Index, IndexMut};

/// The way that data goes. It indexes pairs that have the value for data to peers first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Direction {
    ToPeer,
    ToClient,
}

impl Direction {
    /// Both directions, in the order of pairs.
    pub const ALL: [Self; 2] = [Self::ToPeer, Self::ToClient];

    /// The value of the metric label `direction`.
    pub fn label(self) -> &'static str {
        match self {
            Self::ToPeer => "to_peer",
            Self::ToClient => "to_client",
        }
    }
}

impl<T> Index<Direction> for [T; 2] {
    type Output = T;

    #[inline]
    fn index(&self, direction: Direction) -> &T {
        &self[direction as usize]
    }
}

impl<T> IndexMut<Direction> for [T; 2] {
    #[inline]
    fn index_mut(&mut self, direction: Direction) -> &mut T {
        &mut self[direction as usize]
    }
}
