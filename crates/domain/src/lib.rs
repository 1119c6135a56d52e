//! Pure rules: they do no input or output, read no clock and make no random numbers. The caller passes in the current
//! time (`now`) and fresh identifiers, so tests can call every rule directly.

pub mod causes;
pub mod clock;
pub mod fair_share;
pub mod ids;
pub mod key_counts;
pub mod limits;
pub mod mailbox;
pub mod offload;
pub mod placement;
pub mod principal;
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
