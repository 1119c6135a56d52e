//! Pure rules: they do no input or output, read no clock and make no random numbers. The caller passes in the current
//! time (`now`) and fresh identifiers, so tests can call every rule directly.
//!
//! | module | content |
//! |---|---|
//! | [`ids`], [`principal`], [`address`] | the ids of nodes and clients, and the address under which a client is counted |
//! | [`mailbox`], [`offload`] | the keys, order and quotas of blobs, and how many to move to other clusters |
//! | [`placement`] | which nodes own a key |
//! | [`release`], [`previous_release`] | which releases may run beside this one, and what the last one reads on the wire |
//! | [`clock`] | timestamps and epochs |
//! | [`limits`], [`fair_share`], [`key_counts`] | fixed limits, and how users share what runs short |
//! | [`spelling`], [`text`], [`causes`] | reads values as people type them, and makes text and errors fit to print |

pub mod address;
pub mod causes;
pub mod clock;
pub mod fair_share;
pub mod ids;
pub mod key_counts;
pub mod limits;
pub mod mailbox;
pub mod offload;
pub mod placement;
pub mod previous_release;
pub mod principal;
pub mod release;
pub mod spelling;
pub mod text;

use sha2::{Digest, Sha256};

/// SHA-256 over length-prefixed parts, so that `("ab", "c")` and `("a", "bc")` differ.
#[must_use]
pub fn digest(parts: &[&[u8]]) -> [u8; 32] {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize().into()
}
