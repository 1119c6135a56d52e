//! Address families.

use std::net::IpAddr;
use std::ops::{Index, IndexMut};

/// An address family. It indexes pairs that have the value for IPv4 first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Both families, in the order of pairs.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// The family of an address.
    #[inline]
    #[must_use]
    pub fn of(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

impl<T> Index<Family> for [T; 2] {
    type Output = T;

    #[inline]
    fn index(&self, family: Family) -> &T {
        &self[family as usize]
    }
}

impl<T> IndexMut<Family> for [T; 2] {
    #[inline]
    fn index_mut(&mut self, family: Family) -> &mut T {
        &mut self[family as usize]
    }
}
