//! The account to which the memory of an entry is charged.

use waystation_domain::address::AddressKey;
use waystation_security::address_digests::AddressDigests;

/// The client address from which an entry came to the cluster, as a keyed digest that is the same on every node and
/// after a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Account(u64);

/// Stands for an entry without an account.
const NONE: u64 = 0;

impl Account {
    /// Returns the account of an address.
    #[must_use]
    pub fn of(address: AddressKey, digests: &AddressDigests) -> Self {
        Self((u128::from_be_bytes(digests.of(address).0) as u64).max(NONE + 1))
    }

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

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn an_account_depends_on_the_address_and_the_key() {
        let (own, foreign) = (AddressDigests::default(), AddressDigests::default());
        let key = |address: &str| AddressKey::from(address.parse::<IpAddr>().unwrap());
        let account = |address| Account::of(key(address), &own);
        assert_ne!(account("192.0.2.1"), account("192.0.2.2"));
        assert_eq!(account("2001:db8::1"), account("2001:db8::2"), "one network");
        assert_ne!(account("192.0.2.1"), Account::of(key("192.0.2.1"), &foreign));
        for account in [None, Some(account("192.0.2.1"))] {
            assert_eq!(Account::decode(Account::encode(account)), account);
        }
    }
}
