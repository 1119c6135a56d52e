//! The account to which the memory of an entry is charged.

use waystation_domain::address::AddressKey;
use waystation_domain::placement::KeyHash;

/// The client address from which an entry came to the cluster, as a digest that is the same on every node and after a
/// restart. It is not secret: an IPv4 address can be found by trying them all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Account(u64);

/// Stands for an entry without an account.
const NONE: u64 = 0;

impl Account {
    /// Encodes an account for other nodes and for disk.
    #[must_use]
    pub fn encode(account: Option<Self>) -> u64 {
        account.map_or(NONE, |account| account.0)
    }

    /// Decodes an account.
    #[must_use]
    pub fn decode(encoded: u64) -> Option<Self> {
        (encoded != NONE).then_some(Self(encoded))
    }
}

impl From<AddressKey> for Account {
    fn from(address: AddressKey) -> Self {
        Self(KeyHash::of(&[b"account", address.to_string().as_bytes()]).0.max(NONE + 1))
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn an_address_has_the_same_account_on_every_node() {
        let account = |address: &str| Account::from(AddressKey::from(address.parse::<IpAddr>().unwrap()));
        assert_ne!(account("192.0.2.1"), account("192.0.2.2"));
        assert_eq!(account("2001:db8::1"), account("2001:db8::2"), "one network");
        // Nodes of different releases must compute the same digest.
        assert_eq!(Account::encode(Some(account("192.0.2.1"))), KeyHash::of(&[b"account", b"192.0.2.1"]).0);
        for account in [None, Some(account("192.0.2.1"))] {
            assert_eq!(Account::decode(Account::encode(account)), account);
        }
    }
}
